"""Counts, purges, routed endings and expiry without workers, at a leader with a real log."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from functools import partial

import pytest
from support.broker.coordinator_bench import TOPIC_ID, in_virtual_time
from support.broker.queue_broker import TOPIC, QueueBroker

from logcluster.broker.queues import routing, window
from logcluster.broker.queues.expiry import GRACE_MS
from logcluster.broker.queues.group_queues import CHECK_INTERVAL_MS, IDLE_MS
from logcluster.core.metadata.config_keys import DAY_MS, INT64_MAX
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.core.queues import ended_records, queue_partition, routes
from logcluster.model.errors import LeaderNotAvailable, LogClusterError, QueueFull, RequestTimedOut
from logcluster.model.routing.messages import REPEAT
from logcluster.record.batch import iterate_headers
from logcluster.record.builder import build_batch
from logcluster.record.expiry import expiry_header
from logcluster.wire.gen.logcluster.v1 import queues_pb2 as pb

ITEM = pb.PartitionSettlements(topic=TOPIC, partition=0)
ROUTE = {"end_action": "route", "expired_action": "route", "redelivery": "plain"}


class Router:
    """Every letter goes to all `targets`. The attributes `letters`, `failure` and `gate` are those of the first."""

    def __init__(self, bench, targets=("first",)):
        self.targets = list(targets)
        self.unbound = set()
        self.letters = []
        self.others = []
        self.repeats = []
        self.calls = 0
        self.failure = None
        self.gate = asyncio.Event()
        self.gate.set()
        bench.queues.route_with(self)

    async def address(self, topic_id, letters):
        targets = [target for target in self.targets if target not in self.unbound]
        return [(message, targets) for message in await self.remake(topic_id, letters)]

    async def remake(self, topic_id, letters):
        assert topic_id == TOPIC_ID
        return [message._replace(key=reason) for message, reason in letters]

    async def forward(self, topic_id, target, messages):
        return partial(self._store, target, messages) if target in self.targets else None

    async def _store(self, target, messages):
        if target != "first":
            self.others += [message.value for message in messages]
            return [None] * len(messages)
        self.calls += 1
        await self.gate.wait()
        if self.failure is None:
            self.letters += [(message.value, message.key) for message in messages]
            self.repeats += [message.value for message in messages if REPEAT in message.headers]
        return [self.failure] * len(messages)


def configure(bench, ttl_ms, group="g"):
    overrides = {"flush.mode": "async", "queue.group": group, "queue.message.ttl.ms": str(ttl_ms)}
    bench.partition.set_config(TopicConfig.from_overrides(overrides))


def publish(bench, *values, age_ms=0, ttl_ms=None):
    now_ms = bench.clock.now_ms() - age_ms
    headers = [] if ttl_ms is None else [expiry_header(now_ms + ttl_ms)]
    append(bench, [(now_ms, None, value, headers) for value in values])


def append(bench, records):
    batch = build_batch(records)
    bench.partition.require_leader().append(batch, next(iterate_headers(batch))[1], acks_all=True)
    bench.roles.commit()


async def load(bench):
    queue = bench.queues.group("g").open(bench.partition.require_leader())
    await bench.pass_time()
    return queue


async def overflow(bench, count):
    queue = await load(bench)
    assert len(queue.core.waiting.end_oldest(count, "overflow")) == count
    queue.look_again()
    await queue.keep()


# Counts and purges.


@in_virtual_time
async def test_a_purge_spares_what_is_in_flight_and_survives_the_leader():
    async with QueueBroker(in_flight_count_max=10, redelivery="plain") as bench:
        for _ in range(30):
            bench.produce(*[b"old"] * 100)
        await bench.join()
        await bench.values(count_max=2)
        assert await bench.queues.counts("g", ITEM) == (2_998, 2)
        queue = await load(bench)
        assert queue.core.read_offset < 3_000
        assert await bench.queues.purge("g", ITEM) == 2_998
        assert queue.reader.window.size_bytes == 0
        bench.lead()
        bench.produce(b"new")
        await bench.join(held=[(0, 1, 1)])
        assert await bench.queues.counts("g", ITEM) == (1, 2)
        await bench.settle("w1", 1, kind="release")
        assert await bench.values() == [b"old", b"new"]


@in_virtual_time
async def test_a_purge_returns_only_when_it_is_stored():
    async with QueueBroker() as bench:
        bench.produce(b"a")
        await load(bench)
        bench.keeper.gate.clear()
        with pytest.raises(LogClusterError, match="may still take effect") as raised:
            await bench.queues.purge("g", ITEM, timeout_ms=500)
        assert not raised.value.definite


@in_virtual_time
async def test_a_purge_at_a_new_leader_waits_for_the_workers_of_the_former_one():
    async with QueueBroker() as bench:
        bench.produce(b"a", b"b", b"c")
        await bench.join()
        await bench.values(count_max=1)
        bench.lead()
        purge = asyncio.create_task(bench.queues.purge("g", ITEM))
        await bench.pass_time(300)
        await bench.join(held=[(0, 0, 1)])
        assert await purge == 2


@in_virtual_time
async def test_an_ordered_queue_is_not_purged_until_it_knows_the_keys_in_flight():
    async with QueueBroker(in_flight_count_max=10) as bench:
        for _ in range(30):
            bench.produce(*[b"old"] * 100)
        await bench.join(held=[(2_500, 2_500, 1)], order="key")
        with pytest.raises(LeaderNotAvailable, match="nothing was purged"):
            await bench.queues.purge("g", ITEM)
        await bench.settle("w1", 2_500)
        assert await bench.queues.purge("g", ITEM) == 2_999


@in_virtual_time
async def test_the_read_ahead_of_a_plain_queue_follows_its_workers():
    async with QueueBroker(in_flight_count_max=100_000, redelivery="plain") as bench:
        configure(bench, DAY_MS)
        for _ in range(100):
            publish(bench, *[b"small"] * 100)
        queue = await load(bench)
        assert await bench.queues.counts("g", ITEM) == (10_000, 0)
        await bench.pass_time(CHECK_INTERVAL_MS)
        assert (queue.core.read_offset, queue.reader.window.size_bytes) == (300, 0)
        await bench.join()
        assert len(await bench.values(count_max=200)) == 200
        await bench.pass_time(100)
        assert 2_000 < queue.core.read_offset < 2_200


@in_virtual_time
async def test_a_plain_queue_reads_few_large_records_ahead_even_if_it_cannot_keep_them(monkeypatch):
    monkeypatch.setattr(window, "WINDOWS_SIZE_BYTES_MAX", 0)
    async with QueueBroker(in_flight_count_max=100_000, redelivery="plain") as bench:
        for _ in range(20):
            bench.produce(bytes(500_000))
        queue = await load(bench)
        await bench.pass_time(100)
        assert queue.core.read_offset == 1
        await bench.join()
        await bench.values(count_max=1)
        await bench.pass_time(100)
        assert queue.core.read_offset == 9


@in_virtual_time
async def test_a_new_leader_reads_up_to_the_records_that_workers_hold():
    async with QueueBroker(in_flight_count_max=100_000, redelivery="plain") as bench:
        for _ in range(10):
            bench.produce(*[b"old"] * 100)
        await bench.join(held=[(900, 900, 1)])
        await bench.pass_time(100)
        assert (await load(bench)).core.held_count("w1") == 1


# Routing.


@in_virtual_time
async def test_records_are_routed_in_the_order_of_their_ends_with_their_reasons():
    async with QueueBroker(failure_count_limit=1, **ROUTE) as bench:
        router = Router(bench)
        router.gate.clear()
        publish(bench, b"a", b"b", b"c", b"d")
        publish(bench, b"e", ttl_ms=1_000)
        await bench.join()
        await bench.values(count_max=3)
        await bench.settle("w1", 2, kind="reject")
        await overflow(bench, 1)
        await bench.settle("w1", 1, kind="release")
        await bench.pass_time(1_000)
        router.gate.set()
        await bench.pass_time()
        assert router.letters == [(b"c", "rejected"), (b"d", "maxlen"), (b"b", "delivery_limit"), (b"e", "expired")]
        assert (await load(bench)).core.unfinished(0, 10) == [0]
        assert bench.letters.sent == []


@in_virtual_time
async def test_large_records_are_routed_in_parts_and_in_order(monkeypatch):
    monkeypatch.setattr(routing, "READ_SIZE_BYTES_MAX", 1)
    async with QueueBroker(**ROUTE) as bench:
        router = Router(bench)
        for batch in range(3):
            bench.produce(*[b"%d" % batch] * 100)
        await bench.join()
        await bench.values(count_max=300)
        await asyncio.gather(*[bench.settle("w1", offset, kind="reject") for offset in (200, 0, 100)])
        await bench.pass_time(50)
        assert [value for value, _ in router.letters] == [b"2", b"0", b"1"]
        assert router.calls > 1


@in_virtual_time
async def test_nothing_is_routed_before_its_end_is_stored():
    async with QueueBroker(**ROUTE) as bench:
        router = Router(bench)
        bench.produce(b"a")
        queue = await load(bench)
        bench.keeper.gate.clear()
        queue.core.waiting.end_oldest(1, "overflow")
        queue.look_again()
        await bench.pass_time(100)
        assert router.calls == 0


@in_virtual_time
async def test_a_failing_router_is_a_stall_and_the_next_leader_continues():
    async with QueueBroker(**ROUTE) as bench:
        bench.produce(b"a", b"b")
        await overflow(bench, 1)
        queue = await load(bench)
        assert "requires an AMQP queue" in bench.queues.stall_of(queue).message
        router = Router(bench)
        router.failure = LeaderNotAvailable("the target has no leader")
        await bench.pass_time(2 * IDLE_MS)
        assert 20 < router.calls < 40
        assert [(one.reason, "no leader" in one.message) for one in bench.queues.stalls()] == [("dead-letters", True)]
        assert await bench.queues.purge("g", ITEM) == 1
        bench.lead()
        router.failure = None
        queue = await load(bench)
        await bench.pass_time(routing.PAUSE_MS_MAX)
        assert router.letters == [(b"a", "maxlen")]
        assert (queue.core.describe().depth, bench.queues.stall_of(queue)) == (0, None)


@in_virtual_time
async def test_letters_that_a_former_leader_may_have_routed_are_marked_as_repeats():
    async with QueueBroker(**ROUTE) as bench:
        Router(bench).gate.clear()
        bench.produce(b"a", b"b")
        await overflow(bench, 1)
        await bench.pass_time()
        bench.lead()
        router = Router(bench)
        await overflow(bench, 1)
        await bench.pass_time()
        assert (len(router.letters), router.repeats) == (2, [b"a"])


@pytest.mark.parametrize(("failure", "repeats"), [(RequestTimedOut, [b"a"]), (LeaderNotAvailable, [])])
@in_virtual_time
async def test_a_retry_is_marked_as_a_repeat_if_the_failed_attempt_may_have_been_stored(failure, repeats):
    async with QueueBroker(**ROUTE) as bench:
        router = Router(bench)
        router.failure = failure("the target is unavailable")
        bench.produce(b"a")
        await overflow(bench, 1)
        await bench.pass_time()
        router.failure = None
        await bench.pass_time(routing.PAUSE_MS_MAX)
        assert (len(router.letters), router.repeats) == (1, repeats)
        assert not (await load(bench)).core.ended.maybe_routed


@in_virtual_time
async def test_a_router_that_does_not_return_is_a_stall():
    async with QueueBroker(**ROUTE) as bench:
        Router(bench).gate.clear()
        bench.produce(b"a")
        await overflow(bench, 1)
        queue = await load(bench)
        assert bench.queues.stall_of(queue) is None
        await bench.pass_time(routing.SLOW_MS)
        assert bench.queues.stall_of(queue).reason == "dead-letters"


@in_virtual_time
async def test_a_record_that_is_deleted_before_it_is_routed_is_finished():
    async with QueueBroker(**ROUTE) as bench:
        bench.produce(b"a", b"b")
        await overflow(bench, 2)
        await bench.pass_time()
        bench.partition.log.advance_log_start(1)
        router = Router(bench)
        await bench.pass_time(1_000)
        assert router.letters == [(b"b", "maxlen")]
        assert (await load(bench)).core.describe().depth == 0


@pytest.mark.parametrize("is_silent", [False, True])
@in_virtual_time
async def test_a_target_that_is_full_or_silent_does_not_hold_up_the_others(monkeypatch, is_silent):
    monkeypatch.setattr(routing, "LETTERS_MAX", 3)
    monkeypatch.setattr(queue_partition, "ROUTING_AHEAD_MAX", 4)
    async with QueueBroker(**ROUTE) as bench:
        configure(bench, 1)
        router, values = Router(bench, ["first", "healthy"]), [b"%d" % number for number in range(20)]
        router.failure = None if is_silent else QueueFull()
        router.gate.clear() if is_silent else None
        queue = await load(bench)
        for value in values:
            publish(bench, value, age_ms=5_000)
            await bench.pass_time(100)
        assert (router.others, queue.core.describe().depth) == (values, 20)
        router.failure = None
        router.gate.set()
        await bench.pass_time(2 * routing.PAUSE_MS_MAX)
        assert ([value for value, _ in router.letters], router.others) == (values, values)
        assert queue.core.describe().depth == 0


@in_virtual_time
async def test_a_new_leader_sends_a_letter_only_to_the_targets_that_lack_it():
    async with QueueBroker(**ROUTE) as bench:
        router = Router(bench, ["first", "healthy"])
        router.failure = QueueFull()
        bench.produce(b"a", b"b")
        await overflow(bench, 2)
        await bench.pass_time(100)
        bench.lead()
        router.failure = None
        queue = await load(bench)
        await bench.pass_time(100)
        assert (len(router.letters), router.others, queue.core.describe().depth) == (2, [b"a", b"b"], 0)


@pytest.mark.parametrize("is_silent", [False, True])
@in_virtual_time
async def test_a_new_leader_sends_a_letter_to_its_target_even_if_that_is_no_longer_bound(is_silent):
    async with QueueBroker(**ROUTE) as bench:
        router = Router(bench)
        router.failure = QueueFull()
        router.gate.clear() if is_silent else None
        bench.produce(b"a", b"b")
        await overflow(bench, 1)
        await bench.pass_time(100)
        await overflow(bench, 1)  # waits behind the first, and is never sent
        await bench.pass_time(1_000)
        bench.lead()
        router = Router(bench)
        router.unbound = {"first"}
        await load(bench)
        await bench.pass_time(100)
        assert [value for value, _ in router.letters] == [b"a", b"b"]


@in_virtual_time
async def test_a_new_leader_knows_the_unbound_targets_of_a_wide_fan_out():
    names = [f"{number:0255}" for number in range(ended_records.TARGETS_STORED_MAX)]
    async with QueueBroker(**ROUTE) as bench:
        Router(bench, names).forward = lambda *_: asyncio.Event().wait()
        bench.produce(b"a")
        await overflow(bench, 1)
        await bench.pass_time(100)
        bench.lead()
        router = Router(bench, names)
        router.unbound = set(names)
        await load(bench)
        await bench.pass_time(100)
        assert router.others == [b"a"] * len(names)


@in_virtual_time
async def test_targets_that_exceed_a_write_of_the_state_are_not_stored():
    async with QueueBroker(**ROUTE) as bench:
        Router(bench, ["x" * (ended_records.TARGETS_LENGTH_MAX + 1)]).forward = lambda *_: asyncio.Event().wait()
        bench.produce(b"a")
        await overflow(bench, 1)
        await bench.pass_time(100)
        bench.lead()
        router = Router(bench)
        router.targets.append("x" * (ended_records.TARGETS_LENGTH_MAX + 1))
        await load(bench)
        await bench.pass_time(100)
        assert router.letters == [(b"a", "maxlen")]


@pytest.mark.parametrize("is_new_leader", [False, True])
@pytest.mark.parametrize(("before", "after"), [(["first"], ["new"]), (["first", "healthy"], ["healthy"])])
@in_virtual_time
async def test_the_letters_of_a_deleted_target_are_addressed_again_unless_another_has_them(
    before, after, is_new_leader
):
    async with QueueBroker(**ROUTE) as bench:
        router = Router(bench, before)
        router.failure = QueueFull()
        bench.produce(b"a", b"b")
        await overflow(bench, 2)
        await bench.pass_time(1_000)
        router.targets = after
        if is_new_leader:
            bench.lead()
            await load(bench)
        await bench.pass_time(routing.PAUSE_MS_MAX)
        assert (router.others, (await load(bench)).core.describe().depth) == ([b"a", b"b"], 0)


@in_virtual_time
async def test_the_copies_that_are_owed_are_limited(monkeypatch):
    monkeypatch.setattr(routing, "LETTERS_MAX", 1)
    monkeypatch.setattr(routes, "COPIES_MAX", 2)
    async with QueueBroker(**ROUTE) as bench:
        router = Router(bench, ["first", "healthy"])
        router.failure = QueueFull()
        bench.produce(b"a", b"b", b"c")
        await overflow(bench, 3)
        await bench.pass_time(1_000)
        assert router.others == [b"a", b"b"]


# Expiry.


@in_virtual_time
async def test_records_expire_on_time_without_workers_however_long_it_takes():
    async with QueueBroker(**ROUTE) as bench:
        configure(bench, 10 * IDLE_MS)
        router = Router(bench)
        await load(bench)
        publish(bench, b"a")
        await bench.pass_time(1_000)
        publish(bench, b"b")
        await bench.pass_time(10 * IDLE_MS - 1_010)
        assert router.letters == []
        await bench.pass_time(30)
        assert router.letters == [(b"a", "expired")]
        await bench.pass_time(1_000)
        assert router.letters == [(b"a", "expired"), (b"b", "expired")]
        await bench.pass_time(2 * IDLE_MS)
        assert bench.queues.awake("g") is None


@in_virtual_time
async def test_an_expired_backlog_is_neither_counted_nor_delivered_nor_cached():
    async with QueueBroker(in_flight_count_max=10, expired_action="drop") as bench:
        configure(bench, 1_000)
        for _ in range(30):
            publish(bench, *[b"old"] * 100)
        await bench.pass_time(2_000)
        publish(bench, b"new")
        assert await bench.queues.counts("g", ITEM) == (1, 0)
        await bench.join()
        assert await bench.values() == [b"new"]
        await bench.pass_time(CHECK_INTERVAL_MS)
        assert (await load(bench)).reader.window.size_bytes == 0


@pytest.mark.parametrize(("group", "ttl_ms", "left"), [("g", 5_000, 1), ("g", INT64_MAX, 3), ("other", 5_000, 3)])
@in_virtual_time
async def test_the_earlier_of_both_times_applies_to_each_record_of_the_named_queue(group, ttl_ms, left):
    async with QueueBroker(expired_action="drop") as bench:
        configure(bench, ttl_ms, group)
        now_ms = bench.clock.now_ms()
        append(bench, [(now_ms, None, b"older", []), (now_ms, None, b"own is later", [expiry_header(now_ms + DAY_MS)])])
        await bench.pass_time(4_000)
        now_ms = bench.clock.now_ms()
        append(bench, [(now_ms, None, b"stays", []), (now_ms, None, b"own is earlier", [expiry_header(now_ms + 500)])])
        await bench.pass_time(2_000)
        await bench.join()
        assert await bench.values() == [b"older", b"own is later", b"stays"][-left:]


@pytest.mark.parametrize(("before", "after", "left"), [(-1, 5_000, 0), (5_000, -1, 2), (5_000, DAY_MS, 2)])
@in_virtual_time
async def test_a_changed_time_to_live_applies_to_the_read_ahead(before, after, left):
    async with QueueBroker(expired_action="drop", redelivery="plain") as bench:
        configure(bench, before)
        publish(bench, b"a", b"b")
        await bench.join()
        await bench.values(count_max=1)
        configure(bench, after)
        await bench.pass_time(6_000)
        await bench.settle("w1", 0, kind="release")
        assert len(await bench.values()) == left


@pytest.mark.parametrize(("queue_ttl_ms", "ttl_ms"), [(0, None), (-1, 0)])
@in_virtual_time
async def test_a_time_to_live_of_zero_reaches_only_workers_that_wait(queue_ttl_ms, ttl_ms):
    async with QueueBroker(**ROUTE) as bench:
        configure(bench, queue_ttl_ms)
        router = Router(bench)
        await bench.join()
        publish(bench, b"nobody waits", age_ms=5, ttl_ms=ttl_ms)
        await bench.pass_time(1)
        assert await bench.values() == []
        waiting = asyncio.create_task(bench.values(count_max=3, wait_ms=1_000))
        await bench.pass_time()
        publish(bench, b"a", age_ms=5, ttl_ms=ttl_ms)
        assert await waiting == [b"a"]
        publish(bench, b"b", b"c", b"no credit", age_ms=5, ttl_ms=ttl_ms)  # between two polls
        await bench.pass_time()
        assert await bench.values(count_max=3, wait_ms=1) == [b"b", b"c"]
        await bench.settle("w1", 1, kind="release")
        assert await bench.values() == []
        await bench.pass_time(2 * GRACE_MS)
        publish(bench, b"gone", age_ms=5, ttl_ms=ttl_ms)
        await bench.pass_time()
        assert [value for value, _ in router.letters] == [b"nobody waits", b"no credit", b"a", b"gone"]


@in_virtual_time
async def test_a_new_action_frees_records_that_cannot_be_routed():
    async with QueueBroker(**ROUTE) as bench:
        bench.produce(b"a")
        await overflow(bench, 1)
        bench.policy = replace(bench.policy, end_action="dead-letter")
        bench.learn(1)
        await bench.pass_time(1_000)
        assert [dict(letter.headers)["dlq.reason"] for letter in bench.letters.read()] == [b"overflow"]
        assert bench.queues.stall_of(await load(bench)) is None
