"""Offsets that are committed with transactions: every record counts in one transaction, whatever is aborted."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Callable, Collection, Mapping
from contextlib import asynccontextmanager, suppress
from typing import Any, cast

import pytest
from support.client.consumers import fill, make
from support.client.fake_cluster import FakeCluster

from logcluster.client.group.commits import Position
from logcluster.client.group.consumer import GroupConsumer
from logcluster.client.group.membership import AssignedPartition
from logcluster.client.records import ConsumerRecord
from logcluster.model.errors import InvalidRequest, InvalidTransactionState, LogClusterError, PartitionNotAssigned
from logcluster.model.ids import TopicPartition
from logcluster.model.transactions import Outcome, TransactionIdentity

Places = dict[AssignedPartition, Position]


class OopsError(Exception):
    """Something goes wrong in the application."""


class Group:
    """The coordinator, in the place of a member's `Commits`."""

    def __init__(self) -> None:
        self.committed: Places = {}
        self.pending: Places = {}
        self.unstable: set[AssignedPartition] = set()
        self.plain_commits: list[Places] = []
        self.fetched: list[list[AssignedPartition]] = []

    async def commit(self, positions: Places, **_: object) -> dict[AssignedPartition, LogClusterError]:
        self.plain_commits.append(positions)
        self.committed |= positions
        return {}

    async def commit_with(self, _transaction: TransactionIdentity, positions: Places) -> None:
        await asyncio.sleep(0)
        self.pending |= positions

    async def fetch(self, partitions: Collection[AssignedPartition], **_: object) -> Mapping[AssignedPartition, Any]:
        self.fetched.append(sorted(partitions))
        return {item: self.committed.get(item) for item in partitions if item not in self.unstable}


class Scene:
    """A consumer of a group, and a producer's transactions, of which only the outputs are kept."""

    def __init__(self, cluster: FakeCluster, consumer: GroupConsumer) -> None:
        self.cluster = cluster
        self.consumer = consumer
        self.assignment = consumer._assignment
        self.group = Group()
        self.assignment.commits = cast(Any, self.group)
        self.assignment.member.start = lambda: None  # type: ignore[method-assign]
        self.assignment.member.leave = self._leave  # type: ignore[method-assign]
        self.assignment.membership.member_epoch = 1
        self.items = [
            AssignedPartition("t", cluster.topic_ids["t"], number) for number in range(len(cluster.topics["t"]))
        ]
        self.outputs: list[tuple[int, int]] = []
        """Partition and offset of the records that were processed in transactions that count."""

    async def _leave(self) -> None:
        """Nobody is told."""

    @asynccontextmanager
    async def transaction(self, *, is_bound: bool = True) -> AsyncIterator[Callable[[ConsumerRecord], None]]:
        """As `producer.transaction(consumer)`; gives what sends an output."""
        offsets = self.consumer.transactional_offsets
        sent: list[tuple[int, int]] = []
        if is_bound:
            offsets.bind()
        try:
            yield lambda record: sent.append((record.partition, record.offset))
            await offsets.commit(TransactionIdentity("pay", 7, 0))
        except BaseException:
            self.group.pending.clear()
            await offsets.ended("abort")
            raise
        self.group.committed |= self.group.pending
        self.group.pending.clear()
        self.outputs += sent
        await offsets.ended("commit")

    async def process(self, record: ConsumerRecord, *, fails: bool = False) -> None:
        """One record in a transaction of its own; the exception is swallowed."""
        with suppress(OopsError):
            async with self.transaction() as send:
                send(record)
                if fails:
                    raise OopsError

    def offsets(self) -> dict[int, int]:
        return {item.partition: place.offset for item, place in sorted(self.group.committed.items())}


@asynccontextmanager
async def scene(partitions: int = 1, count: int = 20, **options: Any) -> AsyncIterator[Scene]:
    cluster = make(partitions, count)
    async with cluster.client() as client:
        made = client.consumer("t", group="g", start="earliest", **options)
        assert isinstance(made, GroupConsumer)
        played = Scene(cluster, made)
        async with made:
            await played.assignment.assigned(played.items)
            yield played


def everything(partitions: int, count: int) -> list[tuple[int, int]]:
    return [(partition, offset) for partition in range(partitions) for offset in range(count)]


# -- after an abort --------------------------------------------------------------------------------------------------


async def test_the_loop_gets_the_records_of_an_aborted_transaction_again() -> None:
    async with scene() as played:
        seen: list[int] = []
        async for record in played.consumer:
            seen.append(record.offset)
            await played.process(record, fails=seen in ([0], [0, 0, 1, 2, 3]))
            if len(played.outputs) == 6:
                break
        assert seen == [0, 0, 1, 2, 3, 3, 4, 5]
        assert played.outputs == everything(1, 6)
        assert played.offsets() == {0: 6}


@pytest.mark.parametrize("seed", range(12))
async def test_whatever_is_aborted_nothing_is_skipped_and_nothing_counts_twice(seed: int) -> None:
    """Transactions of any length, begun in the loop or around it, over records, batches and lists."""
    generator = random.Random(seed)

    async with scene(3, 40) as played:
        total = everything(3, 40)

        async def some(record_count: int) -> AsyncIterator[ConsumerRecord]:
            """The next records, in one of the ways that there are."""
            consumer = played.consumer
            match generator.randrange(4):
                case 0:
                    async for record in consumer:
                        yield record
                        record_count -= 1
                        if record_count == 0:
                            return
                case 1:
                    async for records in consumer.batches(max_records=record_count):
                        for record in records:
                            yield record
                        return
                case 2:
                    async for columns in consumer.columns(max_records=record_count):
                        for record in columns.records():
                            yield record
                        return
                case _:
                    for record in await consumer.read(record_count, timeout_ms=20):
                        yield record

        while len(played.outputs) < len(total):
            with suppress(OopsError):
                async with played.transaction() as send:
                    async for record in some(generator.randint(1, min(25, len(total) - len(played.outputs)))):
                        send(record)
                        if generator.random() < 0.03:
                            raise OopsError
                    if generator.random() < 0.3:
                        raise OopsError
        assert sorted(played.outputs) == total
        for partition in range(3):
            found = [offset for number, offset in played.outputs if number == partition]
            assert found == sorted(found)
        assert played.offsets() == {0: 40, 1: 40, 2: 40}


async def test_records_in_hand_cannot_be_processed_again_in_place() -> None:
    """They come again; a second transaction with them would make them count twice."""
    async with scene() as played:
        has_failed = False
        async for record in played.consumer:
            is_first = record.offset == 2 and not has_failed
            await played.process(record, fails=is_first)
            if is_first:
                has_failed = True
                for _ in range(2):
                    with pytest.raises(InvalidTransactionState, match="delivered again"):
                        async with played.transaction() as send:
                            send(record)
            if len(played.outputs) == 4:
                break
        assert played.outputs == everything(1, 4)


async def test_an_abort_without_new_records_leaves_the_next_transaction_alone() -> None:
    async with scene() as played:
        async for record in played.consumer:
            await played.process(record)
            with suppress(OopsError):
                async with played.transaction():
                    raise OopsError
            async with played.transaction():
                pass
            if record.offset == 2:
                break
        assert played.outputs == everything(1, 3)


async def test_an_outcome_that_is_known_late_takes_the_next_record_back_too() -> None:
    """Nobody knew whether the first transaction was committed; the next one finds out that it was not."""
    async with scene() as played:
        offsets = played.consumer.transactional_offsets
        identity = TransactionIdentity("pay", 7, 0)
        async for record in played.consumer:
            if record.offset == 0 and not played.outputs:
                await offsets.commit(identity)
                break
        async for record in played.consumer:
            if record.offset == 1 and not played.outputs:
                offsets.bind()
                await offsets.ended("abort")
                with pytest.raises(InvalidTransactionState):
                    await offsets.commit(identity)
                await offsets.ended("abort")
                continue
            await played.process(record)
            if len(played.outputs) == 3:
                break
        assert played.outputs == everything(1, 3)


@pytest.mark.parametrize("outcome", ["commit", "abort"])
async def test_records_of_a_transaction_that_could_not_begin_come_again(outcome: Outcome) -> None:
    """Nobody knows how the one before it has ended, and that is why."""
    async with scene() as played:
        offsets = played.consumer.transactional_offsets
        identity = TransactionIdentity("pay", 7, 0)
        assert [record.offset for record in await played.consumer.read(3)] == [0, 1, 2]
        await offsets.commit(identity)
        assert [record.offset for record in await played.consumer.read(2)] == [3, 4]
        offsets.not_begun()
        with pytest.raises(InvalidTransactionState):
            await offsets.commit(identity)
        assert [record.offset for record in await played.consumer.read(1)] == [3]
        await offsets.ended(outcome)
        if outcome == "abort":
            with pytest.raises(InvalidTransactionState):
                await offsets.commit(identity)
        else:
            await offsets.commit(identity)
            assert played.group.pending[played.items[0]].offset == 4
            await offsets.ended("commit")
        assert [record.offset for record in await played.consumer.read(1)] == [4 if outcome == "commit" else 0]


async def test_what_is_committed_of_a_named_offset_is_where_an_abort_leads() -> None:
    async with scene() as played:
        offsets = played.consumer.transactional_offsets
        assert [record.offset for record in await played.consumer.read(6)] == list(range(6))
        await offsets.commit(TransactionIdentity("pay", 7, 0), {("t", 0): 4}, metadata="m")
        assert played.group.pending == {played.items[0]: Position(4, None, "m")}
        await offsets.ended("commit")
        assert played.consumer.committed() == {("t", 0): 4}
        assert played.consumer.position(0) == 6
        await offsets.ended("abort")
        assert [record.offset for record in await played.consumer.read(2)] == [4, 5]


async def test_an_abort_undoes_a_seek_of_its_transaction_and_no_earlier_one() -> None:
    async with scene() as played:
        consumer, offsets = played.consumer, played.consumer.transactional_offsets
        for record in await consumer.read(3):
            await played.process(record)
        await consumer.seek(10)
        offsets.bind()
        assert [record.offset for record in await consumer.read(2)] == [10, 11]
        await consumer.seek(15)
        assert [record.offset for record in await consumer.read(1)] == [15]
        await offsets.ended("abort")
        assert [record.offset for record in await consumer.read(1)] == [10]


async def test_an_abort_does_not_lead_back_to_what_retention_has_deleted() -> None:
    """It would be out of range again, and the consumer go to a newer end of the log."""
    async with scene(on_out_of_range="latest") as played:
        offsets, (model,) = played.consumer.transactional_offsets, played.cluster.topics["t"]
        offsets.bind()
        assert len(await played.consumer.read(20)) == 20
        model.log_start_offset = 25
        fill(model, 10)
        reading = asyncio.ensure_future(played.consumer.read(1))
        while played.consumer.position(0) != 30:
            await asyncio.sleep(0.001)
        fill(model, 1)
        (record,) = await reading
        await offsets.ended("abort")
        fill(model, 1)
        assert (await played.consumer.read(1))[0].offset == record.offset == 30


# -- nothing else commits --------------------------------------------------------------------------------------------


async def test_from_the_first_transaction_on_nothing_else_commits() -> None:
    async with scene(auto_commit_interval_ms=1) as played:
        consumer = played.consumer
        consumer.transactional_offsets.bind()
        await consumer.transactional_offsets.ended("abort")
        async for record in consumer:
            await asyncio.sleep(0.005)
            if record.offset == 5:
                break
        with pytest.raises(InvalidRequest, match="through transactions"):
            await consumer.commit()
        with pytest.raises(InvalidRequest, match="through transactions"):
            await consumer.process(lambda record: None)
        consumer._deliveries.processed()
        await played.assignment.revoked(played.items)
    assert played.group.plain_commits == []


async def test_before_the_first_transaction_the_consumer_commits_as_ever() -> None:
    async with scene(auto_commit_interval_ms=1) as played:
        assert len(await played.consumer.read(3)) == 3
        await played.consumer.read(1)
    assert [place.offset for place in played.group.plain_commits[-1].values()] == [3]


async def test_a_consumer_that_is_closed_or_runs_handlers_takes_part_in_no_transaction() -> None:
    async with scene() as played:
        consumer = played.consumer

        async def handle(_record: ConsumerRecord) -> None:
            consumer.transactional_offsets.bind()

        with pytest.raises(InvalidRequest, match="`process` commits"):
            await consumer.process(handle)
    with pytest.raises(InvalidRequest, match="not open"):
        consumer.transactional_offsets.bind()


# -- partitions that come and go -------------------------------------------------------------------------------------


async def test_records_of_a_partition_that_was_lost_make_the_transaction_abort() -> None:
    """Its next owner processes them; without their offsets the outputs would count twice."""
    async with scene(2) as played:
        records = await played.consumer.read(30)
        assert {record.partition for record in records} == {0, 1}
        with pytest.raises(PartitionNotAssigned, match="t-0, t-1"):
            async with played.transaction() as send:
                send(records[0])
                await played.assignment.lost([])
                await played.assignment.assigned(played.items)
        assert played.outputs == []
        with pytest.raises(InvalidTransactionState):
            async with played.transaction() as send:
                send(records[0])
        async for record in played.consumer:
            await played.process(record)
            if len(played.outputs) == 40:
                break
        assert sorted(played.outputs) == everything(2, 20)


async def test_a_partition_that_was_lost_with_nothing_in_hand_is_forgotten() -> None:
    async with scene(2) as played:
        async for record in played.consumer:
            await played.process(record)
            if len(played.outputs) == 25:
                break
        await played.assignment.lost([])
        await played.assignment.assigned(played.items)
        async for record in played.consumer:
            await played.process(record)
            if len(played.outputs) == 40:
                break
        assert sorted(played.outputs) == everything(2, 20)


async def test_a_partition_that_is_called_back_waits_for_the_end_of_the_transaction() -> None:
    async with scene(2) as played:
        consumer = played.consumer
        handing_over = None
        async with played.transaction() as send:
            async for record in consumer:
                send(record)
                if handing_over is None:
                    given_up = played.items[record.partition]
                    handing_over = asyncio.ensure_future(played.assignment.revoked([given_up]))
                    await asyncio.sleep(0.01)
                elif record.partition != given_up.partition:
                    break
            await asyncio.sleep(0.01)
            assert not handing_over.done(), "one of its records is part of the transaction"
        consumer._deliveries.processed()
        await handing_over
        assert played.offsets()[given_up.partition] == 1
        assert consumer.assignment == [TopicPartition("t", 1 - given_up.partition)]


async def test_a_place_that_a_transaction_may_change_is_waited_for_and_others_are_not() -> None:
    async with scene(3) as played:
        assignment, group = played.assignment, played.group
        await assignment.lost([])
        group.committed = {played.items[0]: Position(7, None)}
        group.unstable = {played.items[0], played.items[1]}
        await assignment.assigned(played.items)
        assert played.consumer.assignment == [("t", 2)]
        assert assignment.is_waiting and not played.consumer.is_settled
        await assignment.look_again()
        assert played.consumer.assignment == [("t", 2)]
        await assignment.revoked([played.items[1]])
        group.unstable, group.committed = set(), {played.items[0]: Position(9, None)}
        await assignment.look_again()
        assert group.fetched[-1] == [played.items[0]]
        assert played.consumer.assignment == [("t", 2), ("t", 0)] and not assignment.is_waiting
        assert played.consumer.position(0) == 9
