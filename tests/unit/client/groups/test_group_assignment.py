"""What a group assigns to a member: what passes is waited for, and ends no consumer; what is lost is forgotten."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any, cast

import pytest
from support.client.fake_cluster import FakeCluster
from support.client.made_columns import some_columns

from logcluster.client.fetching.subscription import PartitionState
from logcluster.client.group.assignment import Assignment
from logcluster.client.group.commits import Position
from logcluster.client.group.consumer import GroupConsumer
from logcluster.client.group.membership import AssignedPartition
from logcluster.model.errors import Disconnected, InvalidTopic, LogClusterError, UnknownTopicOrPartition
from logcluster.model.ids import TopicPartition

FIRST, SECOND = AssignedPartition("t", b"t" * 16, 0), AssignedPartition("t", b"t" * 16, 1)


class FakeMetadata:
    """Answers as it was told to, one outcome per question."""

    def __init__(self, *outcomes: LogClusterError | None) -> None:
        self.outcomes = list(outcomes)
        self.topics: list[str] = []

    def add_topics(self, *names: str) -> None:
        self.topics += names

    async def topic(self, name: str) -> None:
        outcome = self.outcomes.pop(0)
        if outcome is not None:
            self.topics.remove(name)
            raise outcome
        if name not in self.topics:
            self.topics.append(name)


async def get_to_know(metadata: FakeMetadata) -> list[int]:
    slept: list[int] = []

    async def sleep_ms(delay_ms: int) -> None:
        slept.append(delay_ms)
        metadata.topics.append("t")

    assignment = SimpleNamespace(
        _metadata=metadata,
        _options=SimpleNamespace(member=SimpleNamespace(group="g")),
        _clock=SimpleNamespace(sleep_ms=sleep_ms),
        _context=SimpleNamespace(policy=SimpleNamespace(backoff_ms_max=70)),
    )
    await Assignment._get_to_know(cast("Assignment", assignment), "t")
    return slept


async def test_brokers_that_cannot_be_asked_are_asked_again() -> None:
    metadata = FakeMetadata(Disconnected("gone"), Disconnected("gone"), None)
    assert await get_to_know(metadata) == [70, 70]
    assert metadata.outcomes == []


async def test_a_topic_that_nobody_knows_is_asked_about_further() -> None:
    metadata = FakeMetadata(UnknownTopicOrPartition("no such topic", topic="t"))
    assert await get_to_know(metadata) == []
    assert metadata.topics == ["t"]


async def test_a_refusal_that_stays_ends_the_consumer() -> None:
    with pytest.raises(InvalidTopic):
        await get_to_know(FakeMetadata(InvalidTopic("no such name")))


# -- what is read --------------------------------------------------------------------------------------------------


@asynccontextmanager
async def member(**options: Any) -> AsyncIterator[GroupConsumer]:
    """A consumer that has not joined; tests assign partitions to it."""
    async with FakeCluster().client() as client:
        consumer = client.consumer("t", group="g", **options)
        assert isinstance(consumer, GroupConsumer)
        yield consumer


def assign(consumer: GroupConsumer, item: AssignedPartition, *, position: int) -> PartitionState:
    state = consumer._subscription.add(item.topic, item.partition, start=position)
    state.move(position)
    consumer._assignment.partitions[item] = state
    return state


def fill(consumer: GroupConsumer, state: PartitionState, offsets: range) -> None:
    consumer._deliveries.buffer(state, some_columns(state.topic, state.partition, offsets), offsets.stop)


async def test_records_of_a_lost_partition_hold_up_no_commit_of_its_successor() -> None:
    """It was lost and assigned again while a read gathered: others have committed beyond what that gathered."""
    async with member() as consumer:
        fill(consumer, assign(consumer, FIRST, position=31), range(31, 32))

        async def load(*_: object, **__: object) -> bool:
            await consumer._assignment.lost([FIRST])
            assign(consumer, FIRST, position=60)
            return False

        consumer._load = load  # type: ignore[method-assign]
        assert [record.offset for record in await consumer.read(10)] == [31]
        assert consumer._deliveries.commit_limit(consumer._assignment.partitions[FIRST]) == 60


async def test_a_read_ends_where_a_partition_of_it_is_lost() -> None:
    """Assigned again it goes on from what is committed, which may lie below what the read has gathered."""
    async with member() as consumer:
        fill(consumer, assign(consumer, FIRST, position=31), range(31, 33))

        async def load(*_: object, **__: object) -> bool:
            await consumer._assignment.lost([FIRST])
            fill(consumer, assign(consumer, FIRST, position=20), range(20, 23))
            return True

        consumer._load = load  # type: ignore[method-assign]
        assert [record.offset for record in await consumer.read(5)] == [31, 32]
        assert [record.offset for record in await consumer.read(3)] == [20, 21, 22]


async def test_records_that_nobody_has_looked_at_are_not_given_back_to_a_successor() -> None:
    """A blocking loop may be left long after its partition was lost, and assigned again further on."""
    async with member() as consumer:
        fill(consumer, assign(consumer, FIRST, position=30), range(30, 40))
        records = consumer._deliveries.take(10)
        await consumer._assignment.lost([FIRST])
        consumer.give_back(records[5:])
        state = assign(consumer, FIRST, position=60)
        consumer.is_at(records[4])
        consumer.give_back(records[5:])
        assert state.position == consumer._deliveries.commit_limit(state) == 60


async def test_a_lost_membership_takes_what_was_being_assigned_with_it() -> None:
    """It was cancelled inside of the application's hook, so that the membership does not own it yet."""
    revoked: list[TopicPartition] = []
    async with member(on_revoked=revoked.extend) as consumer:
        assign(consumer, FIRST, position=0)
        assign(consumer, SECOND, position=0)
        await consumer._assignment.lost([FIRST])
        assert consumer.assignment == [] and consumer._assignment.partitions == {}
        assert revoked == [("t", 0), ("t", 1)]


@pytest.mark.parametrize("is_revoked", [True, False])
async def test_a_revoked_partition_waits_for_the_application_and_a_lost_one_does_not(is_revoked: bool) -> None:
    async with member() as consumer:
        fill(consumer, assign(consumer, FIRST, position=0), range(10))
        assert len(consumer._deliveries.take(5)) == 5
        committed: list[int] = []

        async def commit(positions: dict[AssignedPartition, Position], **_: object) -> dict[Any, LogClusterError]:
            committed.extend(place.offset for place in positions.values())
            return {}

        consumer._assignment.commits.commit = commit  # type: ignore[method-assign, assignment]
        handing_over = consumer._assignment.revoked if is_revoked else consumer._assignment.lost
        task = asyncio.ensure_future(handing_over([FIRST]))
        await asyncio.sleep(0.01)
        assert task.done() != is_revoked
        assert not consumer._deliveries.has_ready, "and it is given nothing more"
        consumer._deliveries.processed()
        await task
        assert consumer.assignment == []
        assert committed == ([5] if is_revoked else [])
