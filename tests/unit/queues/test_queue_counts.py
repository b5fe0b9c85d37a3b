"""Everything that happens to records is counted, once."""

from support.core.queue_bench import Bench

from logcluster.core.queues import counts
from logcluster.core.queues.counts import CountBook
from logcluster.model.ids import TopicId
from logcluster.model.queues import DeadLetterBatch
from logcluster.model.transactions import TransactionIdentity


def test_every_delivery_ends_in_one_way():
    bench = Bench([None] * 10, retry_delays_ms=(0,), lock_duration_ms=1_000, failure_count_limit=3)
    found = bench.queue._counts
    bench.read()
    bench.acquire()
    bench.settle("accept", [0, 1])
    bench.settle("release", [2], reason="busy")
    bench.settle("release", [3], is_returned=True)
    bench.settle("reject", [4])
    bench.settle("renew", [5])
    bench.wait(1_000)
    assert (found.delivered, found.accepted, found.failed, found.returned, found.rejected, found.lost) == (
        10, 2, 1, 1, 1, 5,
    )  # fmt: skip
    assert found.redelivered == 0
    assert bench.acquire() == [2, 3, 5, 6, 7, 8, 9]
    assert (found.delivered, found.redelivered) == (17, 7)
    bench.queue.end_session("s", bench.now_ms, bench.wall_ms)
    assert found.lost == 12


def test_records_that_nobody_could_process_are_counted():
    bench = Bench([None] * 3)
    found = bench.queue._counts
    bench.read()
    bench.acquire()
    bench.settle("reject", [0, 1, 2])
    assert bench.queue.decide(2, "drop")
    batch = DeadLetterBatch(
        producer_id=7, producer_epoch=0, base_sequence=0, topic="dlq.g", topic_id=TopicId(bytes(16)), partition=0,
        offsets=(0, 1),
    )  # fmt: skip
    bench.queue.letters.begin(batch)
    assert found.dead_lettered == 0
    bench.queue.letters.finish()
    assert (found.dead_lettered, found.dropped) == (2, 1)


def test_what_is_accepted_in_a_transaction_counts_when_that_is_committed():
    bench = Bench([None] * 3)
    found = bench.queue._counts
    bench.read()
    bench.acquire()
    done, undone = TransactionIdentity("a", 7, 0), TransactionIdentity("a", 7, 1)
    bench.accept_in(done, [0, 1])
    bench.accept_in(undone, [2])
    assert found.accepted == 0
    bench.end(undone, "abort")
    bench.end(done, "commit")
    assert (found.accepted, found.returned) == (2, 1)


def test_counts_outlive_the_leadership_and_are_bounded(monkeypatch):
    monkeypatch.setattr(counts, "QUEUES_MAX", 2)
    book = CountBook()
    book.of("a", "jobs").accepted = 5
    assert book.of("a", "jobs").accepted == 5
    book.of("b", "jobs")
    book.of("c", "jobs")
    assert list(book.by_queue) == [("b", "jobs"), ("c", "jobs")]
