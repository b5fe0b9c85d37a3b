"""Each refusal and each quota is the same over the lane, gRPC and Kafka's protocol.

Quotas are so low that one request uses them up for minutes, so no test depends on the machine's speed.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack
from itertools import count
from typing import Any, NamedTuple
from uuid import UUID

import pytest
from protocol_callers import PASSWORD, PROTOCOLS, TIMEOUT_S, Call, KafkaCaller, NativeCaller, Reply, connected

import logcluster
from logcluster import Acl, AclOperation, Client, ResourceType
from logcluster.model import errors
from logcluster.model.rights import CLUSTER_NAME, QuotaKey
from logcluster.record.builder import build_batch
from logcluster.testing import Cluster, SyncCluster
from logcluster.wire.gen.logcluster.v1 import queues_pb2, transactions_pb2

pytestmark = [pytest.mark.small, pytest.mark.cluster, pytest.mark.timeout(240)]

TOPIC, GROUP, ID, CLUSTER = ResourceType.TOPIC, ResourceType.GROUP, ResourceType.TRANSACTIONAL_ID, ResourceType.CLUSTER
REFUSALS = {
    TOPIC: errors.TopicAuthorizationFailed.code,
    GROUP: errors.GroupAuthorizationFailed.code,
    ID: errors.TransactionalIdAuthorizationFailed.code,
    CLUSTER: errors.ClusterAuthorizationFailed.code,
}
VALUE = random.Random(1).randbytes(10_000)
BATCH = build_batch([(time.time_ns() // 10**6, None, VALUE, ())])
POLICY_VIOLATION = 44
"""Kafka has no error for a storage quota."""
NUMBERS = count()


@pytest.fixture(scope="module")
def broker() -> Iterator[SyncCluster]:
    """One broker with users, coordinators of every kind, and three records in the topic `t`."""

    async def prepare(bootstrap: str) -> None:
        async with logcluster.connect(bootstrap) as client:
            await client.admin.create_topic("t", partitions=1)
            async with client.producer(transactional_id="first") as producer:
                for _ in range(3):
                    async with producer.transaction() as transaction:
                        await transaction.send("t", VALUE)
            await client.admin.groups.alter_offsets("g", {("t", 0): 0})
            async with client.queue("t", group="q") as queue:
                await anext(aiter(queue))
            await client.admin.create_user("root", PASSWORD)

    settings = {kind: {"partitions": 1} for kind in ("groups", "transactions", "queues")}
    with Cluster.sync(brokers=1, settings=settings) as running:
        asyncio.run(prepare(running.bootstrap))
        yield running


@pytest.fixture
async def root(broker: SyncCluster) -> AsyncIterator[Client]:
    async with logcluster.connect(broker.bootstrap, user="root", password=PASSWORD) as client:
        yield client


class Right(NamedTuple):
    operation: str
    kind: ResourceType
    name: str = CLUSTER_NAME

    def of(self, user: str) -> Acl:
        return Acl.allow(f"User:{user}", AclOperation[self.operation], self.kind, self.name)


async def new_user(root: Client, *rights: Right) -> str:
    name = f"user{next(NUMBERS)}"
    await root.admin.create_user(name, PASSWORD)
    if rights:
        await root.admin.create_acls([right.of(name) for right in rights])
    return name


class Action(NamedTuple):
    """The same request in both protocols, and the rights that it needs."""

    native: Call
    kafka: Call
    rights: tuple[Right, ...] = ()

    def over(self, protocol: str) -> Call:
        return self.kafka if protocol == "kafka" else self.native


def action(
    native: str, fields: dict[str, Any], kafka: str, version: int, asked: dict[str, Any], *rights: Any
) -> Action:
    return Action(Call(native, fields), Call(kafka, asked, version), tuple(Right(*right) for right in rights))


def produce(topic: str) -> Action:
    data = [{"name": topic, "partition_data": [{"index": 0, "records": BATCH}]}]
    return action(
        "Produce", {"partitions": [{"topic": topic, "batch": BATCH}], "slows_down": True},
        "Produce", 9, {"transactional_id": None, "acks": -1, "timeout_ms": 30_000, "topic_data": data},
        ("WRITE", TOPIC, topic),
    )  # fmt: skip


def create_topic(topic: str, *, validate_only: bool = False) -> Action:
    new = {"name": topic, "num_partitions": 2, "replication_factor": 1}
    return action(
        "CreateTopics", {"topics": [{"name": topic, "partitions": 2}], "validate_only": validate_only},
        "CreateTopics", 7, {"topics": [new], "timeout_ms": 30_000, "validate_only": validate_only},
        ("CREATE", TOPIC, topic),
    )  # fmt: skip


T0 = {"topic": "t", "partition": 0}
NAMED_T0 = [{"name": "t", "partitions": [{"partition_index": 0}]}]
READ_T, DESCRIBE_T = ("READ", TOPIC, "t"), ("DESCRIBE", TOPIC, "t")
READ_G, DESCRIBE_G = ("READ", GROUP, "g"), ("DESCRIBE", GROUP, "g")
WRITE_ID, DESCRIBE_ID = ("WRITE", ID, "job#1"), ("DESCRIBE", ID, "job#1")
JOB = {"transactional_id": "job#1"}
# fmt: off
FETCH = action(
    "Fetch", {"partitions": [T0]},
    "Fetch", 12, {"max_bytes": 1 << 20, "topics": [{"topic": "t", "partitions": [{"partition_max_bytes": 1 << 20}]}]},
    READ_T,
)
METADATA = action("GetMetadata", {"topics": ["t"]}, "Metadata", 12, {"topics": [{"name": "t"}]}, DESCRIBE_T)
ACTIONS = [
    produce("t"),
    FETCH,
    METADATA,
    create_topic("new", validate_only=True),
    action(
        "ListOffsets", {"partitions": [{**T0, "timestamp_ms": 1}]},
        "ListOffsets", 7, {"replica_id": -1, "topics": NAMED_T0},
        DESCRIBE_T,
    ),
    action(
        "GetEpochEndOffsets", {"partitions": [T0]},
        "OffsetForLeaderEpoch", 4, {"topics": [{"topic": "t", "partitions": [{"partition": 0}]}]},
        DESCRIBE_T,
    ),
    action("InitProducerId", {}, "InitProducerId", 4, {"transactional_id": None}, ("IDEMPOTENT_WRITE", CLUSTER)),
    action(
        "DeleteTopics", {"names": ["gone"]}, "DeleteTopics", 5, {"topic_names": ["gone"]}, ("DELETE", TOPIC, "gone")
    ),
    action(
        "CreatePartitions", {"topic": "gone", "partitions": 2},
        "CreatePartitions", 3, {"topics": [{"name": "gone", "count": 2, "assignments": None}]},
        ("ALTER", TOPIC, "gone"),
    ),
    action(
        "DeleteRecords", {"partitions": [T0]}, "DeleteRecords", 2, {"topics": NAMED_T0}, ("DELETE", TOPIC, "t")
    ),
    *(
        one
        for subject, number, name, kind, setting in (
            ("Topic", 2, "t", TOPIC, "retention.ms"), ("Group", 32, "g", GROUP, "queue.paused")
        )
        for resource in [{"resource_type": number, "resource_name": name}]
        for one in (
            action(
                f"Describe{subject}Config", {subject.lower(): name},
                "DescribeConfigs", 4, {"resources": [resource]},
                ("DESCRIBE_CONFIGS", kind, name),
            ),
            action(
                f"Alter{subject}Config", {subject.lower(): name, "unset": [setting]},
                "IncrementalAlterConfigs", 1,
                {"resources": [{**resource, "configs": [{"name": setting, "config_operation": 1, "value": None}]}]},
                ("ALTER_CONFIGS", kind, name),
            ),
        )
    ),
    action("ElectLeaders", {}, "ElectLeaders", 2, {"topic_partitions": None}, ("ALTER", CLUSTER)),
    action("DescribeQuorum", {}, "DescribeQuorum", 1, {}, ("DESCRIBE", CLUSTER)),
    action(
        "DescribeAcls", {},
        "DescribeAcls", 3, {"resource_type_filter": 1, "pattern_type_filter": 1, "operation": 1, "permission_type": 1},
        ("DESCRIBE", CLUSTER),
    ),
    action(
        "DeleteAcls", {"filters": [{"principal": "User:gone"}]},
        "DeleteAcls", 3,
        {"filters": [{
            "resource_type_filter": 1, "pattern_type_filter": 1, "operation": 1, "permission_type": 1,
            "principal_filter": "User:gone",
        }]},
        ("ALTER", CLUSTER),
    ),
    action("DescribeQuotas", {}, "DescribeClientQuotas", 1, {}, ("DESCRIBE_CONFIGS", CLUSTER)),
    action("FindCoordinators", {"groups": ["g"]}, "FindCoordinator", 4, {"coordinator_keys": ["g"]}, DESCRIBE_G),
    action(
        "Heartbeat", {"group": "members", "member_id": "m", "subscription": {"topics": ["t"]}},
        "ConsumerGroupHeartbeat", 1,
        {
            "group_id": "members", "member_id": "k", "subscribed_topic_names": ["t"], "rebalance_timeout_ms": 60_000,
            "topic_partitions": [],
        },
        ("READ", GROUP, "members"), READ_T,
    ),
    action(
        "CommitOffsets", {"group": "g", "member_epoch": -1, "offsets": [T0]},
        "OffsetCommit", 8, {"group_id": "g", "topics": NAMED_T0},
        READ_G, READ_T,
    ),
    action(
        "CommitOffsets", {"group": "g", "member_epoch": -1, "offsets": [T0], "transaction": JOB},
        "TxnOffsetCommit", 5, {**JOB, "group_id": "g", "topics": NAMED_T0},
        READ_G, READ_T, WRITE_ID,
    ),
    action(
        "FetchOffsets", {"group": "g", "member_epoch": -1, "topics": [{"topic": "t", "partitions": [0]}]},
        "OffsetFetch", 7, {"group_id": "g", "topics": [{"name": "t", "partition_indexes": [0]}]},
        DESCRIBE_G, DESCRIBE_T,
    ),
    action(
        "DeleteOffsets", {"group": "gone", "topics": [{"topic": "t", "partitions": [0]}]},
        "OffsetDelete", 0, {"group_id": "gone", "topics": NAMED_T0},
        ("DELETE", GROUP, "gone"), READ_T,
    ),
    action(
        "DescribeGroups", {"groups": ["readers"]},
        "ConsumerGroupDescribe", 1, {"group_ids": ["readers"]},
        ("DESCRIBE", GROUP, "readers"), DESCRIBE_T,
    ),
    action(
        "DeleteGroups", {"groups": ["gone"]}, "DeleteGroups", 2, {"groups_names": ["gone"]}, ("DELETE", GROUP, "gone")
    ),
    action(
        "DescribeQueue", {"group": "q", "topics": ["t"]},
        "DescribeShareGroupOffsets", 0,
        {"groups": [{"group_id": "q", "topics": [{"topic_name": "t", "partitions": [0]}]}]},
        ("DESCRIBE", GROUP, "q"), DESCRIBE_T,
    ),
    action(
        "FindTransactionCoordinators", {"transactional_ids": ["job#1"]},
        "FindCoordinator", 4, {"key_type": 1, "coordinator_keys": ["job#1"]},
        DESCRIBE_ID,
    ),
    action(
        "InitTransactions", {**JOB, "instance_id": "i"},
        "InitProducerId", 4, {**JOB, "transaction_timeout_ms": 60_000},
        WRITE_ID,
    ),
    action(
        "EndTransaction", {"transaction": JOB, "outcome": transactions_pb2.TRANSACTION_OUTCOME_ABORT},
        "EndTxn", 5, JOB,
        WRITE_ID,
    ),
    action(
        "DescribeTransactions", {"transactional_ids": ["job#1"]},
        "DescribeTransactions", 0, {"transactional_ids": ["job#1"]},
        DESCRIBE_ID,
    ),
]
# fmt: on


async def test_a_request_needs_the_same_rights_in_every_protocol(broker: SyncCluster, root: Client) -> None:
    """With exactly its rights a request is not refused; without any one of them it is, with that right's error."""
    user, faults = await new_user(root), []
    async with AsyncExitStack() as stack:
        await anext(aiter(await stack.enter_async_context(root.consumer("t", group="readers", start="earliest"))))
        callers = {name: await stack.enter_async_context(connected(broker, name, user)) for name in PROTOCOLS}
        for one in ACTIONS:
            for missing in (*one.rights, None):
                await root.admin.delete_acls(principal=f"User:{user}")
                if acls := [right.of(user) for right in one.rights if right != missing]:
                    await root.admin.create_acls(acls)
                expected = set() if missing is None else {REFUSALS[missing.kind]}
                for protocol, caller in callers.items():
                    reply = await caller.ask(one.over(protocol))
                    if reply.codes & set(REFUSALS.values()) != expected:
                        faults.append(f"{one.over(protocol).name} over {protocol} without {missing}: {reply}")
    assert not faults, "\n".join(faults)


async def test_a_refusal_of_a_topic_id_does_not_reveal_the_name(broker: SyncCluster, root: Client) -> None:
    await root.admin.create_topic("confidential", partitions=1)
    topic = {"topic_id": UUID(bytes=(await root.admin.describe_topic("confidential")).topic_id)}
    data = [{**topic, "partition_data": [{"records": BATCH}]}]
    member = {"group_id": "g", "member_id": "m", "topics": [{**topic, "partitions": [{"partition_index": 0}]}]}
    async with connected(broker, "kafka", await new_user(root, Right(*READ_G))) as caller:
        for call in (
            Call("Metadata", {"topics": [{**topic, "name": None}]}, 12),
            Call("DeleteTopics", {"topics": [{**topic, "name": None}]}, 6),
            Call("Produce", {"transactional_id": None, "acks": -1, "topic_data": data}, 13),
            Call("ShareFetch", member, 1),
        ):
            reply = await caller.ask(call)
            assert reply.codes == {REFUSALS[TOPIC]}, call.name
            assert "confidential" not in str(reply.content), call.name


class Worker:
    """A queue worker on the topic `t`, or a share consumer."""

    def __init__(self, caller: KafkaCaller | NativeCaller, protocol: str, group: str, topic_id: bytes) -> None:
        self._caller, self._is_kafka, self._topic_id = caller, protocol == "kafka", UUID(bytes=topic_id)
        self._named = {"group": group, "session_id": f"worker{next(NUMBERS)}"}
        self._epochs = count()

    async def acquire(self) -> Reply:
        """Ask for one record."""
        if self._is_kafka:
            return await self._share("ShareFetch", {}, max_records=1, max_bytes=1 << 20, max_wait_ms=10_000)
        if not next(self._epochs):
            fields = {**self._named, "topics": ["t"], "order": queues_pb2.QUEUE_ORDER_NONE}
            if (opened := await self._caller.ask(Call("OpenQueueSession", fields))).codes:
                return opened
        fields = {**self._named, "max_records": 1, "max_wait_ms": 10_000}
        return await self._caller.ask(Call("AcquireRecords", fields))

    async def accept_first(self) -> Reply:
        if self._is_kafka:
            return await self._share("ShareAcknowledge", {"acknowledgement_batches": [{"acknowledge_types": [1]}]})
        settlements = [{"delivery_count": 1, "kind": queues_pb2.SETTLEMENT_KIND_ACCEPT}]
        fields = {**self._named, "partitions": [{**T0, "settlements": settlements}]}
        return await self._caller.ask(Call("SettleRecords", fields))

    async def _share(self, name: str, partition: dict[str, Any], **fields: Any) -> Reply:
        fields |= {"group_id": self._named["group"], "member_id": self._named["session_id"]}
        fields["topics"] = [{"topic_id": self._topic_id, "partitions": [{"partition_index": 0, **partition}]}]
        return await self._caller.ask(Call(name, {**fields, "share_session_epoch": next(self._epochs)}, 1))


def has_records(reply: Reply) -> bool:
    assert not reply.codes
    return any(reply.values("batches", "records"))


@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_workers_need_group_and_topic_to_acquire_and_to_settle(
    broker: SyncCluster, root: Client, protocol: str
) -> None:
    group, topic_id = f"jobs-{protocol}", (await root.admin.describe_topic("t")).topic_id
    rights = Right("READ", GROUP, group), Right(*READ_T)
    user = await new_user(root, *rights)
    async with connected(broker, protocol, user) as caller:
        for missing in rights:
            worker = Worker(caller, protocol, group, topic_id)
            await root.admin.delete_acls(principal=f"User:{user}", resource_type=missing.kind)
            assert (await worker.acquire()).codes == {REFUSALS[missing.kind]}
            await root.admin.create_acls([missing.of(user)])
        worker = Worker(caller, protocol, group, topic_id)
        assert has_records(await worker.acquire())
        for missing in reversed(rights):
            await root.admin.delete_acls(principal=f"User:{user}", resource_type=missing.kind)
            assert (await worker.accept_first()).codes == {REFUSALS[missing.kind]}
            await root.admin.create_acls([missing.of(user)])
        assert (await root.admin.queues.describe(group)).partitions[0].start_offset == 0


@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_producer_byte_rate_holds_across_connections(broker: SyncCluster, root: Client, protocol: str) -> None:
    topic = f"produced-{protocol}"
    await root.admin.create_topic(topic, partitions=1)
    user = await new_user(root, *produce(topic).rights)
    await root.admin.set_quotas({QuotaKey(user=user): {"producer_byte_rate": 10}})
    async with connected(broker, protocol, user) as first, connected(broker, protocol, user) as second:
        accepted = await first.ask(produce(topic).over(protocol))
        assert not accepted.codes
        assert int(*accepted.values("throttle_ms", "throttle_time_ms")) > 900_000
        assert "producer_byte_rate" in str((await second.ask(produce(topic).over(protocol))).content)
    assert list(await root.admin.list_offsets(topic)) == [1]


@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize("first_kind", ["consumer", "worker"])
async def test_consumer_byte_rate_holds_for_consumers_and_workers_across_connections(
    broker: SyncCluster, root: Client, protocol: str, first_kind: str
) -> None:
    group, topic_id = f"reads-{protocol}-{first_kind}", (await root.admin.describe_topic("t")).topic_id
    user = await new_user(root, Right("READ", GROUP, group), Right(*READ_T))
    await root.admin.set_quotas({QuotaKey(user=user): {"consumer_byte_rate": 10}})

    async def gets_records(kind: str) -> bool:
        async with connected(broker, protocol, user) as caller:
            if kind == "worker":
                return has_records(await Worker(caller, protocol, group, topic_id).acquire())
            return has_records(await caller.ask(FETCH.over(protocol)))

    assert await gets_records(first_kind)
    assert await asyncio.gather(gets_records("consumer"), gets_records("worker")) == [False, False]


@pytest.mark.parametrize("protocol", ["lane", "grpc"])
async def test_peeked_records_count_against_consumer_byte_rate(
    broker: SyncCluster, root: Client, protocol: str
) -> None:
    user = await new_user(root, Right("READ", GROUP, "q"), Right(*READ_T))
    await root.admin.set_quotas({QuotaKey(user=user): {"consumer_byte_rate": 10}})
    peek = Call("PeekQueue", {"group": "q", **T0})
    async with connected(broker, protocol, user) as caller:
        assert has_records(await caller.ask(peek))
        for call in (peek, Call("ListSchedules", {"partition": T0, "with_records": True})):
            assert (await caller.ask(call)).codes == {errors.Overloaded.code}


@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_controller_mutation_rate_holds(broker: SyncCluster, root: Client, protocol: str) -> None:
    user = await new_user(root, Right("CREATE", CLUSTER))
    await root.admin.set_quotas({QuotaKey(user=user): {"controller_mutation_rate": 0.001}})
    async with connected(broker, protocol, user) as caller:
        assert not (await caller.ask(create_topic(f"first-{protocol}").over(protocol))).codes
        assert (await caller.ask(create_topic(f"second-{protocol}").over(protocol))).codes == {errors.Overloaded.code}
    assert f"second-{protocol}" not in await root.admin.list_topics()


@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_request_percentage_holds(broker: SyncCluster, root: Client, protocol: str) -> None:
    user = await new_user(root, *METADATA.rights)
    async with connected(broker, protocol, user) as caller:
        await root.admin.set_quotas({QuotaKey(user=user): {"request_percentage": 1e-5}})
        began_s = time.monotonic()
        reply = await caller.ask(METADATA.over(protocol))
        held_s = time.monotonic() - began_s
        await root.admin.set_quotas({QuotaKey(user=user): {"request_percentage": None}})
    assert not reply.codes
    assert reply.values("throttle_time_ms") == [1_000] if protocol == "kafka" else held_s >= 0.99


async def test_storage_bytes_holds(broker: SyncCluster, root: Client) -> None:
    await root.admin.create_topic("full", partitions=1)
    await root.admin.set_quotas({QuotaKey(topic_prefix="full"): {"storage_bytes": 1}})
    async with connected(broker, "lane", "root") as caller, asyncio.timeout(TIMEOUT_S):
        while not (await caller.ask(produce("full").native)).codes:  # the size travels with a heartbeat
            await asyncio.sleep(0.1)
    end_offsets = await root.admin.list_offsets("full")
    for protocol in PROTOCOLS:
        async with connected(broker, protocol, "root") as caller:
            reply = await caller.ask(produce("full").over(protocol))
            assert reply.codes == {POLICY_VIOLATION if protocol == "kafka" else errors.StorageQuotaExceeded.code}
    assert await root.admin.list_offsets("full") == end_offsets


async def test_connection_creation_rate_holds(broker: SyncCluster, root: Client) -> None:
    key = QuotaKey(address="127.0.0.1")
    await root.admin.set_quotas({key: {"connection_creation_rate": 0.001}})
    try:
        host, _, port = broker.kafka_bootstrap.rpartition(":")
        _, first = await asyncio.open_connection(host, int(port))  # uses the quota up
        for protocol in PROTOCOLS:
            with pytest.raises((errors.LogClusterError, ConnectionError, asyncio.IncompleteReadError)):
                async with connected(broker, protocol, "root", request_timeout_ms=500) as caller:
                    if (await caller.ask(METADATA.over(protocol))).codes == {errors.Overloaded.code}:
                        raise errors.Overloaded
        first.transport.abort()
    finally:
        await root.admin.set_quotas({key: {"connection_creation_rate": None}})
