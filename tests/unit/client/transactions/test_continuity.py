"""When a producer says that its next transaction continues the last one, and what it does when that was wrong."""

from __future__ import annotations

import pytest
from support.client.transaction_cluster import TransactionCluster

from logcluster.client.transactions import instance
from logcluster.client.transactions.continuity import Continuity
from logcluster.model.limits import TRANSACTION_PAUSE_MS_MAX
from logcluster.model.transactions import TransactionIdentity

HERE = frozenset({("t", b"id", 0)})
THERE = frozenset({("t", b"id", 1)})


def named(epoch: int) -> TransactionIdentity:
    return TransactionIdentity("t1", 7, epoch)


def test_transactions_in_the_same_places_without_a_pause_continue_one_another() -> None:
    continuity = Continuity()
    found = []
    for epoch, places in enumerate([HERE, HERE, HERE, THERE, THERE, frozenset(), frozenset()]):
        assert not continuity.must_resume(epoch)
        found.append(continuity.ends(named(epoch), places, epoch))
        assert continuity.ends(named(epoch), places, epoch) == found[-1], "asked again, it is the same"
    assert found == [False, True, True, False, True, False, False]


def test_after_a_pause_nothing_is_continued() -> None:
    continuity = Continuity()
    now_ms, pause_ms = 0, TRANSACTION_PAUSE_MS_MAX
    for epoch in range(3):
        assert not continuity.must_resume(now_ms), "nothing was promised"
        assert not continuity.ends(named(epoch), HERE, now_ms)
        now_ms += pause_ms
    assert not continuity.must_resume(now_ms - 1)
    assert continuity.ends(named(3), HERE, now_ms)
    assert not continuity.must_resume(now_ms + pause_ms - 1)
    assert continuity.must_resume(now_ms + pause_ms)
    continuity.resumed()
    assert not continuity.must_resume(now_ms + pause_ms)


async def test_a_producer_that_paused_too_long_begins_anew(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = TransactionCluster()
    cluster.add_topic("t", 2)
    async with cluster.client() as client, client.producer(transactional_id="t1") as producer:

        async def write(*partitions: int) -> None:
            async with producer.transaction() as txn:
                for partition in partitions:
                    txn.send_nowait("t", b"v", partition=partition)

        for partitions in ((0, 1), (1, 0), (0,), (0,)):
            await write(*partitions)
        assert (cluster.continued, cluster.resumed_count) == ([False, True, False, True], 0)
        monkeypatch.setattr(instance.Continuity, "must_resume", lambda *_: True)
        await write(0)
        assert cluster.resumed_count == 1
    assert [len(records) for records in cluster.committed("t")] == [5, 2]
