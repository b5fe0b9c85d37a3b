"""A node's certificate: what is refused at the start, and what happens when its files change under a running node."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import socket
import ssl
import subprocess
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import grpc
import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from grpc_health.v1 import health_pb2, health_pb2_grpc

from logcluster.cli.doctor import node as doctor
from logcluster.config.sections import TlsSection
from logcluster.model.errors import InvalidConfig
from logcluster.model.ids import Endpoint
from logcluster.model.tls import Tls
from logcluster.node.metrics.catalogue import CATALOGUE
from logcluster.node.metrics.exposition import Sink
from logcluster.node.metrics.node_sources import tls_source
from logcluster.rpc.grpc_carrier import build_grpc_server, grpc_channel
from logcluster.rpc.grpc_certificate import TICKET_LIFETIME_MS
from logcluster.rpc.lane.channel import LaneChannel
from logcluster.rpc.lane.server import LaneServer
from logcluster.rpc.node_tls import NodeTls, expiry, load_tls
from logcluster.rpc.tls import ClientTls, client_context
from logcluster.runtime.clock import SystemClock
from logcluster.runtime.disk import InlineDisk


class Folder:
    """The three files of a node, and the means to write others over them."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.cert_file, self.key_file, self.ca_file = path / "tls.crt", path / "tls.key", path / "ca.crt"

    def write(self, authority: trustme.CA, **options: Any) -> trustme.LeafCert:
        issued = authority.issue_cert("localhost", **options)
        self.cert_file.write_bytes(b"".join(blob.bytes() for blob in issued.cert_chain_pems))
        self.key_file.write_bytes(issued.private_key_pem.bytes())
        self.ca_file.write_bytes(authority.cert_pem.bytes())
        return issued

    def replace_key(self, authority, key):
        """Issue the same certificate for a type of key that trustme does not offer."""
        old = x509.load_pem_x509_certificate(self.cert_file.read_bytes())
        builder = x509.CertificateBuilder(
            issuer_name=old.issuer,
            subject_name=old.subject,
            public_key=key.public_key(),
            serial_number=x509.random_serial_number(),
            not_valid_before=old.not_valid_before_utc,
            not_valid_after=old.not_valid_after_utc,
            extensions=list(old.extensions),
        )
        signer = serialization.load_pem_private_key(authority.private_key_pem.bytes(), None)
        pem = serialization.Encoding.PEM
        self.cert_file.write_bytes(builder.sign(signer, hashes.SHA256()).public_bytes(pem))
        self.key_file.write_bytes(
            key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        )

    def section(self, **more: Any) -> TlsSection:
        return TlsSection(cert_file=str(self.cert_file), key_file=str(self.key_file), ca_file=str(self.ca_file), **more)

    def tls(self) -> Tls:
        return Tls(ca_file=self.ca_file, cert_file=self.cert_file, key_file=self.key_file)


@pytest.fixture(scope="module")
def authority() -> trustme.CA:
    return trustme.CA()


@pytest.fixture(scope="module")
def other() -> trustme.CA:
    return trustme.CA()


@pytest.fixture
def folder(tmp_path: Path, authority: trustme.CA) -> Folder:
    made = Folder(tmp_path)
    made.write(authority)
    return made


def node_tls(folder: Folder, **more: Any) -> NodeTls:
    return NodeTls(folder.section(**more), clock=SystemClock(), disk=InlineDisk())


def shown(tls: NodeTls) -> dict[str, float]:
    sink = Sink(CATALOGUE.values())
    tls_source(tls)(sink)
    return {sample.name: sample.value for family in sink.families for sample in family.samples}


async def serial_number(port: int, context: ssl.SSLContext) -> int:
    """Of the certificate that a listener shows."""
    _, writer = await asyncio.open_connection("localhost", port, ssl=context)
    encoded = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
    writer.transport.abort()
    return x509.load_der_x509_certificate(encoded).serial_number


def serial_of(issued: trustme.LeafCert) -> int:
    return x509.load_pem_x509_certificate(issued.cert_chain_pems[0].bytes()).serial_number


@pytest.mark.parametrize("name", ["cert_file", "key_file", "ca_file"])
def test_a_missing_or_empty_file_is_named(folder: Folder, name: str) -> None:
    path: Path = getattr(folder, name)
    path.write_bytes(b"nothing of the kind")
    with pytest.raises(InvalidConfig, match=rf"tls\.{name}: {path} contains no .* in PEM format"):
        load_tls(folder.section())
    path.unlink()
    with pytest.raises(InvalidConfig, match=rf"tls\.{name}: cannot read {path}: No such file"):
        load_tls(folder.section())


def test_a_key_of_another_certificate_is_named(folder: Folder, authority: trustme.CA) -> None:
    folder.key_file.write_bytes(authority.issue_cert("localhost").private_key_pem.bytes())
    with pytest.raises(InvalidConfig, match=r"tls\.key_file: .* does not match the certificate in") as caught:
        load_tls(folder.section())
    assert caught.value.definite
    assert caught.value.hint


def test_an_encrypted_key_is_named_and_nobody_is_asked_for_a_password(folder: Folder) -> None:
    key = serialization.load_pem_private_key(folder.key_file.read_bytes(), None)
    folder.key_file.write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.BestAvailableEncryption(b"secret"),
        )
    )
    with pytest.raises(InvalidConfig, match="is encrypted"):
        load_tls(folder.section())


def test_a_certificate_in_pieces_is_refused(folder: Folder) -> None:
    folder.cert_file.write_bytes(b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")
    with pytest.raises(InvalidConfig, match=r"tls\.cert_file"):
        load_tls(folder.section())


def test_what_expires_first_of_a_chain_counts(authority: trustme.CA) -> None:
    soon = datetime(2027, 3, 4, 5, 6, 7, tzinfo=UTC)
    late = authority.issue_cert("localhost").cert_chain_pems[0].bytes()
    early = authority.issue_cert("localhost", not_after=soon).cert_chain_pems[0].bytes()
    assert expiry(late + early) == expiry(early) == soon.timestamp()


async def test_renewed_files_serve_new_connections_and_the_old_ones_go_on(
    folder: Folder, authority: trustme.CA, other: trustme.CA
) -> None:
    clock = SystemClock()
    first = serial_of(folder.write(authority, not_after=datetime.now(UTC) + timedelta(days=3)))
    tls = node_tls(folder, client_auth="required")
    server = LaneServer(clock=clock, ssl=tls.server_context)
    port = await server.start("localhost", 0)
    old = client_context(folder.tls())
    assert await serial_number(port, old) == first
    channel = LaneChannel(Endpoint("localhost", port), clock=clock, ssl=old)
    await channel.connect()
    before = tls.expires_at_s

    second = serial_of(folder.write(other))
    await tls.look()
    new = client_context(folder.tls())
    assert await serial_number(port, new) == second
    assert tls.expires_at_s > before
    assert tls.client_context() is not old
    assert channel.is_connected
    # Both authorities changed: who knows the old one is out, in either direction.
    with pytest.raises(ssl.SSLCertVerificationError):
        await serial_number(port, old)
    stranger = Folder(folder.path / "old")
    stranger.path.mkdir()
    stranger.write(authority)
    stranger.ca_file.write_bytes(other.cert_pem.bytes())
    late = LaneChannel(Endpoint("localhost", port), clock=clock, ssl=client_context(stranger.tls()))
    with pytest.raises(Exception, match="rejected this side's certificate"):
        await late.connect()

    for closing in (channel, late):
        await closing.close()
    await server.stop(0)
    assert server.statistics()["connections"] == 0


HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\0\0\0\4\0\0\0\0\0"


def speak_http2(
    port: int, context: ssl.SSLContext, session: ssl.SSLSession | None = None
) -> tuple[ssl.SSLSession | None, bool | None]:
    """Connect as a grpc client does; returns the session, and whether it is the old one.

    Tickets have come when the server's first frame is there.

    Raises:
        OSError: the server hung up.
    """
    connection = context.wrap_socket(
        socket.create_connection(("127.0.0.1", port), timeout=10), server_hostname="localhost", session=session
    )
    with contextlib.closing(connection):
        connection.sendall(HTTP2_PREFACE)
        if not connection.recv(100):
            raise ConnectionResetError("closed after the handshake")
        return connection.session, connection.session_reused


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
async def test_a_grpc_session_cannot_be_resumed_for_long(
    folder: Folder, authority: trustme.CA, version: ssl.TLSVersion
) -> None:
    clock = Mock(wraps=SystemClock(), monotonic_ms=Mock(return_value=0))
    tls = NodeTls(folder.section(client_auth="required"), clock=clock, disk=InlineDisk())
    server = build_grpc_server(clock=SystemClock(), credentials=tls.grpc_credentials())
    port = await server.start("127.0.0.1", 0)
    context = client_context(folder.tls())
    context.minimum_version = context.maximum_version = version
    context.set_alpn_protocols(["h2"])
    session, _ = await asyncio.to_thread(speak_http2, port, context)
    assert session is not None
    clock.monotonic_ms.return_value = TICKET_LIFETIME_MS
    # With a resumed session nobody looks at the certificate again, which may have expired meanwhile.
    _, is_resumed = await asyncio.to_thread(speak_http2, port, context, session)

    expired = authority.issue_cert("client", not_after=datetime.now(UTC) - timedelta(seconds=1))
    expired.configure_cert(context)
    # With TLS 1.3, the refusal races with the client's first write.
    with pytest.raises((ssl.SSLError, ConnectionResetError, BrokenPipeError)):
        await asyncio.to_thread(speak_http2, port, context)
    await server.stop(0)
    assert is_resumed is False


def resume_tls_1_2(port, context, session=None):
    """Close cleanly, because OpenSSL otherwise removes the session from the server's cache."""
    plain = socket.create_connection(("127.0.0.1", port), timeout=10)
    with context.wrap_socket(plain, server_hostname="localhost", session=session) as connection:
        found = connection.session, connection.session_reused
        connection.unwrap()
    return found


@pytest.mark.parametrize("listener", ["lane", "http"])
async def test_a_cached_session_ends_after_a_minute_and_with_its_authority(folder, other, listener):
    clock = Mock(wraps=SystemClock(), monotonic_ms=Mock(return_value=0))
    tls = NodeTls(folder.section(client_auth="required"), clock=clock, disk=InlineDisk())
    served = tls.http_context() if listener == "http" else tls.server_context
    context = client_context(folder.tls())
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    async with await asyncio.get_running_loop().create_server(asyncio.Protocol, "127.0.0.1", ssl=served) as server:
        port = server.sockets[0].getsockname()[1]
        session, _ = await asyncio.to_thread(resume_tls_1_2, port, context)
        clock.monotonic_ms.return_value = TICKET_LIFETIME_MS
        session, is_resumed = await asyncio.to_thread(resume_tls_1_2, port, context, session)
        assert not is_resumed

        folder.ca_file.write_bytes(other.cert_pem.bytes())
        await tls.look()
        with pytest.raises(OSError):
            await asyncio.to_thread(resume_tls_1_2, port, context, session)


async def test_a_grpc_port_survives_bursts_of_connections_and_serves_a_renewal(
    folder: Folder, authority: trustme.CA
) -> None:
    tls = node_tls(folder)
    server = build_grpc_server(clock=SystemClock(), credentials=tls.grpc_credentials())
    port = await server.start("127.0.0.1", 0)
    context = client_context(folder.tls())
    context.set_alpn_protocols(["h2"])
    for _ in range(2):
        renewed = serial_of(folder.write(authority))
        await tls.look()
        assert set(await asyncio.gather(*(serial_number(port, context) for _ in range(50)))) == {renewed}
    # gRPC can crash if connections arrive while it replaces its configuration. A ticket shows that it did not.
    session, _ = await asyncio.to_thread(speak_http2, port, context)
    _, is_resumed = await asyncio.to_thread(speak_http2, port, context, session)
    await server.stop(0)
    assert is_resumed is True


KEYS = {
    "rsa": lambda: rsa.generate_private_key(65537, 2048),
    "p256": lambda: ec.generate_private_key(ec.SECP256R1()),
    "p384": lambda: ec.generate_private_key(ec.SECP384R1()),
    "p521": lambda: ec.generate_private_key(ec.SECP521R1()),
    "ed25519": ed25519.Ed25519PrivateKey.generate,
}


@pytest.mark.parametrize("is_renewal", [False, True])
@pytest.mark.parametrize("kind", KEYS)
async def test_a_node_warns_of_exactly_the_keys_that_grpc_cannot_use(folder, authority, caplog, kind, is_renewal):
    tls = node_tls(folder)
    folder.replace_key(authority, KEYS[kind]())
    if is_renewal:
        await tls.look()
    else:
        tls = node_tls(folder)
    server = build_grpc_server(clock=SystemClock(), credentials=tls.grpc_credentials())
    port = await server.start("127.0.0.1", 0)
    files = (folder.ca_file, folder.key_file, folder.cert_file)
    credentials = grpc.ssl_channel_credentials(*(path.read_bytes() for path in files))
    async with grpc.aio.secure_channel(f"localhost:{port}", credentials) as channel:
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await channel.unary_unary("/no.Such/Method")(b"")
    await server.stop(0)
    has_connected = caught.value.code() == grpc.StatusCode.UNIMPLEMENTED
    assert has_connected == (kind in ("rsa", "p256", "p384"))
    assert ("tls_key_unsupported" in caplog.text) != has_connected
    assert ("gRPC handshakes fail" in repr(doctor.certificate(folder.section(), 0))) != has_connected


@pytest.mark.skipif(not shutil.which("openssl"), reason="openssl is not installed")
@pytest.mark.parametrize(
    "key",
    [
        "rsa-pss -pkeyopt rsa_keygen_bits:2048",
        "ec -pkeyopt ec_paramgen_curve:P-256 -pkeyopt ec_param_enc:explicit",
        "ec -pkeyopt ec_paramgen_curve:secp256k1",
        "ec -pkeyopt ec_paramgen_curve:brainpoolP256r1",
        "ed448",
    ],
)
async def test_a_key_that_grpc_cannot_load_is_rejected(folder, key):
    tls = node_tls(folder)
    context = tls.client_context()
    command = ["openssl", "req", "-x509", "-nodes", "-subj", "/CN=localhost", "-newkey", *key.split()]
    command += ["-keyout", folder.key_file, "-out", folder.cert_file]
    await asyncio.to_thread(subprocess.run, command, check=True, capture_output=True)
    credentials = grpc.ssl_server_credentials([(folder.key_file.read_bytes(), folder.cert_file.read_bytes())])
    with pytest.raises(RuntimeError):
        grpc.aio.server().add_secure_port("127.0.0.1:0", credentials)

    await tls.look()
    assert (tls.reload_failures, tls.client_context()) == (1, context)
    with pytest.raises(InvalidConfig, match=r"tls\.cert_file: gRPC cannot load the key"):
        load_tls(folder.section())


async def test_a_broken_renewal_keeps_the_old_certificate_and_shows(folder: Folder, authority: trustme.CA) -> None:
    tls = node_tls(folder)
    expires, context = tls.expires_at_s, tls.client_context()
    good = folder.key_file.read_bytes()
    folder.key_file.write_bytes(authority.issue_cert("localhost").private_key_pem.bytes())
    await tls.look()
    await tls.look()
    assert (tls.expires_at_s, tls.client_context()) == (expires, context)
    assert shown(tls) == {
        "logcluster_tls_certificate_expiry_timestamp_seconds": expires,
        "logcluster_tls_reload_failures_total": 2,
    }
    folder.key_file.write_bytes(good)
    await tls.look()
    assert tls.reload_failures == 2


async def test_failed_handshakes_leave_no_connection_behind(folder: Folder) -> None:
    server = LaneServer(clock=SystemClock(), ssl=node_tls(folder, client_auth="required").server_context)
    port = await server.start("localhost", 0)
    for _ in range(3):
        reader, writer = await asyncio.open_connection("localhost", port)
        writer.write(b"\x93LCLANE and no TLS at all")
        assert await reader.read() == b""
        writer.close()
    assert server.statistics()["connections"] == 0
    await server.stop(0)


async def test_each_cause_of_failed_handshakes_is_logged_once(folder: Folder, authority, other, caplog) -> None:
    server = LaneServer(clock=SystemClock(), ssl=node_tls(folder, client_auth="required").server_context)
    port = await server.start("localhost", 0)
    stranger = ssl.create_default_context(cafile=folder.ca_file)
    other.issue_cert("stranger").configure_cert(stranger)
    for context in [None, stranger] * 2:
        with contextlib.suppress(OSError):
            reader, writer = await asyncio.open_connection("localhost", port, ssl=context)
            with contextlib.closing(writer):
                writer.write(b"\x93LCLANE and no TLS at all")
                await reader.read()
    await server.stop(0)

    assert caplog.text.count("tls_handshake_failed") == 2
    assert "does not use TLS" in caplog.text and "not signed by a trusted CA" in caplog.text


async def test_a_closed_channel_leaves_no_socket_to_a_loop_that_ends(folder: Folder) -> None:
    clock = SystemClock()
    server = LaneServer(clock=clock, ssl=node_tls(folder).server_context)
    port = await server.start("localhost", 0)
    channel = LaneChannel(Endpoint("localhost", port), clock=clock, ssl=ClientTls(folder.tls()).context)
    await channel.connect()
    (connection,) = channel._connections
    assert connection._transport is not None
    sock = connection._transport.get_extra_info("socket")
    await channel.close()
    await asyncio.sleep(0)
    assert sock.fileno() == -1
    await server.stop(0)


async def test_a_lane_without_tls_says_so_to_a_client_with_it(folder: Folder) -> None:
    clock = SystemClock()
    server = LaneServer(clock=clock)
    port = await server.start("localhost", 0)
    channel = LaneChannel(Endpoint("localhost", port), clock=clock, ssl=ClientTls(folder.tls()).context)
    with pytest.raises(Exception, match="the peer does not use TLS"):
        async with asyncio.timeout(2):
            await channel.connect()
    await channel.close()
    await server.stop(0)


def test_a_client_uses_renewed_files_and_keeps_the_old_ones_while_they_are_broken(
    folder: Folder, other: trustme.CA
) -> None:
    tls = ClientTls(folder.tls())
    first = tls.context()
    assert tls.context() is first
    folder.ca_file.write_bytes(b"half of a fi")
    assert tls.context() is first
    folder.write(other)
    assert tls.context() is not first


def test_a_certificate_needs_its_key() -> None:
    with pytest.raises(InvalidConfig, match="cert_file requires key_file"):
        Tls(cert_file="a.crt")
    with pytest.raises(InvalidConfig, match="key_file requires cert_file"):
        Tls(key_file="a.key")


async def test_a_grpc_channel_waits_for_a_slow_handshake(folder: Folder) -> None:
    clock, tls = SystemClock(), node_tls(folder)
    server = build_grpc_server(clock=clock, credentials=tls.grpc_credentials())
    port = await server.start("127.0.0.1", 0)

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while data := await reader.read(65_536):
            writer.write(data)
        writer.close()

    async def late(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # Longer than the shortest time between two attempts, which bounds an attempt, too.
        handlers.append(asyncio.current_task())
        with contextlib.closing(writer):
            await clock.sleep_ms(300)
            behind, ahead = await asyncio.open_connection("127.0.0.1", port)
            with contextlib.closing(ahead):
                async with asyncio.TaskGroup() as group:
                    group.create_task(forward(reader, ahead))
                    group.create_task(forward(behind, writer))

    handlers = []
    proxy = await asyncio.start_server(late, "127.0.0.1", 0)
    endpoint = Endpoint("localhost", proxy.sockets[0].getsockname()[1])
    async with grpc_channel(endpoint, credentials=ClientTls(folder.tls()).credentials()) as channel:
        await server.set_serving("", True)
        answer = await health_pb2_grpc.HealthStub(channel).Check(health_pb2.HealthCheckRequest(), timeout=10)
        assert answer.status == health_pb2.HealthCheckResponse.SERVING
    proxy.close()
    await server.stop(0)
    await asyncio.gather(*handlers, return_exceptions=True)  # their sockets must not outlive the loop
