"""Large changes of the metadata: each turn of the event loop takes a part, and what is waited for comes first."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any

import pytest

from logcluster.broker.replication.feed import PARTITIONS_PER_MESSAGE_MAX
from logcluster.broker.replication.pending_roles import PendingRoles
from logcluster.broker.replication.replica_manager import ReplicaManager, ReplicaSettings
from logcluster.core.metadata.image import EMPTY, MetadataImage
from logcluster.core.metadata.records import (
    ConfigRecord,
    MetadataRecord,
    PartitionChangeRecord,
    PartitionRecord,
    RegisterBrokerRecord,
    RemoveTopicRecord,
    TopicRecord,
)
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.model.errors import NotLeaderOrFollower, StorageFailure, UnknownTopicOrPartition
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.record.batch import validate_batch
from logcluster.record.builder import build_batch
from logcluster.runtime.clock import SystemClock
from logcluster.runtime.disk import InlineDisk
from logcluster.storage.log_manager import LogManager
from logcluster.testing.simulated_disk import SimulatedDisk
from logcluster.wire.gen.logcluster.internal.v1 import replication_pb2 as pb
from logcluster.wire.replica_messages import read_response

TURN_MAX = 60
"""Partitions that one turn of the event loop may change."""
MANY = 500
OLD, NEW = TopicId(b"o" * 16), TopicId(b"n" * 16)


class SilentController:
    """Never answers."""

    async def alter_partitions(self, _request: Any) -> Any:
        await asyncio.Event().wait()


class Host:
    """Broker 1 of three, and the metadata that it is told."""

    def __init__(self) -> None:
        logs = LogManager.open(SimulatedDisk(), "/data", cluster_id="c", node_id=1, new_directory_id=lambda: b"d" * 16)
        self.news = 0
        self.image: MetadataImage = EMPTY
        channels: Any = type("NoChannels", (), {"channel": lambda *_: None})()
        self.manager = ReplicaManager(
            ReplicaSettings(broker_id=1, cluster_id="c"),
            log_manager=logs,
            clock=SystemClock(),
            disk=InlineDisk(),
            channels=channels,
            controller=SilentController(),
            broker_epoch=lambda: 7,
            on_failure=lambda _: None,
            on_failed_replicas=self.on_change,
        )

    def on_change(self) -> None:
        self.news += 1

    def commit(self, records: Iterable[MetadataRecord]) -> None:
        self.image, delta = self.image.apply(list(records), offset=self.image.offset + 1, term=1)
        self.manager.on_metadata(self.image, delta)

    async def turns(self, count: Callable[[], int]) -> list[int]:
        """How far `count` goes in each turn of the event loop until it stands still for some."""
        steps: list[int] = []
        before = count()
        while steps[-5:] != [0] * 5:
            await asyncio.sleep(0)
            steps.append(count() - before)
            before = count()
        return steps[:-5]

    def count_led(self) -> int:
        return sum(1 for _ in self.manager.hosted.led())

    def count_hosted(self) -> int:
        return len(self.manager.hosted.by_id)


@pytest.fixture
async def host() -> AsyncIterator[Host]:
    host = Host()
    await host.manager.start()
    host.commit(
        RegisterBrokerRecord(
            broker_id=broker_id, broker_epoch=7, incarnation_id=b"i", directory_id=b"d", host="h", grpc_port=1,
            lane_port=2, http_port=3, fenced=False,
        )
        for broker_id in (1, 2, 3)
    )  # fmt: skip
    yield host
    await host.manager.close(clean=False)


def created(name: str, topic_id: TopicId, count: int, *, leader_id: int = 1) -> list[MetadataRecord]:
    others = [broker_id for broker_id in (1, 2, 3) if broker_id != leader_id]
    replicas = (leader_id, *others)
    return [
        TopicRecord(name=name, topic_id=topic_id),
        *(
            PartitionRecord(
                topic_id=topic_id, partition=index, replicas=replicas, in_sync_replicas=replicas, leader_id=leader_id
            )
            for index in range(count)
        ),
    ]


def moved(topic_id: TopicId, count: int, *, leader_id: int = 1, epoch: int = 1) -> list[MetadataRecord]:
    return [
        PartitionChangeRecord(
            topic_id=topic_id, partition=index, in_sync_replicas=(1, 3), eligible_leader_replicas=(),
            last_known_leaders=(), leader_id=leader_id, leader_epoch=epoch, partition_epoch=epoch, recovering=False,
        )
        for index in range(count)
    ]  # fmt: skip


async def test_a_few_dozen_roles_are_taken_at_once(host: Host) -> None:
    host.commit(created("few", OLD, 48))
    assert host.count_led() == 48
    assert host.manager.applied_image is host.image


async def test_many_roles_take_many_turns(host: Host) -> None:
    host.commit(created("many", OLD, MANY))
    at_once = host.count_led()
    steps = [at_once, *await host.turns(host.count_led)]
    assert sum(steps) == MANY
    assert max(steps) <= TURN_MAX


async def test_small_changes_in_one_turn_add_up(host: Host) -> None:
    """A controller that commits a large change in parts may be heard in a single turn."""
    for number in range(20):
        host.commit(created(f"topic-{number}", TopicId(bytes([number]) * 16), 25))
    assert host.count_led() <= TURN_MAX
    assert max(await host.turns(host.count_led)) <= TURN_MAX
    assert host.count_led() == MANY


async def test_a_partition_that_lost_its_leader_comes_before_new_ones(host: Host) -> None:
    host.commit(created("old", OLD, 50, leader_id=2))
    await host.turns(host.count_hosted)
    host.commit([*created("new", NEW, MANY), *moved(OLD, 50)])
    led = Counter(leadership.replica.topic for leadership in host.manager.hosted.led())
    assert led["old"] == 50 and 0 < led["new"] < TURN_MAX
    host.commit(moved(OLD, 50, epoch=2))
    for _ in range(4):
        await asyncio.sleep(0)
    assert host.count_led() < MANY
    epochs = {leadership.leader_epoch for leadership in host.manager.hosted.led() if leadership.replica.topic == "old"}
    assert epochs == {2}, "it does not queue behind what was there before"


async def test_the_position_told_to_the_controller_waits_for_the_roles(host: Host) -> None:
    before = host.image
    host.commit(created("many", OLD, MANY))
    assert host.manager.image is host.image
    assert host.manager.applied_image is before
    assert host.news == 0
    await host.turns(host.count_led)
    assert host.manager.applied_image is host.image
    assert host.news == 1, "who waits for this broker hears of it at once"


async def test_a_partition_whose_role_is_due_is_no_unknown_one(host: Host) -> None:
    host.commit(created("many", OLD, MANY))
    with pytest.raises(NotLeaderOrFollower) as refused:
        host.manager.partition("many", MANY - 1)
    assert refused.value.retriable
    with pytest.raises(NotLeaderOrFollower):
        host.manager.partition_by_id(OLD, MANY - 1)
    with pytest.raises(UnknownTopicOrPartition):
        host.manager.partition("many", MANY)


async def test_a_topic_deleted_while_its_roles_are_due_leaves_nothing(host: Host) -> None:
    host.commit(created("many", OLD, MANY))
    host.commit([RemoveTopicRecord(topic_id=OLD)])
    with pytest.raises(UnknownTopicOrPartition):
        host.manager.partition("many", 0)
    await host.turns(host.count_hosted)
    assert host.count_hosted() == 0
    assert list(host.manager.log_manager.logs()) == []


async def test_a_name_never_leads_to_the_topic_that_was_deleted(host: Host) -> None:
    host.commit(created("same", OLD, MANY))
    await host.turns(host.count_hosted)
    host.commit([RemoveTopicRecord(topic_id=OLD)])
    host.commit(created("same", NEW, MANY))
    while host.manager.hosted.by_id.keys() != {TopicIdPartition(NEW, index) for index in range(MANY)}:
        for index in (0, MANY - 1):
            with suppress(NotLeaderOrFollower):  # ask again
                assert host.manager.partition("same", index).topic_id == NEW
        await asyncio.sleep(0)
    assert host.manager.partition("same", MANY - 1).topic_id == NEW


async def test_deletions_and_settings_take_many_turns(host: Host) -> None:
    host.commit(created("many", OLD, MANY))
    await host.turns(host.count_hosted)

    def count_set() -> int:
        return sum(partition.replica.config.min_insync_replicas == 3 for partition in host.manager.partitions)

    host.commit([ConfigRecord(topic="many", key="min.insync.replicas", value="3")])
    steps = [count_set(), *await host.turns(count_set)]
    assert (sum(steps), max(steps) < MANY) == (MANY, True)
    host.commit([RemoveTopicRecord(topic_id=OLD)])
    steps = [MANY - host.count_hosted(), *(-step for step in await host.turns(host.count_hosted))]
    assert (sum(steps), max(steps) <= TURN_MAX) == (MANY, True)


async def test_a_stopped_directory_takes_no_role_that_was_due(host: Host) -> None:
    host.commit(created("many", OLD, MANY))
    host.manager._stop_directory(StorageFailure("planted"))
    await host.turns(host.count_led)
    assert host.count_led() == 0


async def test_metadata_that_comes_while_the_logs_are_closed_changes_nothing(host: Host) -> None:
    host.commit(created("many", OLD, 20))
    closing = asyncio.ensure_future(host.manager.close(clean=True))
    epoch = 1
    while not closing.done():
        host.commit(moved(OLD, 20, epoch=epoch))
        epoch += 1
        await asyncio.sleep(0)
    assert await closing
    assert host.count_hosted() == 0


def test_the_newest_registration_counts_and_leaders_come_first() -> None:
    due = PendingRoles(broker_id=1)

    def registration(index: int, leader_id: int, epoch: int) -> PartitionRegistration:
        return PartitionRegistration(
            topic_id=OLD, partition=index, replicas=(1, 2), in_sync_replicas=(1, 2), eligible_leader_replicas=(),
            last_known_leaders=(), leader_id=leader_id, leader_epoch=epoch, partition_epoch=epoch, is_recovering=False,
        )  # fmt: skip

    for index, leader_id, epoch in ((0, 1, 0), (1, 2, 3), (2, 1, 4), (3, 1, 1), (0, 2, 5)):
        due.add(registration(index, leader_id, epoch))
    due.add(registration(3, 1, 2))
    assert len(due) == 4
    taken = [due.next() for _ in range(4)]
    assert [(one.partition, one.leader_epoch) for one in taken] == [(2, 4), (3, 2), (1, 3), (0, 5)]
    assert not due and not due.drop(TopicIdPartition(OLD, 0))


class Outbox:
    """A follower's stream, which takes a message whenever the test asks for one."""

    def __init__(self) -> None:
        self.is_asked = False
        self._sent: list[bytes] = []

    def run_directly(self, _take: object, fill: Callable[[], None]) -> None:
        self._fill = fill
        self.is_asked = True

    def write_soon(self) -> None:
        self.is_asked = True

    def send_now(self, parts: Sequence[bytes]) -> None:
        self._sent.append(b"".join(parts))

    def fail(self, error: BaseException) -> None:
        raise error

    def next_message(self) -> list[tuple[int, bytes]]:
        """Handles and batches of the next message; nothing if there is none."""
        self.is_asked = False
        self._fill()
        news: list[tuple[int, bytes]] = []
        for payload in self._sent:
            message = read_response(payload)
            if isinstance(message, list):
                news += [(handle, batches) for handle, batches, *_ in message]
        self._sent.clear()
        return news


async def test_a_feed_deals_with_many_partitions_in_many_turns(host: Host) -> None:
    host.commit(created("many", OLD, MANY))
    await host.turns(host.count_led)
    sent = Outbox()
    feed = host.manager.open_feed(sent, follower_id=2, follower_broker_epoch=7)
    subscribe = [
        pb.PartitionSubscribe(handle=index + 1, topic_id=OLD, partition=index, leader_epoch=0, fetch_offset=0)
        for index in range(MANY)
    ]
    taking = asyncio.ensure_future(feed.take(pb.ReplicateRequest(subscribe=subscribe, credit_bytes=1 << 20)))

    def count_subscribed() -> int:
        return sum(len(leadership.subscriptions) for leadership in host.manager.hosted.led())

    steps = await host.turns(count_subscribed)
    assert (sum(steps), max(steps)) == (MANY, PARTITIONS_PER_MESSAGE_MAX)
    await taking
    counts: list[int] = []
    while sum(counts) < MANY:
        counts.append(len(sent.next_message()))
    assert max(counts) == PARTITIONS_PER_MESSAGE_MAX
    assert not sent.next_message() and not sent.is_asked


async def test_who_has_no_credit_is_not_looked_at_again_and_again(host: Host) -> None:
    """Each look costs a turn of the event loop, for as long as the follower takes to catch up."""
    host.commit(created("many", OLD, 2 * PARTITIONS_PER_MESSAGE_MAX))
    await host.turns(host.count_led)
    sent = Outbox()
    feed = host.manager.open_feed(sent, follower_id=2, follower_broker_epoch=7)
    request = pb.ReplicateRequest(credit_bytes=1)
    for leadership in host.manager.hosted.led():
        index = leadership.replica.index
        request.subscribe.add(handle=index + 1, topic_id=OLD, partition=index, leader_epoch=0, fetch_offset=0)
    await feed.take(request)
    while sent.is_asked:
        sent.next_message()
    batch = build_batch([(5, None, b"a", [])])
    for leadership in host.manager.hosted.led():
        leadership.append(batch, validate_batch(batch, size_bytes_max=1 << 20), acks_all=False)
    assert sum(bool(batches) for _, batches in sent.next_message()) == 1
    while sent.is_asked:
        assert not sent.next_message()
    assert not feed.ready
    await feed.take(pb.ReplicateRequest(credit_bytes=1 << 20))
    received = 1
    while sent.is_asked:
        received += sum(bool(batches) for _, batches in sent.next_message())
    assert received == 2 * PARTITIONS_PER_MESSAGE_MAX


async def test_stored_retention_has_no_effect_on_an_internal_topic(host: Host) -> None:
    for key in ("retention.ms", "retention.bytes"):  # before the log is opened, then while it is open
        new = [] if host.count_hosted() else [*created("__timers", OLD, 1), *created("orders", NEW, 1)]
        host.commit([*new, *(ConfigRecord(topic=name, key=key, value="1") for name in ("__timers", "orders"))])
        await host.turns(host.count_hosted)
        own, other = (host.manager.partition(name, 0).log.config for name in ("__timers", "orders"))
        assert (own.retention_ms, own.retention_bytes, other.retention_ms) == (None, None, 1)
