"""The AMQP listener together with tokens, certificates, the external port, quotas, a full disk and its limits."""

from __future__ import annotations

import asyncio
import hashlib
import ssl
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest

import logcluster.sync
from logcluster import Acl, AclOperation, QuotaKey, ResourceType
from logcluster.broker.authentication.identity import Peer
from logcluster.core.amqp.frames import content_frames
from logcluster.core.amqp.tables import encode_table
from logcluster.model.routing.entries import resource_name
from logcluster.protocols.amqp.component import Amqp
from logcluster.protocols.amqp.methods import Basic, Channel, Confirm, Connection, Queue, encode
from logcluster.protocols.connections.socket import peer_of
from logcluster.rpc.cluster_secret import make_secret_file
from logcluster.rpc.tls import client_context
from logcluster.runtime.entropy import SystemEntropy
from logcluster.testing import Cluster, InProcessCluster
from logcluster.testing.devcluster.layout import free_ports
from tests.support.amqp_socket import AmqpSocket, amqp_socket, publish_frames
from tests.support.authentication.token_issuer import AUDIENCE, Issuer
from tests.support.cluster.certificate_files import Files

PASSWORD = "a long enough password"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[InProcessCluster]:
    make_secret_file(tmp_path / "secret")
    with InProcessCluster(amqp=True, settings={"security": {"secret_file": tmp_path / "secret"}}) as running:
        yield running


@pytest.fixture
def client(cluster: InProcessCluster) -> Iterator[AmqpSocket]:
    with amqp_socket(cluster.amqp_url) as raw:
        raw.open().call(Queue.Declare, queue="q")
        yield raw


def until(is_done: Callable[[], object]) -> None:
    deadline_s = time.monotonic() + 60
    while not is_done():
        assert time.monotonic() < deadline_s
        time.sleep(0.01)


def known_everywhere(cluster: InProcessCluster, part: str) -> None:
    until(lambda: all(getattr(node.context.image().rights, part) for node in cluster._brokers.nodes))


def amqplain(password: str) -> bytes:
    return encode_table({"LOGIN": "root", "PASSWORD": password})[4:]


def test_a_remote_peer_without_tls_is_a_guest_until_there_are_users(
    cluster: InProcessCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def remote(transport: asyncio.BaseTransport, listener: str, *, is_external: bool) -> tuple[Peer, None]:
        return Peer(listener, "192.0.2.1", is_encrypted=False, is_external=is_external), None

    monkeypatch.setattr("logcluster.protocols.connections.connection.peer_of", remote)
    with amqp_socket(cluster.amqp_url) as guest, logcluster.sync.connect() as admin:
        assert guest.open().call(Queue.Declare, queue="q").queue == "q"
        admin.admin.create_user("root", PASSWORD, superuser=True)
    known_everywhere(cluster, "users")
    with amqp_socket(cluster.amqp_url) as raw:
        assert "only over TLS" in raw.log_in("root", PASSWORD).reply_text
    monkeypatch.setattr("logcluster.protocols.connections.connection.peer_of", peer_of)
    with amqp_socket(cluster.amqp_url) as raw:
        assert isinstance(raw.authenticate("AMQPLAIN", amqplain(PASSWORD)), Connection.Tune)
    for mechanism, response in (("AMQPLAIN", amqplain("wrong")), ("AMQPLAIN", b"\xff"), ("EXTERNAL", b"root")):
        with amqp_socket(cluster.amqp_url) as raw:
            assert raw.authenticate(mechanism, response).reply_code == 403


@pytest.mark.long
def test_a_token_gives_its_roles_and_can_be_renewed(tmp_path: Path) -> None:
    make_secret_file(tmp_path / "secret")
    with Issuer() as issuer:
        tokens = {"oidc_issuer": issuer.url, "oidc_audience": AUDIENCE, "oidc_roles_claim": "groups"}
        settings = {"security": {"secret_file": tmp_path / "secret", **tokens}}
        with InProcessCluster(amqp=True, settings=settings) as cluster:
            with logcluster.sync.connect() as admin:
                admin.admin.create_user("root", PASSWORD, superuser=True)
            known_everywhere(cluster, "users")
            with logcluster.sync.connect(user="root", password=PASSWORD) as admin:
                admin.admin.create_acls([Acl.allow("Role:owner", AclOperation.ALL, ResourceType.TOPIC, "*")])
            known_everywhere(cluster, "acls")
            with amqp_socket(cluster.amqp_url) as raw:
                assert raw.log_in("", issuer.token(aud="other")).reply_code == 403
            with amqp_socket(cluster.amqp_url) as raw:
                assert raw.open("", issuer.token(groups=["owner"])).call(Queue.Declare, queue="q").queue == "q"
                raw.call(Connection.UpdateSecret, 0, new_secret=issuer.token(groups=[]).encode())
                assert raw.call(Queue.Declare, queue="q").reply_code == 403
                assert (
                    raw.call(Connection.UpdateSecret, 0, new_secret=issuer.token(sub="bob").encode()).reply_code == 530
                )


@pytest.mark.long
async def test_a_certificate_logs_in_until_it_is_blocked(tmp_path: Path) -> None:
    files = Files(tmp_path)
    cert_file, key_file = files.issue("broker", "127.0.0.1", "localhost")
    section = {"cert_file": cert_file, "key_file": key_file, "ca_file": files.ca_file, "client_auth": "required"}
    leaked = files.tls("leaked")
    fingerprint = hashlib.sha256(ssl.PEM_cert_to_DER_cert((tmp_path / "leaked.crt").read_text())).hexdigest()
    settings = {"tls": {key: str(value) for key, value in section.items()}}
    async with Cluster(1, settings=settings, tls=files.tls("admin")) as cluster, cluster.client() as admin:
        with amqp_socket(cluster.amqp_urls[0], client_context(leaked)) as raw:
            assert isinstance(raw.authenticate("EXTERNAL"), Connection.Tune)
            raw.tune()
            assert "CN=leaked" in (await admin.admin.routing.connections()).connections[0].principal
            await admin.admin.block_certificates({fingerprint: 0})
            assert raw.method().reply_code == 320
        with amqp_socket(cluster.amqp_urls[0], client_context(leaked)) as raw, pytest.raises((EOFError, OSError)):
            raw.authenticate("EXTERNAL")


@pytest.mark.long
async def test_the_external_port_refuses_guests() -> None:
    (ports,) = free_ports(1, SystemEntropy().stream("external"))
    external = {f"{name}_port": getattr(ports, name) for name in ("grpc", "lane", "kafka", "amqp", "mqtt", "sqs")}
    url = f"amqp://127.0.0.1:{ports.amqp}"
    async with Cluster(1, settings={"external": {"host": "localhost", **external}}) as cluster:
        for mechanism, response in (("PLAIN", b"\0guest\0guest"), ("ANONYMOUS", b"")):
            with amqp_socket(url) as raw:
                assert "external.allow_anonymous" in raw.authenticate(mechanism, response).reply_text
        async with cluster.client() as admin:
            await admin.admin.create_user("root", PASSWORD, superuser=True)
        with amqp_socket(url) as raw:
            assert "only over TLS" in raw.log_in("root", PASSWORD).reply_text  # the peer may be a local proxy


@pytest.mark.long
def test_the_connection_limit_refuses_only_new_clients() -> None:
    with InProcessCluster(amqp=True, settings={"listeners": {"connections_max": 1}}) as cluster:
        with amqp_socket(cluster.amqp_url) as first:
            first.open()
            with amqp_socket(cluster.amqp_url) as second:
                assert second.socket.recv(1) == b""
            assert isinstance(first.call(Basic.Qos), Basic.QosOk)
        until(lambda: not list(cluster._brokers.nodes[0].context.components.require(Amqp).listener))
        with amqp_socket(cluster.amqp_url) as third:
            third.open()


@pytest.mark.long
@pytest.mark.parametrize("quota", ["producer_byte_rate", "consumer_byte_rate"])
def test_byte_rates_delay_messages(cluster: InProcessCluster, client: AmqpSocket, quota: str) -> None:
    with logcluster.sync.connect() as admin:
        admin.admin.set_quotas({QuotaKey(user=""): {quota: 100_000}})
    known_everywhere(cluster, "quotas")
    began_s = time.monotonic()
    client.call(Basic.Consume, no_ack=True)
    for tag in range(1, 6):
        client.socket.sendall(publish_frames("q", bytes(100_000)))
        assert client.method().delivery_tag == tag
    assert time.monotonic() - began_s > 2


@pytest.mark.long
def test_a_storage_quota_refuses_messages(cluster: InProcessCluster, client: AmqpSocket) -> None:
    with logcluster.sync.connect() as admin:
        admin.admin.set_quotas({QuotaKey(topic_prefix=resource_name("/", "q")): {"storage_bytes": 1}})

    def is_refused() -> bool:
        client.socket.sendall(publish_frames("q", b"x"))
        return isinstance(client.method(), Basic.Nack)

    client.call(Confirm.Select)
    until(is_refused)
    with amqp_socket(cluster.amqp_url) as raw:
        raw.open().socket.sendall(publish_frames("q", b"x"))
        assert "quota" in raw.method().reply_text


def test_a_full_disk_blocks_publishers_and_loses_nothing(cluster: InProcessCluster, client: AmqpSocket) -> None:
    async def reserve(size_bytes: int) -> None:
        cluster._brokers.nodes[0].context.logs.space.set_reserve(size_bytes)

    client.call(Confirm.Select)
    cluster._brokers.run(reserve(2**62))
    client.socket.sendall(publish_frames("q", b"x"))
    assert isinstance(client.method(), Connection.Blocked)
    client.call(Channel.Open, 2)
    assert isinstance(client.call(Basic.Qos, 2), Basic.QosOk)
    cluster._brokers.run(reserve(0))
    assert [type(client.method()) for _ in range(2)] == [Connection.Unblocked, Basic.Ack]


@pytest.mark.long
def test_a_client_that_never_reads_is_dropped(cluster: InProcessCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("logcluster.protocols.connections.connection.CLOGGED_TIMEOUT_MS", 1)
    returned = encode(1, Basic.Publish, mandatory=True) + content_frames(1, b"\0\0", bytes(100_000), 131_072)
    with amqp_socket(cluster.amqp_url) as raw, suppress(ConnectionError):
        raw.open(heartbeat_s=2)
        for _ in range(2_000):
            raw.socket.sendall(returned)
    assert "has not read its responses" in cluster.logs()
