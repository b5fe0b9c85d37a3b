"""Every call of every service, made by every kind of caller at a whole broker of a cluster with users.

Who lacks one of the rights that a call takes does not get in; who has them, and no other, does. A new call fails here
until it says what it takes (`node/services/operations.py`), and asks for that.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any, NamedTuple

import pytest
from judged_broker import CODES, JudgedBroker as Broker, user

from logcluster.broker.requests.access import NEEDS, Operation
from logcluster.core.metadata.records import AclRecord, MetadataRecord, UserRecord
from logcluster.model.caller import ANONYMOUS, Caller
from logcluster.model.errors import (
    ClusterAuthorizationFailed,
)
from logcluster.model.rights import CLUSTER_NAME, Acl, AclOperation, PatternType, Permission, ResourceType, User
from logcluster.node.services.operations import OPERATIONS, guard
from logcluster.record.builder import build_batch
from logcluster.wire.gen.logcluster.v1 import admin_pb2, queues_pb2, transactions_pb2 as transactions
from logcluster_sim.world import World, WorldOptions

TOPIC, GROUP, ID = "orders", "billing", "payments"
GONE = "gone"
"""Called like things that there are not: who may delete or change them shall do no harm here."""
TOKEN, GONE_TOKEN = (f"{name}#01234567-89ab-cdef-0123-456789abcdef" for name in (ID, GONE))
NAMES = {ResourceType.TOPIC: TOPIC, ResourceType.GROUP: GROUP, ResourceType.TRANSACTIONAL_ID: ID}
OF_CLIENTS = [
    path
    for path, operation in OPERATIONS.items()
    if operation is not Operation.ACT_AS_NODE and not path.endswith(("Stream", "/Subscribe"))
]
"""Those streams have their own handlers; test_grpc_data_streams.py and test_subscribe.py test their rights."""
OF_NODES = [path for path, operation in OPERATIONS.items() if operation is Operation.ACT_AS_NODE]
BATCH = build_batch([(1, b"key", b"value", ())])
READ_TOPIC = AclOperation.READ, ResourceType.TOPIC

KEPT_SESSION = "kept"
IN_ORDERS = {"topic": TOPIC, "partition": 0}
IN_GROUP = {"group": GROUP}
ENTRY, GONE_ENTRY = ({"virtual_host": "/", "name": name} for name in (TOPIC, GONE))
BINDING = {"virtual_host": "/", "source": TOPIC, "destination": TOPIC}
REQUESTS: dict[str, dict[str, Any]] = {
    "Produce": {"partitions": [{**IN_ORDERS, "batch": BATCH}]},
    "Fetch": {"partitions": [IN_ORDERS]},
    "ListOffsets": {"partitions": [{**IN_ORDERS, "timestamp_ms": 1}]},
    "GetEpochEndOffsets": {"partitions": [IN_ORDERS]},
    "AppendBatches": IN_ORDERS,
    "GetMetadata": {"all_topics": True},
    "CreateTopics": {"topics": [{"name": GONE, "partitions": 1}], "validate_only": True},
    "DeleteTopics": {"names": [GONE]},
    "CreatePartitions": {"topic": GONE, "partitions": 2},
    "AlterTopicConfig": {"topic": GONE, "set": {"retention.ms": "1"}},
    "DescribeTopicConfig": {"topic": TOPIC},
    "AlterGroupConfig": {**IN_GROUP, "set": {"queue.paused": "false"}},
    "DescribeGroupConfig": IN_GROUP,
    "DeleteRecords": {"partitions": [{**IN_ORDERS, "before_offset": 0}]},
    "DrainBroker": {"broker_id": 99},
    "UnregisterBroker": {"broker_id": 99},
    "UpgradeCluster": {"validate_only": True},
    "ChangeVoter": {"change": admin_pb2.VOTER_CHANGE_REMOVE, "node_id": 99},
    "CreateUser": {"name": ""},
    "AlterUser": {"name": GONE},
    "DeleteUser": {"name": GONE},
    "CreateAccessKey": {"user": GONE, "request_token": bytes(16)},
    "DeleteAccessKey": {"user": GONE},
    "DeleteAcls": {"filters": [{"principal": "User:nobody"}]},
    "AlterQuotas": {"validate_only": True},
    "FindCoordinators": {"groups": [GROUP]},
    "Heartbeat": {**IN_GROUP, "member_id": "m", "subscription": {"topics": [TOPIC]}},
    "WatchMembership": {**IN_GROUP, "member_id": "m"},
    "CommitOffsets": {**IN_GROUP, "offsets": [IN_ORDERS]},
    "FetchOffsets": {**IN_GROUP, "topics": [{"topic": TOPIC, "partitions": [0]}]},
    "DeleteOffsets": {**IN_GROUP, "topics": [{"topic": TOPIC, "partitions": [0]}]},
    "DescribeGroups": {"groups": [GROUP]},
    "DeleteGroups": {"groups": [GONE]},
    "ListGroupEvents": IN_GROUP,
    "FindTransactionCoordinators": {"transactional_ids": [ID]},
    "InitTransactions": {"transactional_id": ID, "timeout_ms": 60_000, "instance_id": "i"},
    "EndTransaction": {"transaction": {"transactional_id": ID}, "outcome": transactions.TRANSACTION_OUTCOME_ABORT},
    "DescribeTransactions": {"transactional_ids": [ID]},
    "AbortTransaction": {"transactional_id": GONE},
    "PrepareTransaction": {"token": TOKEN, "records": {"batches": [{**IN_ORDERS, "batch": BATCH}]}},
    "DescribePreparedTransaction": {"token": TOKEN},
    "EndPreparedTransaction": {"token": GONE_TOKEN, "outcome": transactions.TRANSACTION_OUTCOME_ABORT},
    "WatchPreparedTransactions": {"name": ID},
    "OpenQueueSession": {**IN_GROUP, "session_id": "s", "topics": [TOPIC], "order": queues_pb2.QUEUE_ORDER_NONE},
    "AcquireRecords": {**IN_GROUP, "session_id": KEPT_SESSION},
    "SettleRecords": {**IN_GROUP, "session_id": "s", "partitions": [IN_ORDERS]},
    "DescribeQueue": {**IN_GROUP, "topics": [TOPIC]},
    "PeekQueue": {**IN_GROUP, **IN_ORDERS},
    "DecideRecords": {**IN_GROUP, **IN_ORDERS, "offsets": [0], "decision": queues_pb2.QUEUE_DECISION_RETRY},
    "PurgeQueue": {**IN_GROUP, **IN_ORDERS},
    "DeleteQueue": {"group": GONE},
    "ResetQueue": {**IN_GROUP, **IN_ORDERS},
    **{name: {**IN_GROUP, "topic": TOPIC} for name in ("ReceiveLeases", "DeleteLeases", "ChangeLeases")},
    "AppendOnce": IN_ORDERS,
    **{name: {"topic": TOPIC} for name in ("OpenProducer", "Send", "SendBatches")},
    **{name: {**IN_GROUP, "topic": TOPIC} for name in ("Receive", "Settle")},
    # The record is refused after all permissions are checked. This node has no credentials for calls to itself.
    "Transact": {"transactional_id_prefix": ID, "outputs": [{"topic": TOPIC, "records": [{"deliver_at_ms": 1}]}]},
    "CreateTopic": {"name": TOPIC},
    "DescribeTopic": {"name": TOPIC},
    "DescribeLag": {"group": GROUP},
    "CreateRecurringSchedule": {"name": "nightly", "cron": "@daily", "topic": TOPIC},
    "DescribeRecurringSchedule": {"name": "nightly"},
    "DeleteRecurringSchedule": {"name": "nightly"},
    "CountQueues": {"queues": [ENTRY]},
    "DeclareExchange": {"exchange": {**ENTRY, "type": "direct"}},
    "DeleteExchange": GONE_ENTRY,
    "DeclareNamedQueue": {"queue": {**ENTRY, "is_durable": True}},
    "DeleteNamedQueue": {"queue": GONE_ENTRY},
    "PurgeNamedQueue": {"queue": ENTRY},
    "PublishMessage": {"virtual_host": ENTRY["virtual_host"], "message": {"routing_key": ENTRY["name"]}},
    "GetMessages": {"queue": ENTRY, "count": 1},
    "Bind": {"binding": BINDING},
    "Unbind": {"binding": BINDING},
    "FindScheduleCoordinators": {"partitions": [IN_ORDERS]},
    **{name: {"partition": IN_ORDERS} for name in ("ScheduleRecords", "CancelSchedules", "ListSchedules")},
}
"""What is asked, where an empty message asks for nothing."""
MORE: dict[str, list[tuple[AclOperation, ResourceType]]] = {
    "FetchOffsets": [(AclOperation.DESCRIBE, ResourceType.TOPIC)],
    "DescribeQueue": [(AclOperation.DESCRIBE, ResourceType.TOPIC)],
    "PrepareTransaction": [(AclOperation.WRITE, ResourceType.TOPIC)],
    "AppendBatches": [(AclOperation.WRITE, ResourceType.TOPIC)],
    "DescribeRecurringSchedule": [(AclOperation.DESCRIBE, ResourceType.TOPIC)],
    "DeleteRecurringSchedule": [(AclOperation.WRITE, ResourceType.TOPIC)],
    "Heartbeat": [READ_TOPIC],
    "CommitOffsets": [READ_TOPIC],
    "DeleteOffsets": [READ_TOPIC],
    "OpenQueueSession": [READ_TOPIC],
    "AcquireRecords": [READ_TOPIC],
    "SettleRecords": [READ_TOPIC],
    "PeekQueue": [READ_TOPIC],
    "DecideRecords": [READ_TOPIC],
    "PurgeQueue": [READ_TOPIC],
    "ResetQueue": [READ_TOPIC],
    "ReceiveLeases": [READ_TOPIC],
    "DeleteLeases": [READ_TOPIC],
    "ChangeLeases": [READ_TOPIC],
    **{name: [(AclOperation.WRITE, ResourceType.TOPIC)] for name in ("OpenProducer", "Send", "SendBatches")},
    **{name: [READ_TOPIC, (AclOperation.READ, ResourceType.GROUP)] for name in ("Receive", "Settle")},
    "Transact": [(AclOperation.WRITE, ResourceType.TRANSACTIONAL_ID), (AclOperation.WRITE, ResourceType.TOPIC)],
    "CreateTopic": [(AclOperation.CREATE, ResourceType.TOPIC)],
    "DescribeTopic": [(AclOperation.DESCRIBE, ResourceType.TOPIC)],
    "DescribeLag": [(AclOperation.DESCRIBE, ResourceType.GROUP)],
    "CountQueues": [(AclOperation.DESCRIBE, ResourceType.TOPIC)],
    "DeclareExchange": [(AclOperation.DESCRIBE, ResourceType.TOPIC)],  # it exists
    "DeclareNamedQueue": [(AclOperation.DESCRIBE, ResourceType.TOPIC)],
    "DeleteExchange": [(AclOperation.DELETE, ResourceType.TOPIC)],
    "DeleteNamedQueue": [(AclOperation.DELETE, ResourceType.TOPIC)],
    "PurgeNamedQueue": [READ_TOPIC, (AclOperation.READ, ResourceType.GROUP)],
    "PublishMessage": [(AclOperation.WRITE, ResourceType.TOPIC)],
    "GetMessages": [READ_TOPIC, (AclOperation.READ, ResourceType.GROUP)],
    "Bind": [READ_TOPIC, (AclOperation.WRITE, ResourceType.TOPIC)],
    "Unbind": [READ_TOPIC, (AclOperation.WRITE, ResourceType.TOPIC)],
}
"""Rights that a call takes beside the one in the table."""
SEEN_BY = {
    "GetMetadata": (AclOperation.DESCRIBE, ResourceType.TOPIC),
    "DescribeReplicas": (AclOperation.DESCRIBE, ResourceType.TOPIC),
    "ListRecurringSchedules": (AclOperation.DESCRIBE, ResourceType.TOPIC),
    "ListDefinitions": (AclOperation.DESCRIBE, ResourceType.TOPIC),
    "ListGroups": (AclOperation.DESCRIBE, ResourceType.GROUP),
    "ListTransactions": (AclOperation.DESCRIBE, ResourceType.TRANSACTIONAL_ID),
    "ListPreparedTransactions": (AclOperation.DESCRIBE, ResourceType.TRANSACTIONAL_ID),
    "ListQueues": (AclOperation.DESCRIBE, ResourceType.GROUP),
}
"""Lists, which everybody may ask for who is somebody, and the right by which something stands there."""


class Case(NamedTuple):
    """A call, and all that it takes."""

    path: str
    rights: tuple[Acl, ...]

    @property
    def method(self) -> str:
        return self.path.rpartition("/")[2]

    def allowing(self, user: str, *, without: Acl | None = None) -> Iterator[Acl]:
        return (acl._replace(principal=f"User:{user}") for acl in self.rights if acl is not without)


def resource_of(path: str, kind: ResourceType) -> str:
    """The name of the resource on which a call needs a right."""
    if kind is ResourceType.CLUSTER:
        return CLUSTER_NAME
    is_gone = f"'{GONE}" in str(REQUESTS.get(path.rpartition("/")[2], {}))
    if ".RoutingService/" in path:
        return f"amqp.{GONE if is_gone else TOPIC}"
    return GONE if is_gone else NAMES[kind]


def case_of(path: str) -> Case:
    method = path.rpartition("/")[2]
    needs = list(NEEDS.get(OPERATIONS[path], ()))[-1:] + MORE.get(method, [])
    pattern = PatternType.PREFIXED if method == "Transact" else PatternType.LITERAL  # its ID has a random suffix
    rights = [
        Acl("", "*", Permission.ALLOW, operation, kind, pattern, resource_of(path, kind)) for operation, kind in needs
    ]
    return Case(path, tuple(rights))


CASES = [case_of(path) for path in OF_CLIENTS]


ROOT, STRANGER, NODE = user("root"), user("stranger"), user("__node", is_node=True)
POSERS = [user("__node"), user("CN=broker-0"), user("root2")]


def rules() -> Iterator[MetadataRecord]:
    """A user for each call who may do just that, others who lack one of its rights, and one who is denied it."""
    yield UserRecord(user=User(name="root", is_super=True))
    for case in CASES:
        acls = list(case.allowing(f"with-{case.method}"))
        acls += [acl._replace(principal=f"User:denied-{case.method}", operation=AclOperation.ALL) for acl in acls]
        if case.rights:
            denied = acls[len(case.rights)]
            acls.append(denied._replace(permission=Permission.DENY, operation=case.rights[0].operation))
        for index, right in enumerate(case.rights):
            acls += case.allowing(f"lacks-{index}-{case.method}", without=right)
        if case.method in SEEN_BY:
            operation, kind = SEEN_BY[case.method]
            seer = f"User:sees-{case.method}"
            acls.append(
                Acl(seer, "*", Permission.ALLOW, operation, kind, PatternType.LITERAL, resource_of(case.path, kind))
            )
            if case.method == "ListQueues":
                acls.append(
                    Acl(seer, "*", Permission.ALLOW, AclOperation.READ, ResourceType.TOPIC, PatternType.LITERAL, TOPIC)
                )
        yield from (AclRecord(acl=acl) for acl in acls)


async def prepare(broker: Broker) -> None:
    """Have something of every kind there."""
    methods = ("Produce", "Heartbeat", "CommitOffsets", "PrepareTransaction", "InitTransactions")
    for method in (*methods, "DeclareExchange", "DeclareNamedQueue"):
        path = next(path for path in OF_CLIENTS if path.endswith(f"/{method}"))
        for _ in range(20):  # coordinators are found, and made, by the first who ask
            codes, _ = await broker.call(path, ROOT, **REQUESTS[method])
            if not codes:
                break
            await broker.call("/logcluster.v1.GroupService/FindCoordinators", ROOT, groups=[GROUP])
            await broker.call(
                "/logcluster.v1.TransactionService/FindTransactionCoordinators", ROOT, transactional_ids=[ID]
            )
            await asyncio.sleep(1)
        assert not codes, (method, codes)


def test_who_has_no_right_does_not_get_in_and_who_has_just_the_right_one_does() -> None:
    world = World(1, WorldOptions(brokers=1))
    faults: list[str] = []

    def expect(is_true: bool, what: str) -> None:
        if not is_true:
            faults.append(what)

    async def main() -> None:
        await world.start()
        node = world.nodes[0].node
        assert node is not None
        async with world.connect(world.driver) as client:
            await client.admin.create_topic(TOPIC, partitions=1)
        broker = Broker(node)
        await prepare(broker)
        async with world.connect(world.driver) as client:
            await client.admin.schedules.create("nightly", cron="@daily", topic=TOPIC)
        worker = await broker.keep_session(ROOT, **REQUESTS["OpenQueueSession"] | {"session_id": KEPT_SESSION})
        broker.publish(rules())
        for case in CASES:
            fields = REQUESTS.get(case.method, {})

            async def is_in(caller: Caller, case: Case = case, fields: dict[str, Any] = fields) -> bool:
                codes, _ = await broker.call(case.path, caller, **fields)
                return not codes & CODES

            operation = OPERATIONS[case.path]
            # This node has no credentials for the calls that DescribeLag makes; see messaging/test_topics_and_lag.py.
            for caller in () if case.method == "DescribeLag" else (ROOT, NODE, user(f"with-{case.method}")):
                expect(await is_in(caller), f"{case.method}: {caller.principal} may, and is refused")
            if operation is Operation.AUTHENTICATE:
                continue
            expect(not await is_in(user(ANONYMOUS)), f"{case.method}: somebody unknown gets in")
            if case.method in ("FindRecurringCoordinator", "FindMqttShards") or "Retained" in case.method:
                continue  # test_mqtt_administration.py has the ACLs of retained messages
            if operation is Operation.CONNECT and not case.rights:
                await look(broker, case, fields, expect)
                continue
            strangers = [STRANGER, *POSERS, user(f"denied-{case.method}")]
            strangers += [user(f"lacks-{index}-{case.method}") for index in range(len(case.rights))]
            for caller in strangers:
                expect(not await is_in(caller), f"{case.method}: {caller.principal} may not, and gets in")
        await worker.aclose()

    world.run(main)
    assert not faults, "\n".join(faults)


async def look(broker: Broker, case: Case, fields: dict[str, Any], expect: Any) -> None:
    """Ask for a list: there is nothing in it but what the caller may see."""
    name = NAMES[SEEN_BY[case.method][1]].encode()
    answers = [await broker.call(case.path, who, **fields) for who in (ROOT, STRANGER, user(f"sees-{case.method}"))]
    codes = answers[1][0]
    everything, nothing, something = (answer.SerializeToString() for _, answer in answers)
    expect(not codes & CODES, f"{case.method}: who says who it is gets no list")
    expect(not any(known.encode() in nothing for known in NAMES.values()), f"{case.method}: shows what is not for all")
    expect(name in something or name not in everything, f"{case.method}: hides what may be seen")
    expect(name in everything or case.method == "ListQueues", f"{case.method}: this test made nothing that it lists")


@pytest.mark.parametrize("path", OF_NODES)
def test_only_nodes_act_as_nodes(path: str) -> None:
    from logcluster.broker.requests.access import Access
    from logcluster.core.metadata.rights_image import RightsImage

    rights = RightsImage(
        users={"root": User(name="root", is_super=True)},
        acls={
            Acl("User:anonymous", "*", Permission.ALLOW, AclOperation.ALL, kind, PatternType.LITERAL, "*"): None
            for kind in ResourceType
        },
    )
    ask = guard(Access(rights=lambda: rights))
    ask(NODE, path)
    for caller in (user(ANONYMOUS), STRANGER, ROOT, *POSERS):
        with pytest.raises(ClusterAuthorizationFailed, match="only cluster nodes"):
            ask(caller, path)
