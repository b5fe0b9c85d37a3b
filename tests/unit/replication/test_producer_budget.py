"""Which producers a broker admits and forgets when their state takes much memory."""

import tracemalloc
from types import SimpleNamespace

import pytest

from logcluster.broker.replication.maintenance import ReplicaMaintenance
from logcluster.core.replication.producer_budget import (
    ENTRY_BYTES,
    IDLE_MS_MIN,
    KEPT_COUNT,
    RETRY_WINDOW_MS,
    ProducerBudget,
)
from logcluster.core.replication.producer_state import ProducerStates
from logcluster.core.rights.pools import Pool
from logcluster.model.errors import Overloaded

LATER_MS = 20 * IDLE_MS_MIN


class Broker:
    """One partition, and a share of eight producers. A producer's ID is also the offset of its batch."""

    started_ms = 0

    def __init__(self, *, has_users=True, producers_max=1_000):
        self.pool = Pool("producers", 16 * ENTRY_BYTES, has_shares=lambda: has_users)
        self.budget, self.states = ProducerBudget(self.pool), ProducerStates(producers_max=producers_max)

    def write(self, user, ids, now_ms=0, sequence=0):
        for one in ids:
            self.states.record(one, 0, sequence, base_offset=one, last_offset=one, timestamp_ms=0, now_ms=now_ms)
            self.states.get(one).user = user

    def sweep(self, now_ms, high_watermark=1_000):
        for _ in range(10):
            self.budget.sweep(self.states, high_watermark, now_ms)
            self.budget.end_sweep(now_ms)
        return [one for one, _ in self.states.entries()]

    def charge(self, now_ms=0):
        self.budget.charge("ann", self.states, now_ms=now_ms, wall_ms=now_ms + self.started_ms)


def test_the_size_of_an_entry_is_realistic():
    states = ProducerStates()
    tracemalloc.start()
    for n in range(10_000, 15_000):
        states.record(n // 5, 0, n, base_offset=n + 1, last_offset=n + 2, timestamp_ms=n + 3, now_ms=n + 4)
    size_bytes = tracemalloc.get_traced_memory()[0]
    tracemalloc.stop()
    assert size_bytes / len(states) == pytest.approx(ENTRY_BYTES, rel=0.2)


def test_only_the_oldest_producers_of_a_user_near_its_share_expire_early():
    broker = Broker()
    broker.write("bob", [0])
    broker.write("ann", range(1, 7))
    assert len(broker.sweep(LATER_MS)) == 7
    broker.write("ann", [7, 8], LATER_MS - 2 * IDLE_MS_MIN)
    assert broker.sweep(LATER_MS) == [0, 7, 8]
    assert broker.pool.held_by("ann") == 2 * ENTRY_BYTES


@pytest.mark.parametrize("reason", ["recent", "uncommitted", "transaction", "fenced", "node"])
def test_a_producer_that_may_still_retry_never_expires_early(reason):
    broker = Broker()
    broker.write("" if reason == "node" else "ann", range(9), sequence=-1 if reason == "fenced" else 0)
    for one in range(9 if reason == "transaction" else 0):
        broker.states.record_transactional(one, one)
    assert len(broker.sweep(IDLE_MS_MIN if reason == "recent" else LATER_MS, 0 if reason == "uncommitted" else 9)) == 9


def test_a_follower_keeps_the_latest_producers_of_each_partition():
    broker = Broker()
    broker.write(None, range(KEPT_COUNT + 5))
    assert broker.sweep(LATER_MS) == list(range(5, KEPT_COUNT + 5))
    broker.charge()


@pytest.mark.parametrize("options", [{"has_users": False}, {"producers_max": 20}])
def test_nobody_is_refused_without_users_or_if_the_state_does_not_grow(options):
    broker = Broker(**options)
    broker.write("ann", range(20))
    broker.sweep(0)
    broker.charge(now_ms=RETRY_WINDOW_MS)


@pytest.mark.parametrize("user", ["ann", None])
def test_a_full_partition_refuses_a_new_producer_instead_of_forgetting_one_that_may_retry(user):
    broker = Broker(has_users=False, producers_max=20)
    broker.write(user, range(20))
    with pytest.raises(Overloaded, match="20 producers within 60 s"):
        broker.charge(now_ms=RETRY_WINDOW_MS - 1)
    broker.charge(now_ms=RETRY_WINDOW_MS)


def test_producers_that_a_restart_has_loaded_do_not_keep_new_ones_out():
    broker = Broker(has_users=False, producers_max=20)
    broker.write(None, range(20))
    broker.started_ms = RETRY_WINDOW_MS
    broker.charge()


@pytest.mark.parametrize(("leader_id", "count"), [(None, 9), (0, 0)])
async def test_producers_do_not_expire_early_while_their_partition_has_no_leader(leader_id, count):
    broker = Broker()
    broker.write("ann", range(9))
    maintenance = SimpleNamespace(
        _hosted=[SimpleNamespace(producers=broker.states, leader_id=leader_id, high_watermark=9)]
    )
    for _ in range(2):
        await ReplicaMaintenance._sweep_producers(maintenance, broker.budget, LATER_MS)
    assert len(broker.states) == count
