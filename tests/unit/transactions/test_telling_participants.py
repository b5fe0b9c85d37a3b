"""Who is told how a transaction ended: everybody, at last, and nobody waits for somebody else's slow leader."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Sequence
from types import SimpleNamespace
from typing import Any

import pytest
from support.broker.coordinator_bench import in_virtual_time
from support.core.transaction_bench import parts

from logcluster.broker.coordinators.transactions.marker_sender import (
    LONG_MS,
    REQUESTS_PER_BROKER_MAX,
    Marker,
    MarkerSender,
    PendingMarkers,
)
from logcluster.core.coordinators.transactions.records import OpenValue, ProducerKey
from logcluster.model.errors import (
    BrokerNotAvailable,
    GroupIdNotFound,
    LogClusterError,
    NotLeaderOrFollower,
    RequestTimedOut,
)
from logcluster.model.ids import TopicIdPartition, TopicPartition
from logcluster.model.queues import QueuePartitionKey
from logcluster.model.transactions import Outcome, TransactionIdentity
from logcluster.runtime.event_log import Event
from logcluster.runtime.scope import TaskScope
from logcluster_sim.clock import SimulatedClock

SHARD = TopicPartition("__transaction_state", 0)


class Scene:
    """A cluster in which `leaders` lead; brokers in `dead` answer nothing, partitions in `stuck` are not committed."""

    def __init__(self, scope: TaskScope) -> None:
        self.clock = SimulatedClock(asyncio.get_running_loop())
        self.leaders: dict[TopicIdPartition, int | None] = dict.fromkeys(parts(0, 1, 2, 3), 1)
        self.deleted: dict[bytes, None] = {}
        self.dead: set[int] = set()
        self.stuck: set[TopicIdPartition] = set()
        self.requests: list[tuple[int, list[tuple[str, int]]]] = []
        self.groups: list[str] = []
        self.group_error: LogClusterError | None = None
        self.queues: list[QueuePartitionKey] = []
        self.queue_error: LogClusterError | None = None
        self.told: list[str] = []
        self.sender = MarkerSender(
            self,
            image=lambda: self,
            clock=self.clock,
            scope=scope,
            on_notified=self.on_notified,  # type: ignore[arg-type, return-value]
        )

    # The metadata.

    @property
    def deleted_topic_ids(self) -> dict[bytes, None]:
        return self.deleted

    def partition(self, topic_id: Any, index: int) -> Any:
        key = TopicIdPartition(topic_id, index)
        return SimpleNamespace(leader_id=self.leaders[key]) if key in self.leaders else None

    # The participants.

    async def write_markers(
        self, broker_id: int, markers: Sequence[Marker], *, timeout_ms: int
    ) -> list[LogClusterError | None]:
        self.requests.append(
            (
                broker_id,
                [(marker.pending.transaction.transactional_id, marker.partition.partition) for marker in markers],
            )
        )
        if broker_id in self.dead:
            await self.clock.sleep_ms(timeout_ms)
            raise RequestTimedOut
        results: list[LogClusterError | None] = []
        for marker in markers:
            if self.leaders[marker.partition] != broker_id:
                results.append(NotLeaderOrFollower())
            else:
                results.append(RequestTimedOut() if marker.partition in self.stuck else None)
        await self.clock.sleep_ms(timeout_ms if any(marker.partition in self.stuck for marker in markers) else 5)
        return results

    async def end_offsets(
        self, transaction: TransactionIdentity, outcome: Outcome, group: str, *, timeout_ms: int
    ) -> None:
        self.groups.append(group)
        if self.group_error is not None:
            raise self.group_error

    async def end_settlements(
        self, transaction: TransactionIdentity, outcome: Outcome, queue: QueuePartitionKey, *, timeout_ms: int
    ) -> None:
        self.queues.append(queue)
        if self.queue_error is not None:
            raise self.queue_error

    # The coordinator.

    def on_notified(self, ending: PendingMarkers) -> None:
        self.told.append(ending.transaction.transactional_id)

    def end(
        self,
        name: str,
        *indexes: int,
        groups: Sequence[str] = (),
        queues: Sequence[QueuePartitionKey] = (),
        epoch: int = 1,
        producer_epoch: int = 0,
        continues: bool = False,
    ) -> None:
        producer = ProducerKey(7, producer_epoch)
        value = OpenValue("committing", producer, parts(*indexes), tuple(groups), 0, continues, tuple(queues))
        self.sender.begin(SHARD, name, value, coordinator_epoch=epoch)

    async def pass_time(self, delay_ms: int) -> None:
        await self.clock.sleep_ms(delay_ms)


@contextlib.asynccontextmanager
async def playing() -> AsyncIterator[Scene]:
    async with TaskScope("test") as scope:
        yield Scene(scope)


@in_virtual_time
async def test_a_broker_is_told_of_many_transactions_in_one_request() -> None:
    async with playing() as scene:
        scene.end("a", 0, 1)
        scene.end("b", 0)
        await scene.pass_time(1)
        scene.end("c", 2)
        scene.end("d", 3)  # these gather while the first request is under way
        assert scene.sender.waiting_count == 5
        await scene.pass_time(20)
        assert scene.requests == [(1, [("a", 0), ("a", 1), ("b", 0)]), (1, [("c", 2), ("d", 3)])]
        assert sorted(scene.told) == ["a", "b", "c", "d"]


@in_virtual_time
async def test_a_dead_leader_holds_up_only_its_own_transactions() -> None:
    async with playing() as scene:
        scene.leaders[parts(1)[0]] = 2
        scene.dead.add(2)
        scene.end("slow", 0, 1)
        scene.end("quick", 0)
        await scene.pass_time(20)
        assert scene.told == ["quick"]
        scene.leaders[parts(1)[0]] = 1
        await scene.pass_time(2_000)
        assert scene.told == ["quick", "slow"]


@in_virtual_time
async def test_a_partition_that_cannot_commit_is_told_alone_from_then_on() -> None:
    async with playing() as scene:
        scene.stuck.update(parts(1))
        scene.end("stuck", 1)
        await scene.pass_time(5_000)
        scene.end("quick", 0)
        scene.end("also stuck", 1)
        scene.end("quick too", 2)
        await scene.pass_time(20)
        assert sorted(scene.told) == ["quick", "quick too"]
        scene.stuck.clear()
        await scene.pass_time(3_000)
        assert len(scene.told) == 4


@in_virtual_time
async def test_a_request_that_takes_long_does_not_hold_up_the_next_one() -> None:
    async with playing() as scene:
        scene.stuck.update(parts(1))
        scene.end("stuck", 1)
        await scene.pass_time(1)
        scene.end("quick", 0)
        await scene.pass_time(100)
        assert scene.told == ["quick"]


@in_virtual_time
async def test_partitions_are_looked_for_wherever_they_are_led() -> None:
    async with playing() as scene:
        (first, second) = parts(0, 1)
        scene.leaders[first] = None
        scene.end("a", 0, 1)
        await scene.pass_time(1)
        scene.leaders[second] = 2  # while the request is under way
        scene.requests.clear()
        await scene.pass_time(1_000)
        assert not scene.told
        scene.leaders[first] = 3
        await scene.pass_time(1_000)
        assert scene.told == ["a"]


@in_virtual_time
async def test_only_what_was_deleted_need_not_be_told() -> None:
    async with playing() as scene:
        unknown = parts(9, topic="new")[0]
        value = OpenValue("aborting", ProducerKey(7, 0), (unknown,), (), 0)
        scene.sender.begin(SHARD, "a", value, coordinator_epoch=1)
        await scene.pass_time(10_000)
        assert not scene.told, "this broker's metadata may be behind"
        scene.deleted[unknown.topic_id] = None
        await scene.pass_time(1_000)
        assert scene.told == ["a"]


@in_virtual_time
async def test_leaders_of_queues_are_asked_until_they_answer_or_the_topic_is_deleted() -> None:
    (partition,) = parts(0)
    queue = QueuePartitionKey("workers", *partition)
    async with playing() as scene:
        scene.queue_error = NotLeaderOrFollower()
        scene.end("a", queues=[queue])
        await scene.pass_time(500)
        assert scene.queues[:2] == [queue, queue] and not scene.told and scene.sender.waiting_count == 1
        scene.queue_error = None
        await scene.pass_time(500)
        assert scene.told == ["a"]

        scene.queue_error = NotLeaderOrFollower()
        scene.end("b", queues=[queue])
        await scene.pass_time(500)
        assert scene.told == ["a"]
        del scene.leaders[partition]
        await scene.pass_time(1_000)
        assert scene.told == ["a"]  # this broker may not know the topic yet
        scene.deleted[partition.topic_id] = None
        await scene.pass_time(1_000)
        assert scene.told == ["a", "b"]


@in_virtual_time
async def test_groups_are_asked_until_they_answer_or_are_gone() -> None:
    async with playing() as scene:
        scene.group_error = BrokerNotAvailable()
        scene.end("a", 0, groups=["billing"])
        await scene.pass_time(1_000)
        assert not scene.told
        scene.group_error = GroupIdNotFound()
        await scene.pass_time(1_000)
        assert scene.told == ["a"]


@in_virtual_time
async def test_the_next_leader_goes_on_alone() -> None:
    async with playing() as scene:
        scene.leaders[parts(0)[0]] = None
        scene.end("a", 0, groups=["billing"])
        waiting = asyncio.ensure_future(scene.sender.wait("a", timeout_ms=10_000))
        await scene.pass_time(100)
        scene.sender.leave(SHARD)
        assert await waiting == "moved"
        scene.leaders[parts(0)[0]] = 1
        await scene.pass_time(1_000)
        assert not scene.requests
        assert not scene.told


@in_virtual_time
async def test_whoever_waits_learns_how_it_ended() -> None:
    async with playing() as scene:
        assert await scene.sender.wait("a", timeout_ms=10) == "notified"
        scene.leaders[parts(0)[0]] = None
        scene.end("a", 0)
        assert await scene.sender.wait("a", timeout_ms=10) == "late"
        scene.leaders[parts(0)[0]] = 1
        assert await scene.sender.wait("a", timeout_ms=10_000) == "notified"


@in_virtual_time
async def test_who_cannot_be_told_for_long_is_named_once(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, logger="logcluster")

    def told() -> list[tuple[str, object]]:
        events = [record.msg for record in caplog.records if isinstance(record.msg, Event)]
        return [(event.name, event.fields.get("participant")) for event in events]

    async with playing() as scene:
        scene.group_error = BrokerNotAvailable("nobody is there")
        scene.end("a", groups=["billing"])
        await scene.pass_time(LONG_MS - 1_000)
        assert not told()
        await scene.pass_time(100_000)
        assert told() == [("transaction_participant_not_told", "billing")]
        scene.group_error = None
        await scene.pass_time(1_000)
        assert told()[1:] == [("transaction_ended_everywhere", None)]


@pytest.mark.parametrize("method", ["write_markers", "end_offsets", "end_settlements"])
@in_virtual_time
async def test_a_slow_participant_gets_enough_time(method):
    async with playing() as scene:
        respond = getattr(scene, method)

        async def slowly(*arguments, timeout_ms):
            await scene.pass_time(min(timeout_ms, 3_000))
            if timeout_ms < 3_000:
                raise RequestTimedOut
            return await respond(*arguments, timeout_ms=timeout_ms)

        setattr(scene, method, slowly)
        scene.end("a", 0, groups=["g"], queues=[QueuePartitionKey("g", *parts(0)[0])])
        await scene.pass_time(20_000)
        assert scene.told == ["a"]


@in_virtual_time
async def test_markers_that_open_a_transaction_leave_in_their_turn_up_to_the_limit_of_requests() -> None:
    async with playing() as scene:
        for number in range(REQUESTS_PER_BROKER_MAX + 2):
            scene.end(f"a{number}", 0, continues=True)
            scene.end(f"b{number}", 1, continues=True)
            await asyncio.sleep(0)
        assert [len(markers) for _, markers in scene.requests] == [2] * REQUESTS_PER_BROKER_MAX
        await scene.pass_time(20)
        assert scene.sender.waiting_count == 0
