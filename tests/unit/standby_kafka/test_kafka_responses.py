"""How the Kafka source reads responses that a healthy cluster rarely gives."""

from __future__ import annotations

from types import SimpleNamespace as Message
from uuid import UUID

import pytest
from kafka_batches import ORDERS, data

from logcluster.apps.backup.omissions import omissions_in
from logcluster.apps.standby.kafka import source as source_module
from logcluster.apps.standby.kafka.cluster import EARLIEST, KafkaCluster
from logcluster.apps.standby.kafka.connection import Connections
from logcluster.apps.standby.kafka.properties import Security
from logcluster.apps.standby.kafka.source import KafkaSource
from logcluster.apps.standby.source import Wanted
from logcluster.model.errors import (
    LeaderNotAvailable,
    NotReady,
    StandbyRefused,
    TopicAuthorizationFailed,
)
from logcluster.model.ids import Endpoint
from logcluster.record.header import read_header


def part(index=0, records=b"", *, code=0, end_offset=10, diverges_at=None):
    diverging = None if diverges_at is None else Message(end_offset=diverges_at)
    return Message(
        partition_index=index,
        error_code=code,
        log_start_offset=0,
        high_watermark=end_offset,
        diverging_epoch=diverging,
        records=records,
    )


def topic(name="orders", *, leader_id=0, code=0):
    partitions = [Message(partition_index=n, leader_id=leader_id, leader_epoch=4, replica_nodes=[0]) for n in range(2)]
    return Message(name=name, topic_id=UUID(bytes=ORDERS.topic_id), error_code=code, partitions=partitions)


class ScriptedKafka:
    """One broker, with a method for each request."""

    def __init__(self):
        self.cluster_id = "one"
        self.topics, self.named_topics = [topic()], []
        self.policy = "delete"
        self.cluster_operations = {8}
        self.start_offset, self.end_offset = 0, 10
        self.listed_groups, self.committed = {}, {}
        self.fetches, self.fetch_orders = [], []

    async def call(self, address, request, api):
        return getattr(self, request.name)(request)

    def MetadataRequest(self, request):
        topics = self.topics if request.topics is None else self.named_topics
        return Message(
            cluster_id=self.cluster_id,
            brokers=[Message(node_id=0, host="kafka", port=1)],
            topics=topics,
            authorized_operations=self.cluster_operations,
        )

    def DescribeConfigsRequest(self, request):
        configs = [Message(name="cleanup.policy", value=self.policy, config_source=1)]
        return Message(results=[Message(error_code=0, resource_name="orders", configs=configs)])

    def ListOffsetsRequest(self, request):
        asked = request.topics[0].partitions
        offset = self.start_offset if asked[0].timestamp == EARLIEST else self.end_offset
        parts = [Message(partition_index=one.partition_index, error_code=0, offset=offset) for one in asked]
        return Message(topics=[Message(name="orders", partitions=parts)])

    def ListGroupsRequest(self, request):
        groups = [Message(group_id=group, protocol_type=kind) for group, kind in self.listed_groups.items()]
        return Message(error_code=0, groups=groups)

    def FindCoordinatorRequest(self, request):
        return Message(error_code=0, host="kafka", port=1)

    def OffsetFetchRequest(self, request):
        offset = self.committed.get(request.group_id, -1)
        parts = [Message(partition_index=0, error_code=0, committed_offset=offset, metadata=None)]
        return Message(error_code=0, topics=[Message(name="orders", partitions=parts)])

    def FetchRequest(self, request):
        self.fetch_orders.append([one.partition for one in request.topics[0].partitions])
        return Message(error_code=0, responses=[Message(topic="orders", partitions=self.fetches.pop(0))])


@pytest.fixture
def kafka(monkeypatch):
    scripted = ScriptedKafka()
    monkeypatch.setattr(Connections, "call", scripted.call)
    monkeypatch.setattr(source_module, "RETRY_MS", 1)
    return scripted


@pytest.fixture
def source(kafka):
    return KafkaSource(KafkaCluster([Endpoint("kafka", 1)], Security()), lambda _: True)


async def cut(source):
    sections = {}

    async def write(name, parts):
        sections[name] = b"".join([one async for one in parts])

    return await source.cut(write), sections["offsets"]


async def fetch(source, offset=5, *, partitions=1):
    await cut(source)
    wanted = [Wanted(ORDERS._replace(partition=n), offset, stable_offset=offset) for n in range(partitions)]
    return await source.fetch(0, wanted, wait_ms=0)


@pytest.mark.parametrize(
    ("response", "log", "is_truncated", "has_error"),
    [
        (part(diverges_at=3), (0, 10), True, False),
        (part(code=1), (0, 4), True, False),
        (part(end_offset=4), (0, 4), True, False),
        (part(end_offset=4), (0, 5), False, False),
        (part(code=1), (7, 10), False, False),
        (part(code=1), (0, 10), False, True),
        (part(code=6), (0, 10), False, True),
    ],
    ids=["diverged", "shorter", "shorter below its end", "late watermark", "deleted", "unexplained", "not leader"],
)
async def test_only_a_lost_kafka_history_counts_as_truncation(kafka, source, response, log, is_truncated, has_error):
    kafka.fetches, (kafka.start_offset, kafka.end_offset) = [[response]], log
    (fetched,) = await fetch(source)
    assert (fetched.is_truncated, fetched.error is not None, fetched.start_offset) == (is_truncated, has_error, log[0])


@pytest.mark.parametrize(
    ("policy", "alone", "is_padded"),
    [("compact", part(), True), ("compact", part(records=data(5)), False), ("delete", part(), False)],
)
async def test_an_empty_kafka_response_is_padded_only_for_a_proven_gap(kafka, source, policy, alone, is_padded):
    kafka.policy, kafka.fetches = policy, [[part()], [alone]]
    (fetched,) = await fetch(source)
    assert read_header(fetched.batches).next_offset == 10 if is_padded else not fetched.batches


async def test_a_busy_kafka_partition_does_not_keep_the_first_place(kafka, source):
    kafka.fetches = [[part(0, data(5)), part(1)], [part(1, data(5)), part(0)], []]
    for _ in range(3):
        await fetch(source, partitions=2)
    assert kafka.fetch_orders == [[0, 1], [1, 0], [0, 1]]


@pytest.mark.parametrize(("code", "error"), [(0, NotReady), (29, TopicAuthorizationFailed)], ids=["stale", "hidden"])
async def test_a_kafka_topic_counts_as_deleted_only_if_the_brokers_say_so(kafka, source, code, error):
    await cut(source)
    kafka.topics, kafka.named_topics = [], [topic(code=code)]
    await cut(source)
    with pytest.raises(error, match="orders"):
        await source.confirm_deleted({"orders": b"id"}, are_all=True)
    kafka.named_topics = [topic(code=3)]
    await source.confirm_deleted({"orders": b"id"}, are_all=False)
    found, _ = await cut(source)
    assert found.topics == () and "no topic to follow" in found.warnings[0]


@pytest.mark.parametrize("topics", [{"orders": b"1"}, {"orders": b"1", "payments": b"2"}], ids=["one", "two"])
@pytest.mark.parametrize("listed", [[], [topic()]], ids=["empty", "recreated"])
async def test_a_kafka_cluster_that_has_lost_all_its_topics_is_not_believed(kafka, source, topics, listed):
    kafka.topics, kafka.named_topics = listed, [topic(code=3)]
    await cut(source)
    await source.confirm_deleted(topics, are_all=False)
    with pytest.raises(StandbyRefused, match="may have lost its data"):
        await source.confirm_deleted(topics, are_all=True)


async def test_a_kafka_group_that_no_broker_lists_keeps_its_offsets(kafka, source):
    kafka.listed_groups, kafka.committed = {"billing": "consumer"}, {"billing": 3}
    _, offsets = await cut(source)
    kafka.listed_groups = {}
    assert (await cut(source))[1] == offsets != b""
    kafka.committed = {}
    assert (await cut(source))[1] == b""


async def test_there_is_no_cut_while_kafka_groups_have_no_coordinator(kafka, source):
    kafka.topics.append(topic("__consumer_offsets", leader_id=-1))
    with pytest.raises(LeaderNotAvailable, match="__consumer_offsets-0"):
        await cut(source)


async def test_kafka_groups_that_cannot_be_copied_are_reported(kafka, source):
    kafka.listed_groups = {"jobs": "share", "a\nb": "consumer"}
    kafka.committed = dict.fromkeys(kafka.listed_groups, 3)
    found, offsets = await cut(source)
    assert offsets == b""
    assert ["unprintable" in found.warnings[0], "share group 'jobs'" in found.warnings[1]] == [True, True]
    assert omissions_in(found.warnings) == found.warnings[:2], "a planned promotion is refused"


@pytest.mark.parametrize(("operations", "count"), [(set(), 1), ({8, 10}, 0), (None, 0)])
async def test_kafka_groups_that_may_be_hidden_stop_a_planned_promotion(kafka, source, operations, count):
    kafka.cluster_operations = operations
    found, _ = await cut(source)
    assert ["Describe" in text for text in omissions_in(found.warnings)] == [True] * count


async def test_another_kafka_cluster_at_the_same_address_is_refused(kafka, source):
    await cut(source)
    kafka.cluster_id = "two"
    with pytest.raises(StandbyRefused, match="belongs to cluster two"):
        await cut(source)
