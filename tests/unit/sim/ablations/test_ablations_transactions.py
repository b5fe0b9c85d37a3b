"""Each ablation of transactions takes its safeguard away: shown on one id, one partition, one group at the bench."""

from __future__ import annotations

from support.broker.transaction_broker import Broker
from support.core.group_bench import Bench as GroupBench
from support.core.transaction_bench import Bench
from support.sim.ablations_support import make_partition, proves, proves_async

from logcluster.model.errors import LogClusterError, TransactionAborted, UnstableOffsetCommit
from logcluster.model.transactions import TransactionIdentity
from logcluster.record.builder import build_batch
from logcluster.record.header import read_header


def test_a_late_commit_ends_nothing_else() -> None:
    def is_kept() -> bool:
        bench = Bench()
        first = bench.init()
        bench.add(first, 0)
        second = bench.end(first)
        bench.tell()
        bench.add(second, 0)
        bench.end(first)
        return bench.state == "ongoing"

    proves("epoch-per-transaction", is_kept)


async def test_a_partition_takes_no_record_that_the_coordinator_refuses() -> None:
    async def is_kept() -> bool:
        broker = Broker()
        broker.coordinator.refusal = TransactionAborted()
        ack = await broker.produce(b"late", producer=(7, 0, 0), is_transactional=True)
        return bool(ack.error.code) and broker.partition.log.log_end_offset == 0

    await proves_async("enrolment-check", is_kept)


async def test_readers_of_committed_records_wait_for_the_end() -> None:
    async def is_kept() -> bool:
        broker = Broker()
        await broker.send(b"open", producer=(7, 0, 0))
        return await broker.read() == []

    await proves_async("last-stable-offset", is_kept)


async def test_a_late_marker_ends_nothing_else() -> None:
    async def is_kept() -> bool:
        broker = Broker()
        await broker.send(b"first", producer=(7, 0, 0))
        await broker.end("commit", producer=(7, 0))
        await broker.send(b"second", producer=(7, 1, 0))
        await broker.end("commit", producer=(7, 0))
        return 7 in broker.partition.producers.transactions.open

    await proves_async("marker-fence", is_kept)


def test_who_asks_again_is_told_the_same() -> None:
    def is_kept() -> bool:
        bench = Bench()
        first = bench.init()
        bench.add(first, 0)
        following = bench.end(first)
        try:
            return bench.end(first) == following
        except LogClusterError:
            return False

    proves("idempotent-end", is_kept)


def test_what_may_have_begun_is_aborted() -> None:
    def is_kept() -> bool:
        bench = Bench()
        first = bench.init()
        bench.add(first, 0)
        bench.end(first, continues=True)
        bench.tell()
        bench.pass_time(60_000)
        bench.expire()
        return bench.state == "aborting"

    proves("continued-transactions", is_kept)


def test_nobody_begins_at_an_offset_that_may_change() -> None:
    def is_kept() -> bool:
        bench = GroupBench(t=1)
        bench.join("a", "t")
        bench.commit_all("a", [bench.item("t-0", 8)], transaction=TransactionIdentity("pay", 7, 3))
        return isinstance(bench.fetch("t-0", require_stable=True)["t-0"], UnstableOffsetCommit)

    proves("stable-offsets", is_kept)


def test_a_follower_knows_what_is_open() -> None:
    batch = build_batch([(5, None, b"v", [])], producer_id=7, producer_epoch=0, base_sequence=0, is_transactional=True)

    def is_kept() -> bool:
        replica = make_partition().replica
        replica.record_producers(batch, [read_header(batch)], 0)
        return 7 in replica.producers.transactions.open

    proves("transactions-on-followers", is_kept)
