"""Who did what stands in the log, once, where it was decided, and never with a secret."""

from __future__ import annotations

import asyncio
import logging
from types import SimpleNamespace
from typing import Any

import pytest
from support.broker.admin_node import MADE, REFUSED, Node

from logcluster.broker.controller.quorum_changes import ChangeVoter, VoterChange
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.admin.forwarding import CALLER_KEY
from logcluster.broker.requests.audit import Refusals, audited, caller_from_text, caller_to_text
from logcluster.broker.requests.groups import GroupRequests
from logcluster.broker.requests.queues import QueueRequests
from logcluster.broker.requests.transactions import TransactionRequests
from logcluster.core.controller.requests import (
    AlterGroupConfig,
    AlterTopicConfig,
    CreatePartitions,
    CreateTopics,
    DeleteTopics,
    DrainBroker,
    DrainBrokerResult,
    ElectLeaders,
    NewTopic,
    UnregisterBroker,
)
from logcluster.core.controller.rights_requests import (
    AlterQuotas,
    AlterUser,
    BlockCertificates,
    CreateAcls,
    CreateUser,
    CreateUserResult,
    DeleteAcls,
    DeletedAcls,
    DeleteUser,
    QuotaChange,
)
from logcluster.core.coordinators.groups.requests import CommitOffsets, CommitResult, DeleteOffsets
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.model.acl_filters import AclFilter
from logcluster.model.caller import Caller
from logcluster.model.errors import (
    ClusterAuthorizationFailed,
    Disconnected,
    InvalidRequest,
    TopicAuthorizationFailed,
    UserExists,
)
from logcluster.model.rights import (
    Acl,
    AclOperation,
    PatternType,
    Permission,
    QuotaKey,
    ResourceType,
    ScramVerifier,
    User,
)
from logcluster.protocols.grpc.queue_service import QueueServicer
from logcluster.protocols.grpc.transaction_service import TransactionServicer
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.wire.gen.logcluster.v1 import queues_pb2, transactions_pb2

ALICE = Caller("alice", "kafka", "10.0.0.7", "shop")
WHO = {"principal": "alice", "listener": "kafka", "address": "10.0.0.7", "client_id": "shop"}
VERIFIER = ScramVerifier(
    mechanism="SCRAM-SHA-256", salt=b"salt", iterations=4096, stored_key=b"stored", server_key=b"server"
)
READ = Acl("User:bob", "*", Permission.ALLOW, AclOperation.READ, ResourceType.TOPIC, PatternType.PREFIXED, "orders.")
RULE = "User:bob ALLOW READ TOPIC orders.* from *"


@pytest.fixture
def told(caplog: pytest.LogCaptureFixture) -> Any:
    """What the audit says: the events' names and fields."""
    caplog.set_level(logging.INFO, logger="logcluster.audit")
    return lambda: [
        (record.msg.name, record.msg.fields)  # type: ignore[attr-defined]
        for record in caplog.records
        if record.name == "logcluster.audit"
    ]


CHANGES: list[tuple[Any, Any, list[tuple[str, list[str], dict[str, Any], str]]]] = [
    (
        CreateTopics(topics=(NewTopic(name="orders"), NewTopic(name="__timers"))),
        (MADE, REFUSED),
        [("create_topic", ["orders"], {}, "done"), ("create_topic", ["__timers"], {}, "refused")],
    ),
    (DeleteTopics(names=("__timers",)), (REFUSED,), [("delete_topic", ["__timers"], {}, "refused")]),
    (
        CreatePartitions(topic="orders", partitions=2),
        MADE,
        [("create_partitions", ["orders"], {"partitions": 2}, "done")],
    ),
    (
        AlterTopicConfig(topic="orders", set_values={"a": "1"}, unset_keys=("b",)),
        None,
        [("alter_topic_config", ["orders"], {"a": "1", "b": None}, "done")],
    ),
    (
        AlterGroupConfig(group="jobs", set_values={"a": "1"}),
        None,
        [("alter_group_config", ["jobs"], {"a": "1"}, "done")],
    ),
    (
        ElectLeaders(partitions=(("orders", 1),), unclean=True),
        (),
        [("elect_leaders", ["orders-1"], {"unclean": True}, "done")],
    ),
    (
        DrainBroker(broker_id=3, drain=True),
        DrainBrokerResult(leaders_remaining=0),
        [("drain_broker", ["3"], {"drain": True}, "done")],
    ),
    (UnregisterBroker(broker_id=3), None, [("unregister_broker", ["3"], {}, "done")]),
    (
        CreateUser(name="bob", verifiers=(VERIFIER,), roles=("r",)),
        CreateUserResult(is_super=False),
        [("create_user", ["bob"], {"password": True, "superuser": False, "roles": ["r"]}, "done")],
    ),
    (AlterUser(name="bob", verifiers=(VERIFIER,)), None, [("alter_user", ["bob"], {"password": True}, "done")]),
    (
        AlterUser(name="bob", is_super=False, add_roles=("r",)),
        None,
        [("alter_user", ["bob"], {"superuser": False, "add_roles": ["r"]}, "done")],
    ),
    (DeleteUser(name="bob"), None, [("delete_user", ["bob"], {"open_cluster": False}, "done")]),
    (
        CreateAcls(acls=(READ, READ._replace(host="there"))),
        (None, InvalidRequest("no address")),
        [
            ("create_acl", [RULE], {}, "done"),
            ("create_acl", ["User:bob ALLOW READ TOPIC orders.* from there"], {}, "refused"),
        ],
    ),
    (DeleteAcls(filters=(AclFilter(),)), (DeletedAcls((READ,)),), [("delete_acl", [RULE], {}, "done")]),
    (
        AlterQuotas(changes=(QuotaChange(QuotaKey(user="bob", client_id=""), "producer_byte_rate", 5.0),)),
        None,
        [("alter_quota", ["user=bob client_id=<default> producer_byte_rate=5.0"], {}, "done")],
    ),
    (BlockCertificates(certificates={"a": 0}), None, [("block_certificate", ["a"], {}, "done")]),
    (BlockCertificates(certificates={"a": 0}, unblock=True), None, [("unblock_certificate", ["a"], {}, "done")]),
    (ChangeVoter(change=VoterChange.REMOVE, node_id=2), True, [("change_voter", ["2"], {"change": "remove"}, "done")]),
    (ChangeVoter(change=VoterChange.REMOVE, node_id=2), False, []),
    (CreatePartitions(topic="orders", partitions=2, validate_only=True), MADE, []),
]


class VoterNode(Node):
    """A node that changes voters, too."""

    def __init__(self, result: Any) -> None:
        super().__init__(is_active=True, result=result)
        played: Any = self
        self.requests._quorum = played

    async def change(self, *_arguments: Any) -> Any:
        return self.result


@pytest.mark.parametrize(("request_", "result", "lines"), CHANGES)
async def test_each_change_is_told_with_who_asked_for_it(told: Any, request_: Any, result: Any, lines: Any) -> None:
    await VoterNode(result).requests.change(ALICE, request_)
    found = [(fields["action"], fields["targets"], fields["change"], fields["outcome"]) for _event, fields in told()]
    assert found == lines
    for event, fields in told():
        assert event == "change_decided"
        assert fields.items() >= WHO.items()
        assert (fields["error"] is None) == (fields["outcome"] == "done")
    assert not any(secret in str(told()) for secret in ("stored", "server", "salt"))


@pytest.mark.parametrize(
    ("error", "outcome"), [(UserExists("there is one"), "refused"), (Disconnected("who knows"), "unknown")]
)
async def test_a_change_that_was_not_made_is_told_as_such(told: Any, error: Any, outcome: str) -> None:
    with pytest.raises(type(error)):
        await Node(is_active=True, result=error).requests.change(ALICE, CreateUser(name="bob"))
    ((_, fields),) = told()
    assert (fields["outcome"], fields["error"], fields["targets"]) == (outcome, str(error), ["bob"])


async def test_what_is_passed_on_is_told_there_with_the_caller_from_here(told: Any) -> None:
    asking = Node(is_active=False, result=None)
    await asking.requests.change(ALICE, DeleteUser(name="bob"))
    assert told() == []
    ((request, options),) = asking.peer.asked
    origin = caller_from_text(dict(options["metadata"])[CALLER_KEY])
    assert origin == ALICE
    node = ALICE._replace(principal="__node", is_node=True)
    await Node(is_active=True, result=None).requests.change(node, request, is_forwarded=True, origin=origin)
    assert [fields["principal"] for _, fields in told()] == ["alice"]


async def test_only_nodes_ask_for_others(told: Any) -> None:
    await Node(is_active=True, result=None).requests.change(ALICE, DeleteUser(name="x"), origin=Caller("b", "", "", ""))
    assert [fields["principal"] for _, fields in told()] == ["alice"]


@pytest.mark.parametrize("text", ["", "{}", "[1, 2, 3, 4]", '["a"]', "[[[["])
def test_a_caller_that_is_not_understood_is_none(text: str) -> None:
    assert caller_from_text(text) is None


def test_a_caller_fits_the_metadata_of_a_call() -> None:
    text = caller_to_text(ALICE._replace(principal="ä\n" * 10_000))
    assert text.isascii() and text.isprintable() and len(text) < 8_000


async def test_whatever_ends_a_change_it_is_told(told: Any) -> None:
    with audited(ALICE, "delete_group", "jobs"):
        pass
    with pytest.raises(asyncio.CancelledError), audited(ALICE, "delete_group", "jobs"):
        raise asyncio.CancelledError
    assert [fields["outcome"] for _, fields in told()] == ["done", "unknown"]


class Clock:
    ms = 0

    def monotonic_ms(self) -> int:
        return self.ms


def test_who_is_refused_is_told_once_in_a_while(told: Any) -> None:
    clock: Any = Clock()
    rights = RightsImage(users={"root": User(name="root", is_super=True)})
    access = Access(rights=lambda: rights, on_refused=Refusals(clock).note)

    def ask(caller: Caller, operation: Operation, name: str) -> None:
        with pytest.raises((TopicAuthorizationFailed, ClusterAuthorizationFailed)):
            access.check(caller, operation, name)

    for _ in range(5):
        ask(ALICE, Operation.DELETE_TOPIC, "orders")
    ask(ALICE, Operation.DESCRIBE_TOPIC, "orders")
    ask(ALICE._replace(principal="bob"), Operation.ALTER_CLUSTER, "")
    clock.ms = 60_000
    ask(ALICE, Operation.DELETE_TOPIC, "orders")
    assert [(fields["principal"], fields["operation"], fields["target"], fields["untold"]) for _, fields in told()] == [
        ("alice", "delete_topic", "orders", 0),
        ("bob", "alter_cluster", "", 4),
        ("alice", "delete_topic", "orders", 0),
    ]


def test_many_who_are_refused_cannot_flood_the_log(told: Any) -> None:
    clock: Any = Clock()
    refusals = Refusals(clock)
    for number in range(1_000):
        refusals.note(ALICE._replace(address=str(number)), "read_topic", "orders")
    assert len(told()) == 100


class Obliging:
    """A host that does whatever it is asked."""

    def __init__(self, answer: Any) -> None:
        self._answer = answer

    def __getattr__(self, name: str) -> Any:
        async def do(*_arguments: Any, **_options: Any) -> Any:
            return self._answer

        return do


COMMIT: Any = {"group": "jobs", "member_id": None, "member_epoch": -1, "items": ()}


async def test_changes_of_groups_are_told_and_ordinary_commits_are_not(told: Any) -> None:
    host: Any = Obliging(CommitResult(errors=()))
    groups = GroupRequests(host, access=Access())
    await groups.commit(ALICE, CommitOffsets(**COMMIT), timeout_ms=1)
    assert told() == []
    await groups.commit(ALICE, CommitOffsets(**COMMIT, reason="reset"), timeout_ms=1)
    await groups.delete_offsets(ALICE, DeleteOffsets(group="jobs", partitions=()), timeout_ms=1)
    await groups.delete(ALICE, "jobs", timeout_ms=1)
    assert [(fields["action"], fields["targets"]) for _, fields in told()] == [
        (action, ["jobs"]) for action in ("set_offsets", "delete_offsets", "delete_group")
    ]


async def test_what_operators_do_with_queues_and_transactions_is_told(told: Any) -> None:
    host: Any = Obliging([])
    context: Any = SimpleNamespace(caller=ALICE, time_remaining=lambda: 5.0)
    requests = QueueRequests(host, kept=host, locate_states=host, unpacker=host, access=Access(), quotas=host)
    requests._inspector = host
    queues = QueueServicer(requests, turns=LoopBudget())
    decision = queues_pb2.DecideRecordsRequest(
        group="jobs", topic="orders", partition=1, offsets=[7, 5], decision=queues_pb2.QUEUE_DECISION_DROP
    )
    await queues.DecideRecords(decision, context)
    transactions = TransactionServicer(TransactionRequests(host, image=host, access=Access()), host, coordinator_id=1)
    await transactions.AbortTransaction(transactions_pb2.AbortTransactionRequest(transactional_id="t"), context)
    await requests.purge(ALICE, "jobs", decision, timeout_ms=1)
    (_, decided), (_, aborted), (_, purged) = told()
    assert (purged["action"], purged["targets"], purged["change"]) == (
        "purge_queue",
        ["jobs"],
        {"partition": "orders-1"},
    )
    assert (decided["action"], decided["targets"]) == ("decide_records", ["jobs"])
    assert decided["change"] == {"partition": "orders-1", "offsets": [5, 7], "decision": "drop"}
    assert (aborted["action"], aborted["targets"]) == ("abort_transaction", ["t"])
