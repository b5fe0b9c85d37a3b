"""TLS for Kafka's clients: the certificate is who they are, and the node's is renewed as on the other listeners."""

from __future__ import annotations

import ssl
from pathlib import Path
from typing import Any

import pytest
import trustme
from cryptography import x509
from support.kafka.kafka_wire import DIRECT, Wire, frame, until

from logcluster.config.sections import TlsSection
from logcluster.core.rights.principal_rules import PrincipalRules
from logcluster.rpc.certificates import Certificates
from logcluster.rpc.node_tls import NodeTls
from logcluster.runtime.clock import SystemClock
from logcluster.runtime.disk import InlineDisk


class Files:
    """The files of a node, of an authority that its clients trust."""

    def __init__(self, path: Path) -> None:
        self.authority = trustme.CA()
        self.cert_file, self.key_file, self.ca_file = path / "tls.crt", path / "tls.key", path / "ca.crt"
        self.ca_file.write_bytes(self.authority.cert_pem.bytes())
        self.write()

    def write(self) -> int:
        """A new certificate; returns its serial number."""
        issued = self.authority.issue_cert("localhost")
        self.cert_file.write_bytes(issued.cert_chain_pems[0].bytes())
        self.key_file.write_bytes(issued.private_key_pem.bytes())
        return x509.load_pem_x509_certificate(self.cert_file.read_bytes()).serial_number

    def node(self, **more: Any) -> NodeTls:
        section = TlsSection(
            cert_file=str(self.cert_file), key_file=str(self.key_file), ca_file=str(self.ca_file), **more
        )
        return NodeTls(section, clock=SystemClock(), disk=InlineDisk())

    def client(self, name: str | None = None) -> dict[str, Any]:
        """How a client connects; with a certificate, if it has a name."""
        context = ssl.create_default_context(cafile=str(self.ca_file))
        if name is not None:
            self.authority.issue_cert("client", common_name=name).configure_cert(context)
        return {"ssl": context, "server_hostname": "localhost"}


@pytest.fixture
def files(tmp_path: Path) -> Files:
    return Files(tmp_path)


async def test_a_certificate_says_who_a_client_is(files: Files) -> None:
    async with Wire(ssl=files.node(client_auth="required").server_context) as wire:
        client = await wire.connect(**files.client("billing"))
        large = bytes(range(256)) * 2_000
        client.send(frame(DIRECT.key, 0, 1, large), frame(DIRECT.key, 0, 2, b"small"))
        assert [await client.answer(), await client.answer()] == [(1, large), (2, b"small")]
        (end,) = wire.connections
        assert "CN=billing" in end.caller.principal
        with pytest.raises((ssl.SSLError, ConnectionError, EOFError)):
            stranger = await wire.connect(**files.client())
            stranger.send(frame(DIRECT.key, 0, 1, b"x"))
            await stranger.answer()
        assert await client.is_served()


async def test_a_certificate_that_is_shut_out_ends_connections_and_lets_none_in(files: Files) -> None:
    certificates = Certificates(rules=PrincipalRules([".*CN=([^,]+).*/$1"]))
    async with Wire(ssl=files.node(client_auth="required").server_context, certificates=certificates) as wire:
        leaked, good = files.client("leaked"), files.client("good")
        client, other = await wire.connect(**leaked), await wire.connect(**good)
        assert await client.is_served() and await other.is_served()
        assert {end.caller.principal for end in wire.connections} == {"leaked", "good"}
        (certificate,) = [end.certificate for end in wire.connections if end.caller.principal == "leaked"]
        certificates.block({certificates.holder_of(certificate).fingerprint})
        assert await client.is_closed()
        assert await (await wire.connect(**leaked)).is_closed()
        assert await other.is_served()


async def test_a_client_without_tls_gets_nothing(files: Files) -> None:
    async with Wire(ssl=files.node().server_context) as wire:
        plain, other = await wire.connect(), await wire.connect(**files.client())
        plain.send(frame(DIRECT.key, 0, 1, b"x"))
        assert not (await plain.reader.read()).endswith(b"x")
        assert await other.is_served()
        assert wire.handlers.begun == []


async def test_a_renewed_certificate_serves_new_connections_and_the_old_ones_go_on(files: Files) -> None:
    tls = files.node()
    async with Wire(ssl=tls.server_context) as wire:
        old = await wire.connect(**files.client())
        assert await old.is_served()
        renewed = files.write()
        await tls.look()
        new = await wire.connect(**files.client())
        shown = new.writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
        assert x509.load_der_x509_certificate(shown).serial_number == renewed
        assert await new.is_served()
        assert await old.is_served()


async def test_an_idle_connection_is_closed_in_the_end(files: Files) -> None:
    async with Wire(ssl=files.node().server_context, idle_ms_max=200) as wire:
        client = await wire.connect(**files.client())
        assert await client.is_served()
        assert await client.is_closed()
        await until(lambda: not wire.connections)
