"""`logcluster doctor`: the good and the bad case of each check, what it prints, and how it exits."""

from __future__ import annotations

import asyncio
import base64
import json
import resource
import shutil
import socket
from collections import namedtuple
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from typer.testing import CliRunner, Result

from logcluster.apps.overview.cluster_checks import Check, Status
from logcluster.cli.app import app
from logcluster.cli.doctor import commands, examination, node
from logcluster.cli.doctor.network import reason_of
from logcluster.client.admin.descriptions import QuorumFacts, VoterFacts
from logcluster.client.admin.node_settings import ClusterSettings
from logcluster.client.admin.queue_descriptions import QueueFacts, QueueListing, QueuePartitionFacts, QueueSessionFacts
from logcluster.client.admin.queue_directory import directory_of
from logcluster.client.admin.routing import DefinitionListing
from logcluster.client.admin.transactions import TransactionFacts
from logcluster.client.dead_letters import DeadLetterListing
from logcluster.client.metadata_cache import Answer, BrokerFacts, PartitionFacts, TopicFacts
from logcluster.client.transactions.prepared import PreparedFacts
from logcluster.model.balance import BalanceStatus
from logcluster.model.errors import (
    AuthenticationFailed,
    BrokerNotAvailable,
    ClusterAuthorizationFailed,
    LeaderNotAvailable,
    LogClusterError,
    NotReady,
    TopicAuthorizationFailed,
)
from logcluster.model.ids import Endpoint, TopicPartition
from logcluster.model.queues import QueueStall
from logcluster.model.rights import ANY, Acl, AclOperation, PatternType, Permission, ResourceType
from logcluster.runtime.clock import SystemClock
from logcluster.runtime.interpreter import OPTIMISED, PLAIN, UNKNOWN, Interpreter
from logcluster.wire.gen.logcluster.v1.metadata_pb2 import GetNodeStatusResponse, NodeWarning

IDS = (0, 1, 2)
BOOTSTRAP = "b0.example:7070,b1.example:7070,b2.example:7070"


def broker(broker_id: int, **others: Any) -> BrokerFacts:
    return BrokerFacts(
        **{"broker_id": broker_id, "host": f"b{broker_id}.example", "grpc_port": 7070, "lane_port": 7071, **others}
    )


def topic(*in_sync: tuple[int, ...], leader: int | None = 0, name: str = "orders") -> TopicFacts:
    partitions = tuple(
        PartitionFacts(partition=index, leader_id=leader, leader_epoch=1, replicas=IDS, in_sync_replicas=members)
        for index, members in enumerate(in_sync)
    )
    return TopicFacts(name=name, topic_id=b"x", partitions=partitions)


def voter(node_id: int, match_index: int = 100, last_contact_ms: int | None = None) -> VoterFacts:
    return VoterFacts(
        node_id=node_id, directory_id=b"d", host=f"b{node_id}.example", port=7071, match_index=match_index,
        last_contact_ms=last_contact_ms,
    )  # fmt: skip


def quorum_of(*voters: VoterFacts, leader: int | None = 0) -> QuorumFacts:
    return QuorumFacts(leader_id=leader, term=3, commit_index=100, voters=voters)


class Work:
    """What a client finds that waits for somebody."""

    def __init__(self) -> None:
        self.error: LogClusterError | None = None
        self.undecided: list[PreparedFacts] = []
        self.queues: dict[str, QueueFacts] = {}
        self.letters: list[DeadLetterListing] = []
        self.settings = ClusterSettings(settings={})
        self.balance = BalanceStatus()
        self.caller = SimpleNamespace(
            principal="alice",
            roles=("billing",),
            is_super=False,
            address="10.0.0.9",
            rights_apply=True,
            requires_authentication=False,
        )
        self.rules: dict[AclOperation, Acl] = {}
        """What decides about every topic and group."""
        self.admin = SimpleNamespace(
            who_am_i=self._who_am_i,
            list_brokers=self._brokers,
            describe_settings=self._settings,
            describe_balance=self._balance,
            describe_config=self._config,
            check_acl=self._check_acl,
            transactions=SimpleNamespace(prepared=self._prepared),
            queues=SimpleNamespace(directory=self._directory, describe=self._describe),
        )
        self.dead_letters = SimpleNamespace(groups=self._letters)

    async def _config(self, _topic: str) -> dict[str, SimpleNamespace]:
        return dict.fromkeys(("retention.ms", "retention.bytes"), SimpleNamespace(is_default=False))

    async def _balance(self) -> BalanceStatus:
        return self.balance

    async def _brokers(self) -> list[BrokerFacts]:
        return list(map(broker, IDS))

    async def _settings(self) -> ClusterSettings:
        return self.settings

    async def _who_am_i(self) -> SimpleNamespace:
        return self.caller

    async def _check_acl(self, operation: AclOperation, *_: object) -> SimpleNamespace:
        rule = self.rules.get(operation)
        is_allowed = rule is not None and rule.permission is Permission.ALLOW
        return SimpleNamespace(is_allowed=is_allowed, rule=rule, reason="no rule allows it")

    async def _prepared(self, *, allow_partial: bool) -> list[PreparedFacts]:
        return self.undecided

    async def _directory(self, *, allow_partial):
        listings = [
            QueueListing(group=group, topic=topic, partitions=(0,))
            for group in self.queues
            for topic in ("jobs", "mail")
        ]
        return directory_of(listings, DefinitionListing())

    async def _describe(self, name) -> QueueFacts:
        return self.queues[name.group]

    async def _letters(self, *, allow_partial: bool) -> list[DeadLetterListing]:
        assert allow_partial
        return self.letters


def queue_of(group: str, depth: int, *, blocked_offset: int | None = None, workers: int = 0) -> QueueFacts:
    partition = QueuePartitionFacts(
        topic="jobs", partition=0, start_offset=0, end_offset=depth, depth=depth, in_flight_count=0, delayed_count=0,
        archiving_count=0, blocked_offset=blocked_offset, oldest_timestamp_ms=None, leader_id=0,
    )  # fmt: skip
    session = QueueSessionFacts(session_id="s", client_id="", host="", order="none", in_flight_count=0, broker_ids=(0,))
    return QueueFacts(group=group, partitions=(partition,), sessions=(session,) * workers)


def prepared(token: str, age_ms: int, *, next_question_ms: int | None = 1) -> PreparedFacts:
    return PreparedFacts(
        token=token, state="undecided", prepared_ms=SystemClock().now_ms() - age_ms, record_count=1, size_bytes=1,
        asked_count=1, next_question_ms=next_question_ms,
    )  # fmt: skip


class FakeNetwork:
    """Three brokers, all well; tests break what they are about."""

    def __init__(self) -> None:
        self.addresses = {f"b{number}.example": [f"10.0.0.{number + 1}"] for number in IDS}
        self.nodes = {f"b{number}.example": (number, "shop") for number in IDS}
        self.closed_ports: dict[tuple[str, int], OSError] = {}
        self.hanging: set[str] = set()
        self.dead_calls: set[str] = set()
        self.answer = Answer(
            cluster_id="shop", metadata_offset=7, brokers=tuple(map(broker, IDS)), topics=(topic(IDS, IDS),)
        )
        self.quorums: list[QuorumFacts | LeaderNotAvailable] = [quorum_of(*map(voter, IDS))]
        self.least = 2
        self.statuses: dict[str, GetNodeStatusResponse] = {}
        self.pages: dict[int, str] = {}
        self.transactions: dict[str, list[TransactionFacts] | LogClusterError] = {}
        self.work = Work()
        self.asked_for: list[str] = []
        self.refusal: LogClusterError | None = None
        """Of every first call."""
        self.is_closed = False

    async def _stall(self, host: str) -> None:
        if host in self.hanging:
            await asyncio.Event().wait()

    async def resolve(self, host: str) -> list[str]:
        if host not in self.addresses:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return self.addresses[host]

    async def connect(self, endpoint: Endpoint) -> None:
        await self._stall(endpoint.host)
        if (error := self.closed_ports.get(endpoint)) is not None:
            raise error

    async def metadata(self, endpoint: Endpoint) -> Answer:
        await self._stall(endpoint.host)
        if self.refusal is not None:
            raise self.refusal
        if endpoint in self.closed_ports or endpoint.host in self.dead_calls:
            raise BrokerNotAvailable("nobody there")
        return replace(self.answer, cluster_id=self.nodes[endpoint.host][1])

    async def identity(self, endpoint: Endpoint, carrier: str) -> tuple[int, str]:
        await self._stall(endpoint.host)
        if endpoint in self.closed_ports:
            raise BrokerNotAvailable("nobody there")
        if carrier in self.dead_calls:
            raise NotReady("speaks something else")
        return self.nodes[endpoint.host]

    async def metrics(self, broker: BrokerFacts) -> str:
        if broker.broker_id not in self.pages:
            raise ConnectionRefusedError
        return self.pages[broker.broker_id]

    async def quorum(self, endpoint: Endpoint) -> QuorumFacts:
        found = self.quorums.pop(0) if len(self.quorums) > 1 else self.quorums[0]
        if isinstance(found, LeaderNotAvailable):
            raise found
        return found

    async def status(self, endpoint: Endpoint, carrier: str) -> GetNodeStatusResponse:
        return self.statuses.get(endpoint.host, GetNodeStatusResponse())

    async def min_in_sync(self, endpoint: Endpoint, topic: str) -> int:
        self.asked_for.append(topic)
        return self.least

    async def open_transactions(self, endpoint: Endpoint) -> list[TransactionFacts]:
        found = self.transactions.get(endpoint.host, [])
        if isinstance(found, LogClusterError):
            raise found
        return found

    async def ask(self, endpoint: Endpoint, question: Callable[[Any], Any]) -> Any:
        if isinstance(self.work.error, LogClusterError):
            raise self.work.error
        return await question(self.work)

    async def close(self) -> None:
        self.is_closed = True


@pytest.fixture
def network(monkeypatch: pytest.MonkeyPatch) -> FakeNetwork:
    fake = FakeNetwork()
    monkeypatch.setattr(commands, "open_network", lambda timeout_ms, settings: fake)
    monkeypatch.setattr(examination, "RECHECK_MS", 1)
    return fake


def run(*arguments: str, bootstrap: str = BOOTSTRAP) -> Result:
    return CliRunner().invoke(
        app, ["doctor", "--timeout", "200ms", *arguments], env={"LOGCLUSTER_BOOTSTRAP": bootstrap}
    )


def checks(*arguments: str, bootstrap: str = BOOTSTRAP, exit_code: int | None = None) -> dict[tuple[str, str], Any]:
    finished = run(*arguments, "-o", "json", bootstrap=bootstrap)
    document = json.loads(finished.stdout)
    assert document["failed"] == sum(check["status"] == "failed" for check in document["checks"])
    assert document["warnings"] == sum(check["status"] == "warning" for check in document["checks"])
    assert document["healthy"] == (document["failed"] == 0) == (finished.exit_code == 0)
    assert all(bool(check["next"]) == (check["status"] != "ok") for check in document["checks"])
    if exit_code is not None:
        assert finished.exit_code == exit_code
    return {(check["check"], check["subject"]): check for check in document["checks"]}


def bad(found: dict[tuple[str, str], Any], status: str = "failed") -> set[tuple[str, str]]:
    return {name for name, check in found.items() if check["status"] == status}


def test_a_healthy_cluster_passes_every_check(network: FakeNetwork) -> None:
    found = checks(exit_code=0)
    assert {check["status"] for check in found.values()} == {"ok"}
    assert {name for name, _ in found} == {
        "bootstrap-address", "bootstrap-dns", "bootstrap-tcp", "bootstrap-grpc", "login",
        "advertised-dns", "advertised-grpc", "advertised-lane", "cluster-id", "quorum-leader", "quorum-voter",
        "broker-state", "partitions-offline", "partitions-under-min-isr", "partitions-under-replicated",
        "transactions", "transactions-undecided", "queues-blocked", "queues-without-workers", "queues-stalled",
        "dead-letters", "settings",
        "partitions-on-one-machine", "voters-on-one-machine",
    }  # fmt: skip
    assert network.is_closed
    assert network.asked_for == [], "the setting matters only where a replica is out of sync"


@pytest.mark.parametrize(
    ("machines", "replicas", "partitions", "voters"),
    [
        (("m0", "m0", "m1"), (0, 1), "warning", "warning"),
        (("m0", "m0", "m1"), (0, 2), "ok", "warning"),
        (("m0", "m1", "m2"), (0, 1), "ok", "ok"),
        (("m0", "m0", "m0"), (0, 1), "ok", "ok"),
        (("", "", ""), (0, 1), "ok", "ok"),
    ],
)
def test_what_one_machine_can_take_away_is_a_warning_where_there_are_others(
    network: FakeNetwork, machines: tuple[str, ...], replicas: tuple[int, ...], partitions: str, voters: str
) -> None:
    part = PartitionFacts(partition=0, leader_id=0, leader_epoch=1, replicas=replicas, in_sync_replicas=replicas)
    network.answer = replace(
        network.answer,
        brokers=tuple(broker(number, machine=machine) for number, machine in enumerate(machines)),
        topics=(TopicFacts(name="orders", topic_id=b"x", partitions=(part,)),),
    )
    found = checks()
    assert found["partitions-on-one-machine", ""]["status"] == partitions
    assert found["voters-on-one-machine", ""]["status"] == voters


def test_the_table_shows_every_check_the_total_and_what_to_do(network: FakeNetwork) -> None:
    finished = run()
    assert finished.exit_code == 0
    assert finished.stdout.splitlines()[0].split() == ["STATUS", "CHECK", "SUBJECT", "FOUND"]
    assert "40 checks: 0 failed, 0 warnings" in finished.stdout
    assert "next:" not in finished.stdout
    network.closed_ports[Endpoint("b1.example", 7071)] = ConnectionRefusedError()
    finished = run()
    assert finished.exit_code == 1
    assert "failed: advertised-lane broker 1: b1.example:7071: connection refused" in finished.stdout
    assert "next: start broker 1 if it is down" in finished.stdout
    assert "1 of 40 checks failed: advertised-lane broker 1" in finished.stderr


def test_a_malformed_address_from_the_environment_is_named_and_the_others_are_asked(network: FakeNetwork) -> None:
    found = checks(bootstrap="b0.example:7070,b1.example", exit_code=1)
    assert bad(found) == {("bootstrap-address", "b1.example")}
    assert found["bootstrap-grpc", "b0.example:7070"]["status"] == "ok"
    assert run("--bootstrap", "nowhere").exit_code == 2, "as an option it is misuse"


REFUSED = ConnectionRefusedError()
STATES = (broker(0), broker(1, state="fenced"), broker(2, state="shutting-down"))
STILL = quorum_of(voter(0), voter(1), voter(2, match_index=60))
INNER_LANE = Endpoint("inner", 7071)
INNER = quorum_of(voter(0), voter(1), replace(voter(2), host="inner"))
LOST = quorum_of(voter(0), voter(1), replace(voter(2), disk_lost=True))
SILENT = quorum_of(voter(0), voter(1, last_contact_ms=40), voter(2, last_contact_ms=4_100))


@pytest.mark.parametrize(
    ("damage", "failed", "warnings", "said"),
    [
        (lambda world: world.addresses.pop("b1.example"),
         "bootstrap-dns b1.example:7070, advertised-dns broker 1", "", "b1.example cannot be resolved: Name or"),
        (lambda world: world.closed_ports.update({Endpoint("b2.example", 7070): REFUSED}),
         "bootstrap-tcp b2.example:7070, bootstrap-grpc b2.example:7070, advertised-grpc broker 2", "", "refused"),
        (lambda world: world.dead_calls.add("b0.example"), "bootstrap-grpc b0.example:7070", "", "nobody there"),
        (lambda world: world.hanging.add("b1.example"),
         "bootstrap-tcp b1.example:7070, bootstrap-grpc b1.example:7070, advertised-grpc broker 1, "
         "advertised-lane broker 1", "quorum-voter node 1", "no response within 0.2 s"),
        (lambda world: world.nodes.update({"b1.example": (0, "shop")}),
         "advertised-grpc broker 1, advertised-lane broker 1", "", "b1.example:7070 belongs to a different node, 0"),
        (lambda world: world.dead_calls.add("lane"),
         "advertised-lane broker 0, advertised-lane broker 1, advertised-lane broker 2",
         "quorum-voter node 1, quorum-voter node 2", "accepts connections, but the request failed"),
        (lambda world: world.nodes.update({"b2.example": (2, "other")}),
         "cluster-id", "", "other: b2.example:7070, broker 2"),
        (lambda world: world.nodes.update({"b2.example": (2, "")}), "", "cluster-id", "none yet: b2.example:7070"),
        (lambda world: setattr(world, "quorums", [STILL]), "quorum-voter node 2", "", "stuck 40 entries behind"),
        (lambda world: setattr(world, "quorums", [SILENT]), "quorum-voter node 2", "", "no contact for 4.1 s"),
        (lambda world: setattr(world, "quorums", [LOST]), "quorum-voter node 2", "", "restarted with a different disk"),
        (lambda world: setattr(world, "quorums", [INNER]) or world.closed_ports.update({INNER_LANE: REFUSED}),
         "", "quorum-voter node 2", "is up to date, but is not reachable from here at inner:7071"),
        (lambda world: setattr(world, "answer", replace(world.answer, brokers=STATES)),
         "broker-state broker 1", "broker-state broker 2", "fenced"),
        (lambda world: setattr(world, "answer", replace(world.answer, topics=(topic((0, 1)),))),
         "", "partitions-under-replicated", "orders-0 (without 2)"),
    ],
)  # fmt: skip
def test_damage_fails_its_own_checks_and_no_other(
    network: FakeNetwork, damage: Callable[[FakeNetwork], object], failed: str, warnings: str, said: str
) -> None:
    damage(network)
    found = checks(exit_code=1 if failed else 0)
    for status, expected in (("failed", failed), ("warning", warnings)):
        assert {" ".join(name).rstrip() for name in bad(found, status)} == set(filter(None, expected.split(", ")))
    assert any(said in check["found"] for check in found.values() if check["status"] != "ok")


def token_file(path: Path, expires_s: float) -> str:
    payload = base64.urlsafe_b64encode(json.dumps({"exp": expires_s}).encode()).decode().rstrip("=")
    path.write_text(f"head.{payload}.signature\n")
    return str(path)


def test_who_is_refused_hears_what_to_do(network: FakeNetwork, tmp_path: Path) -> None:
    network.refusal = AuthenticationFailed("not let in")
    now_s = SystemClock().now_ms() / 1000
    old, new = token_file(tmp_path / "old", now_s - 7_200), token_file(tmp_path / "new", now_s + 7_200)
    (tmp_path / "none").write_text("no token")
    for options, said in (
        ((), "--user NAME"),
        (("--user", "bob", "--password-file", "x"), "logcluster user passwd bob"),
        (("--token-file", old), "expired 2h 0m ago"),
        (("--token-file", new), "`iss` and `aud`"),
        (("--token-file", str(tmp_path / "none")), "`iss` and `aud`"),
    ):
        found = checks(*options, exit_code=1)
        assert said in found["bootstrap-grpc", "b0.example:7070"]["next"], options
    network.refusal = AuthenticationFailed("no TlsHandshakeFailed, in any words", fingerprint="ab")
    found = checks("--tls-cert", "a.crt", "--tls-key", "a.key", "--user", "bob", "--password-file", "x")
    assert "replace the certificate a.crt" in found["bootstrap-grpc", "b0.example:7070"]["next"]
    network.refusal = ClusterAuthorizationFailed("nothing says who is calling")
    assert "--user NAME" in checks()["bootstrap-grpc", "b0.example:7070"]["next"]
    found = checks("--user", "bob", "--password-file", "x")
    assert "acl add bob --operation describe --cluster" in found["bootstrap-grpc", "b0.example:7070"]["next"]


def test_who_this_is_to_the_cluster(network: FakeNetwork) -> None:
    assert checks(exit_code=0)["login", ""]["found"] == "alice, with the roles billing, from 10.0.0.9"
    network.work.caller.principal = "anonymous"
    assert checks(exit_code=0)["login", ""]["status"] == "warning"
    network.work.caller.rights_apply = False
    assert "anyone who can reach the cluster" in checks(exit_code=0)["login", ""]["found"]


def test_whether_a_topic_and_a_group_may_be_used(network: FakeNetwork) -> None:
    wanted = ("--topic", "orders", "--group", "billing")
    found = checks(*wanted, exit_code=1)
    assert bad(found) == {("rights", "topic orders"), ("rights", "group billing")}
    assert "acl add alice --operation read --topic orders`" in found["rights", "topic orders"]["next"]
    rule = Acl("User:*", ANY, Permission.ALLOW, AclOperation.READ, ResourceType.TOPIC, PatternType.LITERAL, ANY)
    network.work.rules[AclOperation.READ] = rule
    found = checks(*wanted, exit_code=0)
    assert found["rights", "topic orders"]["found"] == (
        "read: yes, allow User:* read on every topic; write: no, no rule allows it"
    )
    network.work.rules[AclOperation.READ] = rule._replace(permission=Permission.DENY)
    assert "acl rm" in checks(*wanted, exit_code=1)["rights", "topic orders"]["next"]


def test_what_happened_is_said_in_few_words() -> None:
    wrapped = BrokerNotAvailable("failed to connect to all addresses; last error: UNKNOWN: ipv4:1.2.3.4:5: refused")
    assert reason_of(wrapped, 1_000) == "ipv4:1.2.3.4:5: refused (BrokerNotAvailable)"
    assert reason_of(OSError(113, "No route to host"), 1_000) == "No route to host"
    assert reason_of(TimeoutError(), 1_500) == "no response within 1.5 s"
    assert "not a host name" in reason_of(UnicodeError("label too long"), 1_000)


def test_without_any_answer_the_rest_is_not_checked_and_says_so(network: FakeNetwork) -> None:
    network.dead_calls.update(network.addresses)
    found = checks(exit_code=1)
    assert len(bad(found)) == 3
    assert {name for name, _ in bad(found, "warning")} == {
        "advertised", "cluster-id", "quorum-leader", "broker-state", "partitions", "transactions",
        "transactions-undecided", "queues", "dead-letters", "settings",
    }  # fmt: skip
    assert found["cluster-id", ""]["found"] == "not checked: no broker responded"


@pytest.mark.parametrize(
    ("host", "addresses", "words"),
    [("localhost", ["::1", "127.0.0.1"], "a loopback address"), ("0.0.0.0", ["0.0.0.0"], "a wildcard address")],
)
def test_an_advertised_address_that_is_every_client_itself_is_found(
    network: FakeNetwork, host: str, addresses: list[str], words: str
) -> None:
    network.addresses[host] = addresses
    network.nodes[host] = (1, "shop")
    network.answer = replace(network.answer, brokers=(broker(0), broker(1, host=host), broker(2)))
    found = checks(exit_code=1)
    assert bad(found) == {("advertised-dns", "broker 1")}
    assert words in found["advertised-dns", "broker 1"]["found"]


def test_loopback_is_fine_for_a_cluster_on_this_machine(network: FakeNetwork) -> None:
    network.addresses = {host: ["127.0.0.1"] for host in network.addresses}
    checks(exit_code=0)


@pytest.mark.parametrize("answer", [quorum_of(*map(voter, IDS), leader=None), LeaderNotAvailable("none")])
def test_a_quorum_without_leader_fails(network: FakeNetwork, answer: Any) -> None:
    network.quorums = [answer]
    found = checks(exit_code=1)
    assert bad(found) == {("quorum-leader", "")}
    assert found["partitions-offline", ""]["status"] == "ok", "the others run all the same"


def test_a_voter_that_catches_up_is_a_warning_and_then_well(network: FakeNetwork) -> None:
    behind, better = quorum_of(voter(0), voter(1, 60), voter(2)), quorum_of(voter(0), voter(1, 80), voter(2))
    network.quorums = [behind, better]
    assert bad(checks(exit_code=0), "warning") == {("quorum-voter", "node 1")}
    network.quorums = [behind, quorum_of(*map(voter, IDS))]
    assert not bad(checks(exit_code=0), "warning")


def transaction(name: str, open_ms: int, state: str = "ongoing", **others: Any) -> TransactionFacts:
    values: dict[str, Any] = {
        "producer_id": 7, "producer_epoch": 3, "started_ms": 1, "timeout_ms": 60_000, "partitions": (), "groups": (),
        "last_outcome": None, "last_reason": "", "coordinator_id": 0,
    }  # fmt: skip
    return TransactionFacts(transactional_id=name, open_ms=open_ms, state=state, **values | others)


def test_transactions_that_hang_are_named_with_what_they_wait_for(network: FakeNetwork) -> None:
    network.transactions["b0.example"] = [transaction("young", 69_000), transaction("left", 71_000)]
    stuck = transaction("stuck", 500_000, "committing", partitions=(TopicPartition("orders", 3),), groups=("billing",))
    network.transactions["b2.example"] = [stuck]
    check = checks(exit_code=1)["transactions", ""]
    assert check["found"] == (
        "2 open for longer than their timeout: stuck (500 s, committing, waiting for orders-3, group billing), "
        "left (71 s, not aborted)"
    )
    network.transactions = {"b1.example": BrokerNotAvailable("nobody there")}
    assert bad(checks(exit_code=0), "warning") == {("transactions", "")}


def test_an_offline_partition_names_the_broker_that_it_waits_for(network: FakeNetwork) -> None:
    lost = topic((), leader=None, name="lost")
    waiting = replace(lost.partitions[0], eligible_leader_replicas=(0, 1), offline_replicas=(1, 2))
    network.answer = replace(network.answer, topics=(replace(lost, partitions=(waiting,)),))
    assert "waits for broker 1: the running replicas may lack" in checks(exit_code=1)["partitions-offline", ""]["found"]


def test_partitions_are_told_apart_by_what_they_lack(network: FakeNetwork) -> None:
    network.answer = replace(
        network.answer,
        topics=(topic(IDS, (0, 1), (0,)), topic((), leader=None, name="lost"), topic(IDS, name="fine")),
    )
    found = checks(exit_code=1)
    assert bad(found) == {("partitions-offline", ""), ("partitions-under-min-isr", "")}
    assert bad(found, "warning") == {("partitions-under-replicated", "")}
    assert "1 of 5 have no leader: lost-0 (replicas 0, 1, 2)" in found["partitions-offline", ""]["found"]
    assert found["partitions-under-min-isr", ""]["found"].endswith(
        "2 of 5 reject writes with acks=all: orders-2, lost-0"
    )
    assert found["partitions-under-replicated", ""]["found"].endswith("orders-1 (without 2)")
    assert network.asked_for == ["orders", "lost"]


def test_checks_that_an_offline_coordinator_makes_partial_do_not_pass(network: FakeNetwork) -> None:
    lost = [topic((), leader=None, name=name) for name in ("__queue_state", "__transaction_state")]
    network.answer = replace(network.answer, topics=tuple(lost))
    partial = {name for (name, _), check in checks(exit_code=1).items() if "_state-0 is offline" in check["found"]}
    assert partial == {
        "transactions", "transactions-undecided", "queues-blocked", "queues-stalled", "queues-without-workers",
        "dead-letters",
    }  # fmt: skip


# With --config: the node's own machine.


@pytest.fixture
def config(tmp_path: Path) -> Path:
    (tmp_path / "data").mkdir()
    path = tmp_path / "node.toml"
    path.write_text(
        f'[cluster]\nid = "shop"\n[node]\nid = 0\n[quorum]\nvoters = ["0@b0.example:7071"]\n'
        f'[data]\ndir = "{tmp_path / "data"}"\n[listeners]\nhost = "b0.example"\n[security]\nopen = true\n'
    )
    return path


@pytest.fixture(autouse=True)
def plenty(monkeypatch: pytest.MonkeyPatch) -> None:
    """Of files and disk, and a quick Python, whatever this machine has."""
    monkeypatch.setattr(resource, "getrlimit", lambda kind: (65_536, 65_536))
    set_interpreter(monkeypatch, OPTIMISED)
    set_disk(monkeypatch, free=500, total=1_000)


def set_disk(monkeypatch: pytest.MonkeyPatch, *, free: float, total: float) -> None:
    usage = namedtuple("usage", "total used free")
    gib = 1024**3
    found = usage(int(total * gib), int((total - free) * gib), int(free * gib))
    monkeypatch.setattr(shutil, "disk_usage", lambda path: found)


def set_interpreter(monkeypatch: pytest.MonkeyPatch, kind: str) -> None:
    monkeypatch.setattr(node, "running_interpreter", lambda: Interpreter("CPython 3.13.2", kind))


@pytest.mark.parametrize(("kind", "status"), [(PLAIN, "warning"), (OPTIMISED, "ok"), (UNKNOWN, "ok")])
def test_a_slow_interpreter_is_named(monkeypatch: pytest.MonkeyPatch, kind: str, status: str) -> None:
    set_interpreter(monkeypatch, kind)

    found = node.interpreter()

    assert found.status == status
    assert "CPython 3.13.2" in found.found
    assert ("--enable-optimizations" in found.next_step) == (kind == PLAIN)


def test_a_node_s_machine_is_looked_at_and_its_own_listener_asked(network: FakeNetwork, config: Path) -> None:
    finished = CliRunner().invoke(
        app, ["doctor", "--config", str(config), "-o", "json"], env={"LOGCLUSTER_BOOTSTRAP": ""}
    )
    assert finished.exit_code == 0, finished.output
    found = {check["check"]: check for check in json.loads(finished.stdout)["checks"]}
    assert found["config-file"]["found"] == "node 0: controller, broker"
    assert found["data-directory"]["found"] == "exists, writable"
    assert found["disk-space"]["found"] == "500.0 GiB free of 1000.0 (50%)"
    assert found["open-files"]["found"] == "65536"
    assert found["bootstrap-address"]["found"] == "b0.example:7070"
    assert list((config.parent / "data").iterdir()) == [], "nothing is left behind"


def test_a_config_that_cannot_be_read_does_not_keep_the_other_checks(network: FakeNetwork, config: Path) -> None:
    config.write_text('[cluster]\nid = "shop"\nnonsense = 1\n')
    found = checks("--config", str(config), exit_code=1)
    assert bad(found) == {("config-file", str(config))}
    assert bad(found, "warning") == {("data-directory", ""), ("disk-space", "")}
    assert found["bootstrap-grpc", "b0.example:7070"]["status"] == "ok"


def test_a_missing_data_directory_is_a_warning_for_a_new_node(network: FakeNetwork, config: Path) -> None:
    data = config.parent / "data"
    data.rmdir()
    assert bad(checks("--config", str(config), exit_code=0), "warning") == {("data-directory", str(data))}


def test_a_data_directory_that_is_none_or_cannot_be_written_to_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "file"
    file.write_text("")
    assert node.data_directory(file).status is Status.FAILED

    def refuse(**_: object) -> None:
        raise PermissionError(13, "Permission denied")

    monkeypatch.setattr(node.tempfile, "TemporaryFile", refuse)
    found = node.data_directory(tmp_path)
    assert found.status is Status.FAILED
    assert "Permission denied" in found.found
    monkeypatch.setattr(node.os, "access", lambda path, mode: False)
    assert "not writable" in node.data_directory(tmp_path / "none" / "there").found


@pytest.mark.parametrize(
    ("free", "status"), [(0.1, Status.FAILED), (50, Status.WARNING), (99, Status.WARNING), (101, Status.OK)]
)
def test_disk_space(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, free: float, status: Status) -> None:
    set_disk(monkeypatch, free=free, total=1_000)
    assert node.disk_space(tmp_path).status is status


@pytest.mark.parametrize(
    ("soft", "status"),
    [(256, Status.FAILED), (1_024, Status.WARNING), (16_384, Status.OK), (resource.RLIM_INFINITY, Status.OK)],
)
def test_open_file_limit(monkeypatch: pytest.MonkeyPatch, soft: int, status: Status) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda kind: (soft, resource.RLIM_INFINITY))
    assert node.open_files().status is status


def test_a_disk_that_hangs_is_a_failed_check(
    network: FakeNetwork, config: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    class HungDisk:
        def __init__(self, **_: object) -> None: ...

        async def run(self, work: object) -> list[Check]:
            await asyncio.Event().wait()
            return []

    monkeypatch.setattr(commands, "ThreadedDisk", HungDisk)
    found = checks("--config", str(config), exit_code=1)
    assert bad(found) == {("data-directory", str(config.parent / "data"))}


def test_work_that_waits_for_somebody_is_a_warning(network: FakeNetwork) -> None:
    network.work.undecided = [
        prepared("young#1", 1_000),
        prepared("old#2", 7_200_000),
        prepared("left#3", 9, next_question_ms=None),
    ]
    network.work.queues = {
        "strict": queue_of("strict", 5, blocked_offset=17, workers=1),
        "left": queue_of("left", 3),
        "done": queue_of("done", 0),
    }
    network.work.letters = [
        DeadLetterListing(group="g", topic="dlq.g", undecided_count=4, settled_count=1, oldest_ms=None),
        DeadLetterListing(group="h", topic="dlq.h", undecided_count=0, settled_count=9, oldest_ms=None),
    ]
    found = checks(exit_code=0)
    assert bad(found, "warning") == {
        (name, "") for name in ("transactions-undecided", "queues-blocked", "queues-without-workers", "dead-letters")
    }
    assert "2 prepared transactions without a decision: old#2" in found["transactions-undecided", ""]["found"]
    assert found["queues-blocked", ""]["found"].endswith("jobs-0 of strict at 17")
    assert found["queues-without-workers", ""]["found"] == "unfinished records but no workers: left (3 records)"
    assert found["dead-letters", ""]["found"].endswith("undecided dead letters: g (4)")


def test_a_stalled_queue_is_a_warning(network: FakeNetwork) -> None:
    facts = queue_of("g", 5, workers=1)
    stalled = replace(facts.partitions[0], stall=QueueStall("g", "jobs", 0, "retry-limit", "", ""))
    network.work.queues = {"g": replace(facts, partitions=(stalled,))}
    found = checks(exit_code=0)
    assert bad(found, "warning") == {("queues-stalled", "")}
    assert found["queues-stalled", ""]["found"] == "no progress: jobs-0 of g (retry-limit)"


def test_work_that_cannot_be_counted_in_time_is_said(network: FakeNetwork) -> None:
    network.work.error = BrokerNotAvailable("nobody there")
    found = checks(exit_code=0)
    assert found["dead-letters", ""]["next"] == "run `logcluster doctor --timeout 30`"


@pytest.mark.parametrize(("is_super", "rights_apply"), [(False, True), (True, True), (False, False)])
def test_checks_say_when_they_cover_only_what_the_caller_may_see(
    network: FakeNetwork, is_super: bool, rights_apply: bool
) -> None:
    network.work.caller.is_super, network.work.caller.rights_apply = is_super, rights_apply
    found = checks(exit_code=0)
    for name in ("partitions-offline", "transactions", "transactions-undecided", "queues-blocked", "dead-letters"):
        assert ("only what you may describe" in found[name, ""]["found"]) == (rights_apply and not is_super)


def test_hidden_dead_letters_are_not_taken_for_a_timeout(network: FakeNetwork) -> None:
    async def refuse(**_options) -> None:
        raise TopicAuthorizationFailed("alice may not describe dlq.g")

    network.work.dead_letters.groups = refuse
    assert checks(exit_code=0)["dead-letters", ""]["next"].startswith("run the check as a super user")


@pytest.mark.parametrize("refusal", [AuthenticationFailed("no"), ClusterAuthorizationFailed("no")])
def test_a_refusal_is_not_reported_as_silence(network: FakeNetwork, refusal: LogClusterError) -> None:
    network.refusal = refusal
    assert checks(exit_code=1)["cluster-id", ""]["found"] == "not checked: access was denied"


def test_checks_that_could_not_run_share_one_row(network):
    network.dead_calls.update(network.addresses)
    said = run().stdout
    assert said.count("not checked") == 1 and "10 checks" in said


def test_a_response_that_is_not_grpc_is_described_plainly():
    error = BrokerNotAvailable("Failed parsing HTTP/2 (Expected SETTINGS frame as the first frame, got frame type 80)")
    assert reason_of(error, 1_000) == "the response is not gRPC; this may be an HTTP port (BrokerNotAvailable)"


def test_faults_that_only_the_metrics_show_are_reported_as_by_top(network: FakeNetwork) -> None:
    network.answer = replace(network.answer, brokers=tuple(broker(number, http_port=7072) for number in IDS))
    network.pages[0] = "logcluster_log_replicas_failed 2"
    network.pages[1] = "logcluster_log_directory_free_bytes 5e9\nlogcluster_log_directory_disk_bytes 1e11"

    found = checks(exit_code=1)

    assert (bad(found), bad(found, "warning")) == ({("broker-logs", "broker 0")}, {("broker-disk", "broker 1")})


def test_a_replica_that_refuses_its_leader_is_a_failure(network: FakeNetwork) -> None:
    network.answer = replace(network.answer, brokers=tuple(broker(number, http_port=7072) for number in IDS))
    network.pages[0] = "logcluster_log_replicas_refusing 1"

    assert bad(checks(exit_code=1)) == {("broker-logs", "broker 0")}


def test_every_one_of_many_queues_is_checked(network: FakeNetwork) -> None:
    network.work.queues = {f"g{number}": queue_of(f"g{number}", int(number == 149)) for number in range(150)}

    assert "g149" in checks("--timeout", "30s")["queues-without-workers", ""]["found"]


def test_a_user_who_may_not_describe_the_cluster_learns_of_damage_in_its_topics(
    network: FakeNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    remote = SimpleNamespace(problems=[])
    replicas = [SimpleNamespace(topic="orders", topic_id=b"x", partition=0, is_leader=True, remote=remote)]

    async def deny(endpoint: Endpoint, carrier: str) -> None:
        raise ClusterAuthorizationFailed

    async def describe_replicas(topics: list[str], *, broker_id: int) -> list[SimpleNamespace]:
        if not replicas:
            raise BrokerNotAvailable("nobody there")
        return replicas

    monkeypatch.setattr(network, "status", deny)
    network.work.admin.describe_replicas = describe_replicas
    assert ("tiering", "") not in checks(exit_code=0)
    network.answer = replace(network.answer, topics=(replace(topic(IDS), is_tiered=True),))
    assert "covers only what you may describe" in checks(exit_code=0)["tiering", ""]["found"]
    remote.problems.append(SimpleNamespace(kind="damaged", message="offsets 3 to 5", hint="restore the object"))
    assert bad(checks(exit_code=1)) == {("tiering-damaged", "orders-0")}
    replicas.clear()
    assert checks(exit_code=0)["tiering", ""]["found"] == "not checked: broker 0: nobody there"


def test_postponed_expiry_warns_and_the_clock_of_a_dedicated_controller_fails(network: FakeNetwork) -> None:
    network.statuses["b0.example"] = GetNodeStatusResponse(notices=[NodeWarning(check="expiry", hint="wait")])
    assert bad(checks(exit_code=0), "warning") == {("expiry", "broker 0")}
    network.quorums = [quorum_of(*map(voter, (0, 1, 9)))]
    network.nodes["b9.example"] = (9, "shop")
    for host in ("b1.example", "b9.example"):
        network.statuses[host] = GetNodeStatusResponse(warnings=[NodeWarning(check="clock", hint="use NTP")])
    assert bad(checks(exit_code=1)) == {("clock", "broker 1"), ("clock", "node 9")}
