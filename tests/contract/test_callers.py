"""Who calls, as handlers see it: the same on every carrier, with a certificate and without."""

from __future__ import annotations

import datetime
import ipaddress
import ssl
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import echo_carriers
import echo_pb2_grpc
import grpc
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID
from echo_carriers import EchoRequest, EchoResponse

from logcluster.core.rights.principal_rules import PrincipalRules
from logcluster.model.caller import ANONYMOUS, Caller
from logcluster.model.errors import ClusterAuthorizationFailed
from logcluster.model.ids import Endpoint
from logcluster.rpc.callers import caller_of, client_id_in, host_of, program_name, subject_of
from logcluster.rpc.certificates import Certificates
from logcluster.rpc.channels import ChannelPool
from logcluster.rpc.grpc_carrier import build_grpc_server
from logcluster.rpc.interceptors import answered_directly_by
from logcluster.rpc.lane import frames
from logcluster.rpc.lane.channel import LaneChannel
from logcluster.rpc.lane.connection_slots import NODES_ONLY
from logcluster.rpc.lane.network import LaneOptions
from logcluster.rpc.lane.server import LaneServer
from logcluster.runtime.clock import SystemClock
from logcluster.wire.status import error_from_rpc

CLOCK = SystemClock()


class Listening(echo_carriers.EchoServicer):
    """Notes who calls."""

    def __init__(self) -> None:
        super().__init__()
        self.callers: list[Caller] = []

    async def Unary(self, request: Any, context: Any) -> Any:
        self.callers.append(caller_of(context))
        return EchoResponse()


class ListeningDirectly(Listening):
    """As above, without a task where that is possible."""

    @answered_directly_by("unary_directly")
    async def Unary(self, request: Any, context: Any) -> Any:
        return await super().Unary(request, context)

    def unary_directly(self, request: Any, caller: Caller, answer: Any) -> None:
        self.callers.append(caller)
        answer(EchoResponse())


class Pair:
    """A server of one carrier, and pools of clients of it."""

    def __init__(self, carrier: Any) -> None:
        self.carrier = carrier
        self.servicer: Listening = Listening()
        self.ends: list[Any] = []

    async def serve(self, tls: tuple[Path, Path] | None = None, **options: Any) -> Endpoint:
        server: Any
        if self.carrier == "grpc":
            credentials = None
            if tls is not None:
                certificate, key = (path.read_bytes() for path in tls)
                credentials = grpc.ssl_server_credentials([(key, certificate)], certificate, True)
            server = build_grpc_server(clock=CLOCK, credentials=credentials)
        else:
            context = None
            if tls is not None:
                context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=str(tls[0]))
                context.load_cert_chain(*tls)
                context.verify_mode = ssl.CERT_REQUIRED
            server = LaneServer(clock=CLOCK, ssl=context, **options)
        echo_pb2_grpc.add_EchoServiceServicer_to_server(self.servicer, server)
        port = await server.start("127.0.0.1", 0)
        self.ends.append(lambda: server.stop(0))
        return Endpoint("127.0.0.1", port)

    def stub(self, endpoint: Endpoint, client_id: str = "", tls: tuple[Path, Path] | None = None) -> Any:
        context, credentials = None, None
        if tls is not None:
            context = ssl.create_default_context(cafile=str(tls[0]))
            context.load_cert_chain(*tls)
            certificate, key = (path.read_bytes() for path in tls)
            credentials = grpc.ssl_channel_credentials(certificate, key, certificate)
        options = LaneOptions(client_id=client_id)
        pool = ChannelPool(clock=CLOCK, transport=self.carrier, options=options, ssl=context, credentials=credentials)
        self.ends.insert(0, pool.close)
        return echo_pb2_grpc.EchoServiceStub(pool.channel(endpoint))


@pytest.fixture(params=["lane", "grpc"])
async def pair(request: pytest.FixtureRequest) -> AsyncIterator[Pair]:
    pair = Pair(request.param)
    yield pair
    for end in pair.ends:
        await end()


@pytest.fixture(scope="module")
def certificate(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Path]:
    """For 127.0.0.1, signed by itself, with a subject that needs escapes."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name(
        [
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, "Müller, Inc."),
            x509.NameAttribute(NameOID.COMMON_NAME, "billing"),
        ]
    )
    now = datetime.datetime.now(datetime.UTC)
    address = x509.IPAddress(ipaddress.ip_address("127.0.0.1"))
    made = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(now - datetime.timedelta(days=1))
        .not_valid_after(now + datetime.timedelta(days=1))
        .add_extension(x509.SubjectAlternativeName([address]), critical=False)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .sign(key, hashes.SHA256())
    )
    folder = tmp_path_factory.mktemp("callers")
    (folder / "cert.pem").write_bytes(made.public_bytes(serialization.Encoding.PEM))
    (folder / "key.pem").write_bytes(
        key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
    return folder / "cert.pem", folder / "key.pem"


@pytest.mark.parametrize("servicer", [Listening, ListeningDirectly])
async def test_a_handler_knows_who_calls(pair: Pair, servicer: type[Listening]) -> None:
    pair.servicer = servicer()
    endpoint = await pair.serve()
    named, nameless = pair.stub(endpoint, "orders.py"), pair.stub(endpoint)
    for stub in (named, named, nameless):
        await stub.Unary(EchoRequest(), timeout=10)
    known = Caller(principal=ANONYMOUS, listener=pair.carrier, address="127.0.0.1", client_id="orders.py")
    assert pair.servicer.callers == [known, known, known._replace(client_id="")]


async def test_the_principal_is_the_subject_of_the_certificate(pair: Pair, certificate: tuple[Path, Path]) -> None:
    stub = pair.stub(await pair.serve(certificate), tls=certificate)
    await stub.Unary(EchoRequest(), timeout=10)
    (caller,) = pair.servicer.callers
    assert caller.principal == "CN=billing,O=Müller\\, Inc."


@pytest.mark.parametrize("is_node", [True, False])
async def test_certificates_say_on_the_lane_who_is_called_what_and_who_is_a_node(certificate, is_node) -> None:
    subject = "CN=billing,O=Müller\\, Inc."
    certificates = Certificates(
        rules=PrincipalRules(["CN=([^,]+),.*/$1"]), node_subjects=[subject if is_node else "CN=billing"]
    )
    pair = Pair("lane")
    stub = pair.stub(await pair.serve(certificate, certificates=certificates), tls=certificate)
    await stub.Unary(EchoRequest(), timeout=10)
    for end in pair.ends:
        await end()
    assert [(caller.principal, caller.is_node) for caller in pair.servicer.callers] == [("billing", is_node)]


async def test_a_client_introduces_itself_with_its_first_call_only(monkeypatch: pytest.MonkeyPatch) -> None:
    blocks: list[bytes] = []
    encode = frames.encode_open
    monkeypatch.setattr(frames, "encode_open", lambda **fields: blocks.append(fields["metadata"]) or encode(**fields))
    pair = Pair("lane")
    stub = pair.stub(await pair.serve(), "orders.py")
    for _ in range(2):
        await stub.Unary(EchoRequest(), timeout=10, metadata=(("x-own", "1"),))
    for end in pair.ends:
        await end()
    assert [dict(frames.decode_metadata(block)) for block in blocks] == [
        {"user-agent": "orders.py", "x-own": "1"},
        {"x-own": "1"},
    ]


def test_a_certificate_that_is_too_odd_to_read_stands_for_itself() -> None:
    assert subject_of(b"odd") != subject_of(b"odder")
    assert subject_of(b"odd").startswith("sha256=")


async def test_the_lane_asks_once_for_each_method_whom_it_lets_call_it() -> None:
    asked: list[tuple[str, str]] = []

    def guard(caller: Caller, path: str) -> None:
        asked.append((caller.client_id, path))
        if path.endswith("Unary"):
            raise ClusterAuthorizationFailed

    server = LaneServer(clock=CLOCK, guard=guard)
    echo_pb2_grpc.add_EchoServiceServicer_to_server(Listening(), server)
    endpoint = Endpoint("127.0.0.1", await server.start("127.0.0.1", 0))
    async with LaneChannel(endpoint, clock=CLOCK, options=LaneOptions(client_id="orders.py")) as channel:
        stub = echo_pb2_grpc.EchoServiceStub(channel)
        for _ in range(2):
            with pytest.raises(grpc.aio.AioRpcError) as refusal:
                await stub.Unary(EchoRequest(), timeout=10)
            assert refusal.value.code() is grpc.StatusCode.PERMISSION_DENIED
            assert isinstance(error_from_rpc(refusal.value), ClusterAuthorizationFailed)
        assert (await stub.Collect(iter([EchoRequest()]), timeout=10)).index == 1
    await server.stop(0)
    assert asked == [("orders.py", f"/logcluster.test.v1.EchoService/{method}") for method in ("Unary", "Collect")]


@pytest.mark.parametrize("is_let_in", [True, False])
async def test_who_only_says_that_it_is_a_node_takes_no_place_of_one(is_let_in: bool) -> None:
    def guard(caller: Caller, path: str) -> None:
        if path.startswith(NODES_ONLY) and not is_let_in:
            raise ClusterAuthorizationFailed

    server = LaneServer(clock=CLOCK, guard=guard)
    echo_pb2_grpc.add_EchoServiceServicer_to_server(Listening(), server)
    endpoint = Endpoint("127.0.0.1", await server.start("127.0.0.1", 0))
    async with LaneChannel(endpoint, clock=CLOCK, options=LaneOptions(is_node=True)) as channel:
        await echo_pb2_grpc.EchoServiceStub(channel).Unary(EchoRequest(), timeout=10)
        assert server.slots.clients == (0 if is_let_in else 1)
    await server.stop(0)


@pytest.mark.parametrize(
    ("agent", "client_id"),
    [
        ("orders.py grpc-python-asyncio/1.85.1 grpc-c/58.0.0 (linux; chttp2)", "orders.py"),
        ("two words grpc-go/1.60", "two words"),
        ("grpc-java-netty/1.60", ""),
        ("x" * 1000, "x" * 128),
    ],
)
def test_client_id_is_what_a_client_says_besides_its_library(agent: str, client_id: str) -> None:
    assert client_id_in([("x-other", "1"), ("user-agent", agent)]) == client_id


@pytest.mark.parametrize(
    ("peer", "host"),
    [
        ("ipv4:10.0.0.7:4711", "10.0.0.7"),
        # The lane writes an IPv6 address as it is, grpc in brackets that are percent-encoded.
        ("ipv6:2001:db8::1:4711", "2001:db8::1"),
        ("ipv6:[2001:db8::1]:4711", "2001:db8::1"),
        ("ipv6:%5B2001:db8::1%5D:4711", "2001:db8::1"),
        ("ipv6:[::1]:5", "::1"),
        ("unix:/run/logcluster.sock", "unix:/run/logcluster.sock"),
        ("unknown", "unknown"),
    ],
)
def test_an_address_is_a_host(peer: str, host: str) -> None:
    assert host_of(peer) == host


@pytest.mark.parametrize(
    ("argument", "name"),
    [
        ("/srv/app/orders.py", "orders.py"),
        ("/srv/app/billing/__main__.py", "billing"),
        ("-c", "python"),
        ("", "python"),
        ("/srv/größe.py", "gre.py"),
    ],
)
def test_a_program_is_called_by_its_file(monkeypatch: pytest.MonkeyPatch, argument: str, name: str) -> None:
    monkeypatch.setattr("sys.argv", [argument])
    assert program_name() == name
