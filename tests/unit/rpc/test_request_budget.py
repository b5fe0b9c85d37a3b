"""Which requests get memory, in which order, and which connections lose it."""

import asyncio

import pytest

from logcluster.core.rights.pools import Pool
from logcluster.model.caller import NOBODY
from logcluster.model.limits import MIB
from logcluster.rpc import request_budget
from logcluster.rpc.lane.unsent_output import UnsentOutput
from logcluster.rpc.request_budget import RequestBudget, UnauthenticatedPool


class Bench:
    """A budget with 96 MiB for ordinary requests and 160 MiB for large ones."""

    def __init__(self):
        self.budget = RequestBudget(256 * MIB)
        self.granted, self.stalled = [], []

    def reserve(self, client, size_mib):
        def stalled():
            self.stalled.append(client)
            lease.release()

        lease = self.budget.reserve(
            NOBODY._replace(client_id=client),
            size_mib * MIB,
            on_granted=lambda: self.granted.append(client),
            on_stalled=stalled,
        )
        return lease


async def test_requests_beyond_the_budget_wait_and_are_granted_in_order():
    bench = Bench()
    a, b, c, gone, d = (bench.reserve(client, 70) for client in ("a", "b", "c", "gone", "d"))
    assert (bench.budget.size_bytes, bench.budget.waiting_count) == (140 * MIB, 3)
    for lease in (gone, a, a):
        lease.release()
    assert bench.granted == ["c"]
    for lease in (b, c, d):
        lease.release()
    assert (bench.granted, bench.budget.size_bytes) == (["c", "d"], 0)


async def test_large_requests_do_not_delay_smaller_ones():
    bench = Bench()
    leases = [bench.reserve("a", 80), bench.reserve("b", 70), bench.reserve("c", 70), bench.reserve("d", 10)]
    assert [lease.is_granted for lease in leases] == [True, True, False, True]
    assert bench.reserve("e", 1).is_granted


async def test_one_client_gets_half_of_a_share():
    bench = Bench()
    assert sum(bench.reserve("greedy", 1).is_granted for _ in range(200)) == 48
    assert bench.reserve("other", 1).is_granted


async def test_a_request_larger_than_the_budget_is_granted_alone():
    bench = Bench()
    first, huge = bench.reserve("a", 10), bench.reserve("b", 500)
    assert not huge.is_granted
    first.release()
    assert huge.is_granted


@pytest.mark.parametrize("is_contended", [True, False])
async def test_only_a_request_that_stalls_while_others_wait_is_ended(monkeypatch, is_contended):
    monkeypatch.setattr(request_budget, "STALL_CHECK_INTERVAL_MS", 0)
    bench = Bench()
    slow, quick, arrived = (bench.reserve(client, 48) for client in ("slow", "quick", "arrived"))
    arrived.is_arriving = False
    if is_contended:
        bench.reserve("waiting", 48)
    for _ in range(8):
        slow.received_bytes += 1024
        quick.received_bytes += 4 * MIB
        await asyncio.sleep(0)
    assert (bench.stalled, bench.granted) == ((["slow"], ["waiting"]) if is_contended else ([], []))


def test_the_largest_unauthenticated_holder_is_evicted():
    pool, evicted = UnauthenticatedPool(100), []
    small, large, login = (lambda name=name: evicted.append(name) for name in ("small", "large", "login"))
    pool.hold(small, 30)
    pool.hold(large, 50)
    pool.hold(large, 70)
    assert not evicted
    pool.hold(login, 1)
    assert (evicted, pool.size_bytes) == (["large"], 31)


async def test_the_clients_of_one_user_leave_a_quarter_to_other_users():
    budget = RequestBudget(256 * MIB)

    def granted(user):
        callers = [NOBODY._replace(principal=user, client_id=str(number)) for number in range(100)]
        return sum(budget.reserve(one, MIB, on_granted=bool, on_stalled=bool).is_granted for one in callers)

    assert [granted("first"), granted("second"), granted("third")] == [72, 12, 3]


async def test_stalled_requests_are_ended_only_until_none_waits(monkeypatch):
    monkeypatch.setattr(request_budget, "STALL_CHECK_INTERVAL_MS", 0)
    bench = Bench()
    for client, received_bytes in (("far", 9), ("begun", 1), ("half", 5), ("waiting", 0)):
        bench.reserve(client, 48).received_bytes = received_bytes
    for _ in range(8):
        await asyncio.sleep(0)
    assert (bench.stalled, bench.granted) == (["begun"], ["waiting"])


def test_a_slow_reader_of_a_large_response_stalls_only_after_it_has_stopped():
    output, stalls = UnsentOutput(Pool("limit", MIB), "user"), []
    for read_kb in (0, 100, 100, 100, 200, 200, 200, 200, 200, 200):
        output.count(8 * MIB - read_kb * 1_000)
        stalls.append(output.check_stalled())
    assert stalls == [False] * 9 + [True]


async def test_the_oldest_slow_request_is_spared_while_it_advances(monkeypatch):
    monkeypatch.setattr(request_budget, "STALL_CHECK_INTERVAL_MS", 0)
    bench = Bench()
    leases = [bench.reserve(str(number), 40) for number in range(40)]
    for _ in range(8):
        for lease in leases:
            lease.received_bytes += 10_000
        await asyncio.sleep(0)
    assert bench.stalled[:3] == ["1", "2", "3"] and "0" not in bench.stalled
