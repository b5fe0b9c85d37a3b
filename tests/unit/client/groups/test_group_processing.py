"""Handlers in parallel: workers that keep the order of keys, what counts as done, and what a failure leaves."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from typing import Any, cast

import pytest
from support.client.virtual_time import in_virtual_time

from logcluster.client.fetching.deliveries import Deliveries
from logcluster.client.fetching.subscription import PartitionState
from logcluster.client.group.failures import ErrorAction, FailedRecord, FailedRecords, OnError
from logcluster.client.group.output_gate import OutputGate
from logcluster.client.group.processing import BATCH_RECORDS_MAX, Processing
from logcluster.client.group.scheduler import LANE_RECORDS_MAX
from logcluster.client.handlers import HandlerRunner
from logcluster.client.outputs import Outputs
from logcluster.client.records import ConsumerRecord
from logcluster.model.errors import InvalidRequest, NotEnoughReplicas
from logcluster.runtime.clock import SystemClock

# -- workers -----------------------------------------------------------------------------------------------------


class FakeConsumer:
    """Delivers records in batches, as the real one does; then the end, or nothing any more."""

    def __init__(self, keys: list[bytes | None], *, batch: int = 20, ends: bool = True) -> None:
        self.state = PartitionState("t", 0, start="earliest")
        deliveries = Deliveries()
        self.deliveries = deliveries.singly
        self._gate = OutputGate(Outputs(), deliveries, commits_automatically=True, on_failed=lambda _: None)
        self.handed_out = 0
        self.skipped: list[None] = []
        self.letters: list[tuple[int, str, int]] = []
        self.letter_failure: Exception | None = None
        self.asked_for: list[int] = []
        self._keys = keys
        self._batch = batch
        self._ends = ends

    def set_full(self, state, is_full):
        state.is_full = is_full

    def turn_if_due(self):
        return None

    async def take_singly(self, max_records):
        self.asked_for.append(max_records)
        await asyncio.sleep(0)
        while self.state.is_full:
            await asyncio.sleep(0.1)
        offsets = range(self.handed_out, min(len(self._keys), self.handed_out + self._batch))
        if not offsets and not self._ends:
            await asyncio.Event().wait()
        if not offsets:
            return None
        self.handed_out = offsets.stop
        for offset in offsets:
            self.deliveries.delivered(self.state, offset)
        return self.state, [ConsumerRecord("t", 0, offset, 0, self._keys[offset], b"", ()) for offset in offsets]

    async def process(
        self, handler: Callable[[ConsumerRecord], Any], *, concurrency: int, on_error: OnError = "stop"
    ) -> None:
        failed = FailedRecords(
            on_error,
            clock=SystemClock(),
            generator=random.Random(2),
            on_skipped=lambda: self.skipped.append(None),
            send_letter=self.send_letter,
        )
        runner = HandlerRunner(handler, concurrency=concurrency)
        self.processing = Processing(
            handler,
            self,
            deliveries=self.deliveries,
            gate=self._gate,
            concurrency=concurrency,
            failed=failed,
            runner=runner,
        )
        await self.processing.run()

    async def send_letter(self, record: ConsumerRecord, error: Exception, attempts: int) -> None:
        await asyncio.sleep(0.1)
        if self.letter_failure is not None:
            raise self.letter_failure
        self.letters.append((record.offset, repr(error), attempts))

    def first(self) -> int | None:
        return self.deliveries.first_unprocessed(self.state)


@in_virtual_time
async def test_records_of_one_key_are_handled_in_order_and_one_at_a_time() -> None:
    generator = random.Random(5)
    consumer = FakeConsumer([b"key-%d" % generator.randrange(6) for _ in range(200)])
    handled: dict[bytes | None, list[int]] = {}
    busy: set[bytes | None] = set()
    most = 0

    async def handle(record: ConsumerRecord) -> None:
        nonlocal most
        assert record.key not in busy
        busy.add(record.key)
        most = max(most, len(busy))
        await asyncio.sleep(generator.random())
        busy.remove(record.key)
        handled.setdefault(record.key, []).append(record.offset)

    await consumer.process(handle, concurrency=4)
    assert sorted(offset for offsets in handled.values() for offset in offsets) == list(range(200))
    assert all(offsets == sorted(offsets) for offsets in handled.values())
    assert 1 < most <= 4
    assert consumer.first() is None
    assert set(consumer.asked_for) == {BATCH_RECORDS_MAX}


@in_virtual_time
async def test_records_without_a_key_take_turns_over_all_workers() -> None:
    consumer = FakeConsumer([None] * 12)
    started = 0

    async def handle(record: ConsumerRecord) -> None:
        nonlocal started
        started += 1
        await asyncio.sleep(1)

    loop = asyncio.get_running_loop()
    begun = loop.time()
    await consumer.process(handle, concurrency=3)
    assert started == 12 and loop.time() - begun == pytest.approx(4)


@in_virtual_time
async def test_a_slow_record_holds_up_the_commit_and_its_own_key_only() -> None:
    consumer = FakeConsumer([b"slow", b"quick", b"slow", b"quick", b"quick"], ends=False)
    go_on = asyncio.Event()
    handled: list[int] = []

    async def handle(record: ConsumerRecord) -> None:
        if record.key == b"slow":
            await go_on.wait()
        handled.append(record.offset)

    processing = asyncio.ensure_future(consumer.process(handle, concurrency=8))
    await asyncio.sleep(1)
    assert handled == [1, 3, 4]
    assert consumer.first() == 0, "nothing may be committed"
    go_on.set()
    await asyncio.sleep(1)
    assert handled == [1, 3, 4, 0, 2] and consumer.first() is None
    processing.cancel()


@in_virtual_time
async def test_a_stuck_key_stops_the_reading_of_its_partition_with_a_warning(caplog) -> None:
    consumer = FakeConsumer([b"one"] * 3 * LANE_RECORDS_MAX, ends=False)
    go_on = asyncio.Event()
    processing = asyncio.ensure_future(consumer.process(lambda _: go_on.wait(), concurrency=4))
    await asyncio.sleep(60)
    assert consumer.handed_out == LANE_RECORDS_MAX
    assert caplog.text.count("the oldest is topic 't', partition 0, offset 0") == 1
    go_on.set()
    await asyncio.sleep(1)
    assert consumer.handed_out == 3 * LANE_RECORDS_MAX and consumer.first() is None
    processing.cancel()


@in_virtual_time
async def test_the_end_waits_for_every_handler() -> None:
    consumer = FakeConsumer([b"a", b"b", b"c"])
    done: list[int] = []

    async def handle(record: ConsumerRecord) -> None:
        await asyncio.sleep(3 - record.offset)
        done.append(record.offset)

    await consumer.process(handle, concurrency=3)
    assert sorted(done) == [0, 1, 2]


@pytest.mark.parametrize("place", ["while reading", "with a backlog", "at the end"])
@in_virtual_time
async def test_the_first_failure_ends_everything_and_what_was_not_handled_stays_unfinished(place: str) -> None:
    bad = 500 if place == "with a backlog" else 3
    keys: list[bytes | None] = [*[b"good"] * 3, *[b"bad"] * bad]
    consumer = FakeConsumer(keys, ends=place == "at the end")
    cancelled: list[int] = []

    async def handle(record: ConsumerRecord) -> None:
        if record.key == b"bad":
            await asyncio.sleep(1)
            raise ZeroDivisionError(record.offset)
        if record.offset == 1:
            try:
                await asyncio.sleep(1_000)
            except asyncio.CancelledError:
                cancelled.append(record.offset)
                raise

    with pytest.raises(ZeroDivisionError, match="3"):
        await consumer.process(handle, concurrency=8)
    assert cancelled == [1], "the other handlers are ended before the error comes out"
    assert consumer.first() == 1
    consumer.deliveries.processed(consumer.state, 1)
    consumer.deliveries.processed(consumer.state, 2)  # it was behind the other one
    assert consumer.first() == 3, "nor is what failed done"


@in_virtual_time
async def test_when_processing_is_cancelled_its_handlers_are_too() -> None:
    consumer = FakeConsumer([b"a", b"b"], ends=False)
    running = 0

    async def handle(record: ConsumerRecord) -> None:
        nonlocal running
        running += 1
        try:
            await asyncio.sleep(1_000)
        finally:
            running -= 1

    processing = asyncio.ensure_future(consumer.process(handle, concurrency=4))
    await asyncio.sleep(1)
    assert running == 2
    processing.cancel()
    with pytest.raises(asyncio.CancelledError):
        await processing
    assert running == 0 and consumer.first() == 0


@in_virtual_time
async def test_a_handler_that_meets_a_cancelled_task_of_its_own_does_not_stop_the_processing_for_ever() -> None:
    consumer = FakeConsumer([b"a", b"a", b"a"])

    async def handle(record: ConsumerRecord) -> None:
        inner = asyncio.ensure_future(asyncio.sleep(1))
        inner.cancel()
        await inner

    processing = asyncio.ensure_future(consumer.process(handle, concurrency=2))
    await asyncio.wait({processing}, timeout=60)
    is_done = processing.done()
    processing.cancel()
    assert is_done, "it failed, or went on"


# -- records that fail ---------------------------------------------------------------------------------------------


def failing_times(count: int, handled: list[int], *, key: bytes = b"bad") -> Callable[[ConsumerRecord], Any]:
    """A handler that fails so many times with each record of a key."""
    failures: dict[int, int] = {}

    async def handle(record: ConsumerRecord) -> None:
        if record.key == key and failures.get(record.offset, 0) < count:
            failures[record.offset] = failures.get(record.offset, 0) + 1
            raise ZeroDivisionError(record.offset)
        handled.append(record.offset)

    return handle


@in_virtual_time
async def test_the_error_that_comes_out_is_the_handlers_own_and_names_the_record() -> None:
    with pytest.raises(ZeroDivisionError) as caught:
        await FakeConsumer([b"good", b"bad"]).process(failing_times(1, []), concurrency=2)
    assert caught.value.__notes__ == ["not processed: topic 't', partition 0, offset 1"]


@in_virtual_time
async def test_a_record_that_is_skipped_counts_as_done_and_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    consumer = FakeConsumer([b"good", b"bad", b"good", b"bad"])
    handled: list[int] = []
    await consumer.process(failing_times(99, handled), concurrency=2, on_error="skip")
    assert sorted(handled) == [0, 2] and len(consumer.skipped) == 2
    assert consumer.first() is None
    assert [record.getMessage().partition(": ")[2] for record in caplog.records] == [
        "topic 't', partition 0, offset 1",
        "topic 't', partition 0, offset 3",
    ]


@in_virtual_time
async def test_a_record_that_is_tried_again_waits_longer_each_time_and_keeps_the_order_of_its_key() -> None:
    consumer = FakeConsumer([b"bad", b"good", b"bad", b"good"])
    handled: list[int] = []
    begun = asyncio.get_running_loop().time()
    await consumer.process(failing_times(6, handled), concurrency=8, on_error="retry")
    assert handled == [1, 3, 0, 2]
    # Twice 100 + 200 + ... + 3200 ms, each between half and full.
    assert 6.3 <= asyncio.get_running_loop().time() - begun <= 13


@pytest.mark.parametrize(("concurrency", "expected"), [(1, [2, 0, 1]), (2, [1, 2, 0])])
@in_virtual_time
async def test_a_retry_keeps_the_order_of_keyless_records_only_with_one_handler(concurrency, expected) -> None:
    handled, failures = [], [ZeroDivisionError()]

    async def handle(record: ConsumerRecord) -> None:
        if failures:
            raise failures.pop()
        handled.append(record.offset)

    await FakeConsumer([None, None, b"key"]).process(handle, concurrency=concurrency, on_error="retry")
    assert handled == expected


@in_virtual_time
async def test_a_record_becomes_a_dead_letter_and_counts_as_done_when_that_is_written() -> None:
    consumer = FakeConsumer([b"good", b"bad", b"good"])
    handled: list[int] = []
    await consumer.process(failing_times(99, handled), concurrency=2, on_error="dead-letter")
    assert sorted(handled) == [0, 2] and not consumer.skipped
    assert consumer.letters == [(1, "ZeroDivisionError(1)", 1)]
    assert consumer.first() is None


@in_virtual_time
async def test_a_letter_that_cannot_be_written_ends_the_work_before_its_record() -> None:
    consumer = FakeConsumer([b"good", b"bad"])
    consumer.letter_failure = NotEnoughReplicas()
    with pytest.raises(NotEnoughReplicas) as caught:
        await consumer.process(failing_times(99, []), concurrency=2, on_error="dead-letter")
    assert caught.value.__notes__[-1] == "not processed, and not dead-lettered: topic 't', partition 0, offset 1"
    assert isinstance(caught.value.__cause__, ZeroDivisionError)
    assert consumer.first() == 1


@pytest.mark.parametrize("is_coroutine", [True, False])
@in_virtual_time
async def test_a_function_decides_by_record_error_and_attempt(is_coroutine: bool) -> None:
    consumer = FakeConsumer([b"bad", b"good"])
    asked: list[FailedRecord] = []

    def decide(failed: FailedRecord) -> ErrorAction:
        asked.append(failed)
        return "retry" if failed.attempts < 3 else "skip"

    async def decide_later(failed: FailedRecord) -> ErrorAction:
        await asyncio.sleep(1)
        return decide(failed)

    await consumer.process(failing_times(99, []), concurrency=2, on_error=decide_later if is_coroutine else decide)
    assert [(failed.record.offset, repr(failed.error), failed.attempts) for failed in asked] == [
        (0, "ZeroDivisionError(0)", attempt) for attempt in (1, 2, 3)
    ]


@in_virtual_time
async def test_an_unknown_action_is_refused_early_or_with_the_record() -> None:
    with pytest.raises(InvalidRequest, match="'ignore' is unknown"):
        await FakeConsumer([]).process(failing_times(0, []), concurrency=1, on_error=cast(Any, "ignore"))
    with pytest.raises(InvalidRequest, match="returned None for topic 't', partition 0, offset 0"):
        await FakeConsumer([b"bad"]).process(failing_times(9, []), concurrency=1, on_error=cast(Any, lambda _: None))


# -- the end of a partition ----------------------------------------------------------------------------------------


@in_virtual_time
async def test_a_partition_that_ends_is_finished_up_to_the_last_record_that_was_begun() -> None:
    consumer = FakeConsumer([b"slow", b"slow", b"quick", b"slow", b"quick", b"quick"], ends=False)
    handled: list[int] = []

    async def handle(record: ConsumerRecord) -> None:
        await asyncio.sleep(10 if record.key == b"slow" else 3)
        handled.append(record.offset)

    processing = asyncio.ensure_future(consumer.process(handle, concurrency=8))
    await asyncio.sleep(4)  # the second quick one, offset 4, is in hand
    consumer.processing.end(consumer.state, fill_ms=60_000)
    assert consumer.deliveries.is_busy(consumer.state)
    await asyncio.sleep(100)
    assert handled == [2, 4, 0, 1, 3], "all that lies before it, and nothing above"
    assert not consumer.deliveries.is_busy(consumer.state)
    assert consumer.first() == 5, "the rest is not done"
    processing.cancel()


@in_virtual_time
async def test_a_record_that_fails_is_not_tried_again_at_the_end_of_its_partition_nor_overtaken() -> None:
    consumer = FakeConsumer([b"bad", b"bad", b"good"], ends=False)
    handled: list[int] = []
    processing = asyncio.ensure_future(consumer.process(failing_times(99, handled), concurrency=8, on_error="retry"))
    await asyncio.sleep(60)
    consumer.processing.end(consumer.state, fill_ms=60_000)
    await asyncio.sleep(1)
    assert handled == [2] and consumer.first() == 0
    assert not consumer.deliveries.is_busy(consumer.state)
    processing.cancel()
