"""Who sees which page of the HTTP port, in plain text and over TLS."""

from __future__ import annotations

import asyncio
import base64
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trustme
from support.authentication.authentication_world import SECRET, World, user

from logcluster.broker.authentication.identity import Identity
from logcluster.broker.requests.access import Access
from logcluster.config.sections import TlsSection
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.core.rights.principal_rules import PrincipalRules
from logcluster.model import errors
from logcluster.model.rights import Acl, AclOperation, ResourceType, User
from logcluster.node.status.http_gate import HttpGate
from logcluster.rpc.certificates import Certificates
from logcluster.rpc.http import HttpEndpoint, Visitor, json_page
from logcluster.rpc.mixed_network import MixedNetwork, PlainCallers
from logcluster.rpc.node_tls import NodeTls
from logcluster.runtime.clock import SystemClock
from logcluster.runtime.disk import InlineDisk
from logcluster.testing.devcluster.probe import readiness_at

SEES = [
    Acl.allow(principal, AclOperation.DESCRIBE, ResourceType.CLUSTER)
    for principal in ("User:monitor", "Role:monitoring", "User:CN=scraper")
]
USERS = [user("admin", "right"), User(name="billing", verifiers=user("billing", "right").verifiers)]


class Tokens:
    """Knows two of them."""

    async def verify(self, token: str) -> Identity:
        if token not in ("good", "useless"):
            raise errors.AuthenticationFailed("a bad token")
        return Identity("somebody", roles=("monitoring",) if token == "good" else (), expires_ms=10**15)


class Port:
    """The HTTP port of a node whose cluster has users."""

    def __init__(self, *, may_have_users: bool = True, has_tokens: bool = True, certificates: Certificates) -> None:
        self.world = World(*USERS, tokens=Tokens() if has_tokens else None)
        self.world.rights = RightsImage(users={one.name: one for one in USERS}, acls=dict.fromkeys(SEES))
        self.certificates = certificates
        self.gate = HttpGate(
            self.world.judge,
            access=Access(rights=lambda: self.world.rights, demands_proof_of_nodes=True),
            certificates=certificates,
            may_have_users=may_have_users,
        )

    @asynccontextmanager
    async def open(self, context: ssl.SSLContext | None = None, **options: object) -> AsyncIterator[int]:
        pages = {"/readyz": lambda: json_page(200, {"ready": True}), "/metrics": lambda: (200, "text/plain", b"42\n")}
        endpoint = HttpEndpoint(pages, gate=self.gate, open_paths=["/readyz"], ssl=context, **options)
        yield await endpoint.start("127.0.0.1", 0)
        await endpoint.stop()


@pytest.fixture
def port() -> Port:
    return Port(certificates=Certificates())


async def get(port: int, path: str = "/metrics", authorization: str = "", context: ssl.SSLContext | None = None) -> str:
    reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
    try:
        header = f"Authorization: {authorization}\r\n" if authorization else ""
        writer.write(f"GET {path} HTTP/1.1\r\nHost: x\r\n{header}Connection: close\r\n\r\n".encode())
        return (await asyncio.wait_for(reader.read(), 10)).decode().removeprefix("HTTP/1.1 ")
    finally:
        writer.close()


def basic(name: str, password: str) -> str:
    return f"Basic {base64.b64encode(f'{name}:{password}'.encode()).decode()}"


@pytest.mark.parametrize(
    ("authorization", "status"),
    [
        (basic("admin", "right"), 200),
        ("Bearer good", 200),
        ("", 401),
        (basic("admin", "wrong"), 401),
        (basic("nobody", "right"), 401),
        (basic("__node", SECRET), 401),
        ("Bearer bad", 401),
        ("Digest x", 401),
        ("Basic ü", 401),
        (basic("billing", "right"), 403),
        ("Bearer useless", 403),
    ],
)
async def test_who_may_describe_the_cluster_sees_the_metrics(port: Port, authorization: str, status: int) -> None:
    async with port.open() as bound:
        answer = await get(bound, authorization=authorization)
        assert answer.startswith(str(status))
        assert ("42" in answer) == (status == 200)
        assert ('www-authenticate: Basic realm="logcluster"' in answer) == (status == 401)
        assert (await get(bound, "/readyz")).startswith("200"), "health is for everybody"


async def test_without_users_everybody_sees_them_with_a_password_or_without(port: Port) -> None:
    port.world.set_users()
    async with port.open() as bound:
        for authorization in ("", basic("admin", "right"), "Bearer bad"):
            assert (await get(bound, authorization=authorization)).startswith("200")


async def test_a_node_that_does_not_know_the_users_yet_shows_them_only_where_there_are_none() -> None:
    for may_have_users, status in ((True, 503), (False, 200)):
        port = Port(may_have_users=may_have_users, certificates=Certificates())
        port.world.rights = None
        async with port.open() as bound:
            assert (await get(bound)).startswith(str(status))


@pytest.mark.parametrize(
    ("is_encrypted", "has_tokens", "offered"),
    [(True, True, "Basic"), (False, True, "Bearer"), (False, False, "Session")],
)
async def test_nobody_is_asked_for_a_password_that_others_would_read(
    is_encrypted: bool, has_tokens: bool, offered: str
) -> None:
    port = Port(has_tokens=has_tokens, certificates=Certificates())
    refusal = await port.gate(Visitor("10.0.0.7", is_encrypted, None, ""))
    assert refusal is not None
    assert dict(refusal.headers)["www-authenticate"].startswith(offered)
    refusal = await port.gate(Visitor("10.0.0.7", is_encrypted, None, basic("admin", "right")))
    assert (refusal is None) == is_encrypted


async def test_who_tries_too_often_has_to_wait(port: Port) -> None:
    visitors = [Visitor("10.0.0.7", True, None, f"Bearer {number}") for number in range(100)]
    refusals = [await port.gate(visitor) for visitor in visitors]
    assert {refusal.answer[0] for refusal in refusals if refusal is not None} == {401, 429}


class Tls:
    """An authority, and a node with a certificate of it that asks clients for theirs."""

    def __init__(self, directory: Path) -> None:
        self.authority = trustme.CA()
        self.paths = {name: directory / name for name in ("cert_file", "key_file", "ca_file")}
        self.authority.cert_pem.write_to_path(self.paths["ca_file"])
        self.renew()
        files = TlsSection(**{name: str(path) for name, path in self.paths.items()}, client_auth="required", http=True)
        self.node = NodeTls(files, clock=SystemClock(), disk=InlineDisk())

    def renew(self) -> None:
        issued = self.authority.issue_cert("127.0.0.1")
        issued.private_key_pem.write_to_path(self.paths["key_file"])
        issued.cert_chain_pems[0].write_to_path(self.paths["cert_file"])

    def client(self, name: str | None = None) -> ssl.SSLContext:
        context = ssl.create_default_context()
        self.authority.configure_trust(context)
        if name is not None:
            self.authority.issue_cert(f"{name}.example", common_name=name).configure_cert(context)
        return context


async def test_over_tls_probes_need_no_certificate_and_scrapers_may_show_one(tmp_path: Path) -> None:
    tls = Tls(tmp_path)
    port = Port(certificates=Certificates(rules=PrincipalRules([r".*(CN=\w+).*/$1"])))
    async with port.open(tls.node.http_context()) as bound:
        for _ in range(2):
            assert (await readiness_at("127.0.0.1", bound, timeout_ms=20_000)).is_ready
            assert (await get(bound, "/readyz", context=tls.client())).startswith("200")
            assert (await get(bound, context=tls.client())).startswith("401")
            assert (await get(bound, context=tls.client("scraper"))).startswith("200")
            assert (await get(bound, context=tls.client("billing"))).startswith("403")
            assert (await get(bound, authorization=basic("admin", "right"), context=tls.client())).startswith("200")
            tls.renew()
            await tls.node.look()


async def test_a_renewed_certificate_is_shown_at_once(tmp_path: Path) -> None:
    tls = Tls(tmp_path)

    async def shown(bound: int) -> bytes | None:
        _, writer = await asyncio.open_connection("127.0.0.1", bound, ssl=tls.client())
        writer.close()
        return writer.get_extra_info("ssl_object").getpeercert(binary_form=True)

    async with Port(certificates=Certificates()).open(tls.node.http_context()) as bound:
        before = await shown(bound)
        assert await shown(bound) == before
        tls.renew()
        await tls.node.look()
        assert await shown(bound) != before


async def test_a_certificate_that_is_shut_out_sees_nothing(tmp_path: Path) -> None:
    tls = Tls(tmp_path)
    certificates = Certificates(rules=PrincipalRules([r".*(CN=\w+).*/$1"]))
    port, client = Port(certificates=certificates), tls.client("scraper")
    async with port.open(tls.node.http_context()) as bound:
        assert (await get(bound, context=client)).startswith("200")
        certificates.block([holder.fingerprint for holder in certificates._holders.values()])
        assert (await get(bound, context=client)).startswith("401")


async def test_plain_text_beside_tls_while_clients_change(tmp_path: Path) -> None:
    tls, callers = Tls(tmp_path), PlainCallers(SystemClock())
    port = Port(certificates=Certificates())
    async with port.open(tls.node.http_context(), network=MixedNetwork(callers)) as bound:
        assert (await get(bound, "/readyz")).startswith("200")
        assert (await get(bound, "/readyz", context=tls.client())).startswith("200")
    assert callers.total == 1
