"""Offsets that come with a transaction, at the host of groups: who is asked first, and answers that come too late."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any, cast

import pytest
from support.broker.coordinator_bench import Roles, in_virtual_time, make_partition
from support.broker.coordinator_broker import Broker, running

from logcluster.broker.coordinators.groups.host import LocalGroupHost
from logcluster.core.coordinators.groups.coordinator import GroupCoordinator
from logcluster.core.coordinators.groups.requests import (
    CommitItem,
    CommitOffsets,
    FetchOffsets,
    GroupSettings,
    Topics,
)
from logcluster.core.metadata.records import TopicRecord
from logcluster.model.errors import (
    InvalidProducerEpoch,
    LogClusterError,
    NotCoordinator,
    ProducerFenced,
    TransactionAborted,
)
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.internal_topics import GROUP_TOPIC
from logcluster.model.transactions import Outcome, TransactionIdentity
from logcluster.wire.group_records import GroupRecordCodec

GROUPS_ID, ORDERS = TopicId(b"g" * 16), TopicId(b"o" * 16)
FIRST, SECOND = TransactionIdentity("pay", 7, 0), TransactionIdentity("pay", 7, 1)
TIMEOUT_MS = 5_000


class OneTopic:
    """`orders` has four partitions."""

    def matching(self, _regex):
        return []

    def size(self, name: str) -> tuple[TopicId, int] | None:
        return (ORDERS, 4) if name == "orders" else None

    def name(self, topic_id: TopicId) -> str | None:
        return "orders" if topic_id == ORDERS else None


class EndOffsets:
    async def beyond(self, _wanted: object) -> dict[TopicIdPartition, int]:
        return {}


class Scene:
    """A broker that coordinates groups, before a coordinator of transactions that answers when a test says so."""

    def __init__(self, broker: Broker) -> None:
        topics = cast(Topics, OneTopic())
        coordinator = GroupCoordinator(GroupSettings(), lambda: topics)
        self.broker = broker
        self.runtime = broker.build(coordinator, GroupRecordCodec())
        self.host = LocalGroupHost(
            coordinator,
            self.runtime,
            topic=cast(Any, None),
            topics=lambda: topics,
            end_offsets=cast(Any, EndOffsets()),
            classic=cast(Any, None),
            clock=broker.clock,
            add_to_transaction=self.add,
        )
        self.asked: list[tuple[TransactionIdentity, tuple[str, ...]]] = []
        self.answers = asyncio.Event()
        self.answers.set()
        self.refusal: LogClusterError | None = None
        self.number = 0
        self.runtime.start()
        broker.runtimes.append(self.runtime)
        partition = make_partition(broker.clock, topic=GROUP_TOPIC, topic_id=GROUPS_ID)
        broker.others[TopicIdPartition(GROUPS_ID, 0)] = partition
        broker.learn(TopicRecord(name=GROUP_TOPIC, topic_id=GROUPS_ID), broker.place(0, 1, 2, topic_id=GROUPS_ID))
        self.roles = Roles(partition)

    async def add(
        self,
        transaction: TransactionIdentity,
        *,
        partitions: Sequence[TopicIdPartition] = (),
        groups: Sequence[str] = (),
        is_announced: bool = False,
        timeout_ms: int,
    ) -> int:
        assert not partitions and 0 < timeout_ms <= TIMEOUT_MS
        self.asked.append((transaction, tuple(groups)))
        await self.answers.wait()
        if self.refusal is not None:
            raise self.refusal
        return self.number

    async def lead(self, epoch: int) -> None:
        self.roles.lead(epoch)
        await self.follow_up()

    async def follow_up(self) -> None:
        """The other replica keeps up, for as long as anything can happen by itself."""
        for _ in range(5):
            self.roles.commit()
            await self.broker.pass_time(20)

    async def done(self, task: asyncio.Task[Any]) -> Any:
        await self.follow_up()
        assert task.done()
        return task.result()

    def begin(self, offset: int, transaction: TransactionIdentity | None, partition: int = 0) -> asyncio.Task[Any]:
        item = CommitItem(topic="orders", topic_id=None, partition=partition, offset=offset)
        request = CommitOffsets(group="g", member_id=None, member_epoch=-1, items=(item,), transaction=transaction)
        return asyncio.ensure_future(self.host.commit(request, timeout_ms=TIMEOUT_MS))

    async def commit(self, offset: int, transaction: TransactionIdentity | None, partition: int = 0) -> Any:
        """The partition's error, or None."""
        return (await self.done(self.begin(offset, transaction, partition))).errors[0]

    async def end(self, transaction: TransactionIdentity, outcome: Outcome) -> None:
        ending = self.host.end_offsets(transaction, outcome, "g", timeout_ms=TIMEOUT_MS)
        await self.done(asyncio.ensure_future(ending))

    async def offsets(self) -> dict[int, Any]:
        """By partition, what is committed; the name of the error where somebody has to wait."""
        request = FetchOffsets(group="g", partitions=None, require_stable=True)
        found = await self.done(asyncio.ensure_future(self.host.fetch(request, timeout_ms=TIMEOUT_MS)))
        return {item.partition: type(item.error).__name__ if item.error else item.value.offset for item in found}


@asynccontextmanager
async def scene() -> AsyncIterator[Scene]:
    async with running() as broker:
        played = Scene(broker)
        await played.lead(1)
        yield played


@in_virtual_time
async def test_the_group_is_added_once_before_anything_is_held_back() -> None:
    async with scene() as played:
        played.answers.clear()
        committing = played.begin(5, FIRST)
        await played.follow_up()
        assert played.asked == [(FIRST, ("g",))]
        assert not committing.done() and await played.offsets() == {}
        played.answers.set()
        assert (await played.done(committing)).errors == (None,)
        assert await played.offsets() == {0: "UnstableOffsetCommit"}
        assert await played.commit(6, FIRST, partition=1) is None
        assert len(played.asked) == 1
        await played.end(FIRST, "commit")
        assert await played.offsets() == {0: 5, 1: 6}
        assert played.host.committed_count == 2
        await played.commit(7, SECOND)
        assert played.asked[1:] == [(SECOND, ("g",))]


@in_virtual_time
async def test_what_the_group_refuses_makes_it_part_of_no_transaction() -> None:
    async with scene() as played:
        assert await played.commit(5, FIRST, partition=9) is not None
        assert played.asked == []


@in_virtual_time
async def test_what_the_coordinator_of_transactions_refuses_is_not_held_back() -> None:
    async with scene() as played:
        played.refusal = ProducerFenced("another one")
        with pytest.raises(ProducerFenced):
            await played.commit(5, FIRST)
        assert await played.offsets() == {}


@in_virtual_time
@pytest.mark.parametrize(
    ("ended", "outcome", "error"),
    [
        (FIRST, "abort", TransactionAborted),
        (FIRST, "commit", InvalidProducerEpoch),
        (SECOND, "commit", InvalidProducerEpoch),
    ],
)
async def test_an_answer_that_comes_after_the_end_counts_no_more(
    ended: TransactionIdentity, outcome: Outcome, error: type[LogClusterError]
) -> None:
    """Nobody would ever end it again, and the group would wait for ever."""
    async with scene() as played:
        played.answers.clear()
        committing = played.begin(5, FIRST)
        await played.follow_up()
        await played.end(ended, outcome)
        played.answers.set()
        with pytest.raises(error):
            await played.done(committing)
        assert await played.offsets() == {}


@in_virtual_time
async def test_a_repeated_end_of_the_transaction_before_does_not_refuse_the_next_one() -> None:
    async with scene() as played:
        played.answers.clear()
        committing = played.begin(5, SECOND)
        await played.follow_up()
        await played.end(FIRST, "commit")
        played.answers.set()
        assert (await played.done(committing)).errors == (None,)


@in_virtual_time
async def test_the_next_transaction_waits_for_the_end_of_the_last_one_and_is_not_refused() -> None:
    async with scene() as played:
        assert await played.commit(5, FIRST) is None
        played.answers.clear()  # as the coordinator does until it has told everybody
        committing = played.begin(6, SECOND)
        await played.follow_up()
        assert played.asked[1:] == [(SECOND, ("g",))]
        await played.end(FIRST, "commit")
        played.answers.set()
        assert (await played.done(committing)).errors == (None,)
        await played.end(SECOND, "commit")
        assert await played.offsets() == {0: 6}


@in_virtual_time
async def test_an_answer_to_an_earlier_leadership_counts_no_more() -> None:
    """Another broker may have led the shard in between, and have heard of the end."""
    async with scene() as played:
        played.answers.clear()
        committing = played.begin(5, FIRST)
        await played.follow_up()
        await played.lead(2)
        played.answers.set()
        with pytest.raises(NotCoordinator):
            await played.done(committing)
        assert await played.offsets() == {}
        assert await played.commit(5, FIRST) is None


@in_virtual_time
async def test_a_deposed_leader_does_not_say_that_nothing_is_held_back() -> None:
    async with scene() as played:
        ending = asyncio.ensure_future(played.host.end_offsets(FIRST, "commit", "g", timeout_ms=TIMEOUT_MS))
        await played.broker.pass_time()  # nobody follows
        assert not ending.done()
        played.roles.follow(2)
        with pytest.raises(NotCoordinator):
            await ending


@in_virtual_time
async def test_a_repeated_end_does_not_end_the_next_transaction_of_the_same_epoch() -> None:
    async with scene() as played:
        for number, offset in enumerate((5, 6)):
            played.number = number
            assert await played.commit(offset, FIRST) is None
            assert await played.commit(offset + 1, FIRST, partition=1) is None, "it is part of the transaction by now"
            assert len(played.asked) == number + 1
            for ended in range(number):
                await played.end(FIRST._replace(number=ended), "commit")
            assert set((await played.offsets()).values()) == {"UnstableOffsetCommit"}
            await played.end(FIRST._replace(number=number), "abort" if number else "commit")
        assert await played.offsets() == {0: 5, 1: 6}


@in_virtual_time
async def test_a_repeated_end_does_not_refuse_what_the_next_transaction_of_the_epoch_brings() -> None:
    async with scene() as played:
        for number, outcome in ((1, "refused"), (2, "taken")):
            played.number = number
            played.answers.clear()
            committing = played.begin(5, FIRST)
            await played.follow_up()
            await played.end(FIRST._replace(number=1), "commit")
            played.answers.set()
            if outcome == "taken":
                assert (await played.done(committing)).errors == (None,)
            else:
                with pytest.raises(InvalidProducerEpoch):
                    await played.done(committing)
