"""Handlers of every form, in threads and on the event loop, and usage errors that are not the record's failure."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
import threading
from unittest import mock

import pytest
from support.client.blocking import group_member
from support.client.handlers import blocking_client, failures
from support.client.job_cluster import working
from support.client.queue_cluster import RELEASE
from support.client.queue_outcomes import HOSTILE, sent
from support.client.queues import make, take, until
from support.client.virtual_time import in_virtual_time

from logcluster import Delivery
from logcluster.client import handlers
from logcluster.client.misuse import is_misuse, misuse
from logcluster.model import errors
from logcluster.worker import TimeLimitExceeded

WAIT_S = 20


class Forms:
    """Each handler notes its record and thread."""

    def __init__(self):
        self.calls = []

    def plain(self, record, _extra=None):
        self.calls.append((record.offset, threading.current_thread() is threading.main_thread()))

    async def coroutine(self, record, _extra=None):
        self.plain(record)

    def of(self, name):
        forms = self

        class PlainObject:
            def __call__(self, record):
                forms.plain(record)

        class AsyncObject:
            async def __call__(self, record):
                forms.plain(record)

        @functools.wraps(self.coroutine)
        def made_blocking(record):
            asyncio.run(self.coroutine(record))

        return {
            "plain": self.plain,
            "plain partial": functools.partial(self.plain, _extra=1),
            "plain object": PlainObject(),
            "plain wrapper": made_blocking,
            "async": self.coroutine,
            "async partial": functools.partial(self.coroutine, _extra=1),
            "async object": AsyncObject(),
            "async lambda": lambda record: self.coroutine(record, 1),
        }[name]


@pytest.mark.parametrize(
    "name",
    [
        *("plain", "plain partial", "plain object", "plain wrapper"),
        *("async", "async partial", "async object", "async lambda"),
    ],
)
async def test_every_form_of_handler_runs_each_job_once_where_it_belongs(name):
    cluster, forms = make(partitions=1, records=5), Forms()
    async with cluster.client() as client, client.queue("jobs", group="workers") as queue:
        processing = asyncio.ensure_future(queue.process(forms.of(name), concurrency=2))
        await until(lambda: set(cluster.states("jobs")) == {"accepted"})
        queue.stop()
        await processing
    assert sorted(forms.calls) == [(offset, name.startswith("async")) for offset in range(5)]


async def test_plain_handlers_run_with_the_stated_concurrency_and_the_callers_context():
    cluster = make(partitions=1, records=8)
    barrier, threads, variable = threading.Barrier(4), set(), contextvars.ContextVar("variable")
    variable.set("set")
    async with cluster.client() as client, client.queue("jobs", group="workers", prefetch=8) as queue:

        def handle(delivery):
            threads.add((threading.current_thread(), variable.get()))
            if barrier.wait(WAIT_S) == 0 and delivery.offset >= 4:
                queue.stop()

        await queue.process(handle, concurrency=4)
    assert (len(threads), queue.failed_count, set(cluster.states("jobs"))) == (4, 0, {"accepted"})
    await until(lambda: not any(thread.is_alive() for thread, _ in threads))


async def test_a_plain_handler_settles_without_await():
    cluster = make(partitions=1, records=4)
    async with cluster.client() as client, client.queue("jobs", group="workers", prefetch=4) as queue:

        def handle(delivery):
            if delivery.offset == 0:
                delivery.renew()
                delivery.reject(reason="bad")
                assert cluster.states("jobs")[0] == "rejected"
            elif delivery.offset == 1:
                delivery.ack()
            elif delivery.offset == 2:
                with delivery:
                    pass
                assert cluster.states("jobs")[2] == "accepted"
            else:
                queue.stop()
                delivery.nack()

        await queue.process(handle)
    assert (queue.failed_count, cluster.states("jobs")) == (0, ["rejected", "accepted", "accepted", "available"])


async def test_a_lambda_passes_its_delivery_to_a_coroutine_that_settles_it():
    cluster = make(partitions=1, records=1)
    async with cluster.client() as client, client.queue("jobs", group="workers") as queue:

        async def handle(delivery, reason):
            queue.stop()
            await delivery.reject(reason=reason)

        await queue.process(lambda delivery: handle(delivery, "bad"))
    assert (queue.failed_count, cluster.states("jobs")) == (0, ["rejected"])


async def test_a_thread_over_the_time_limit_loses_its_record_and_keeps_its_place():
    cluster = make(partitions=1, records=2)
    gate, begun = threading.Event(), []
    async with cluster.client() as client, client.queue("jobs", group="g", processing_timeout_ms=50) as queue:
        processing = asyncio.ensure_future(queue.process(lambda one: begun.append(one.offset) or gate.wait(WAIT_S)))
        await until(lambda: cluster.record("jobs", 0, 0).failure_count)
        await asyncio.sleep(0.2)
        queue.stop()
        gate.set()
        await processing
    assert (begun, queue.failed_count, failures(cluster)) == ([0], 1, 1)
    assert [one.kind for one in sent(cluster)] == [RELEASE]


@pytest.mark.parametrize("finishes", [True, False])
async def test_cancelling_waits_for_threads_for_a_limited_time(finishes, monkeypatch):
    monkeypatch.setattr(handlers, "THREAD_GRACE_MS", WAIT_S * 1000 if finishes else 10)
    cluster = make(partitions=1, records=2)
    gate, begun = threading.Event(), []
    async with cluster.client() as client, client.queue("jobs", group="g") as queue:
        processing = asyncio.ensure_future(queue.process(lambda one: begun.append(one.offset) or gate.wait(WAIT_S)))
        await until(lambda: begun)
        processing.cancel()
        if finishes:
            asyncio.get_running_loop().call_later(0.05, gate.set)
        with pytest.raises(asyncio.CancelledError):
            await processing
        gate.set()
    assert (begun, failures(cluster)) == ([0], 0)
    assert cluster.states("jobs") == ["accepted" if finishes else "available", "available"]


@pytest.mark.parametrize("traces", [False, True])
async def test_a_plain_handler_sends_with_an_asynchronous_producer(traces):
    cluster, calls, acknowledged = make(partitions=1, records=20), [], []
    (done,) = cluster.add_topic("done", 1)
    async with cluster.client(traces=traces) as client, client.queue("jobs", group="g") as queue:
        async with asyncio.timeout(WAIT_S), client.producer() as producer:

            def handle(delivery):
                calls.append(threading.current_thread() is threading.main_thread())
                producer.send_nowait("done", delivery.value).add_done_callback(acknowledged.append)
                if len(calls) == 20:
                    queue.stop()

            await queue.process(handle)
        await until(lambda: len(acknowledged) == 20)
    assert (calls, done.values()) == ([False] * 20, [b"0-%d" % offset for offset in range(20)])


async def test_a_plain_handler_controls_an_asynchronous_consumer_on_its_loop(monkeypatch):
    cluster, threads = make(partitions=1, records=1), []
    async with (
        cluster.client() as client,
        client.queue("jobs", group="g") as queue,
        client.consumer("jobs", start="earliest") as consumer,
    ):
        for name in ("settle", "discard", "end"):
            monkeypatch.setattr(consumer._deliveries, name, lambda *_: threads.append(threading.current_thread()))

        def handle(_delivery):
            queue.stop()
            for method in (consumer.pause, consumer.resume, consumer.positions, consumer.lag, consumer.stop):
                method()
            consumer.position(0)

        await queue.process(handle)
    assert (queue.failed_count, set(threads)) == (0, {threading.main_thread()})


@pytest.mark.parametrize("state", ["unknown topic", "known topic", "scheduled"])
async def test_sending_from_another_thread_is_refused_and_leaves_the_producer_intact(state):
    cluster = make(partitions=1, records=0)
    (done,) = cluster.add_topic("done", 1)
    async with cluster.client() as client, asyncio.timeout(WAIT_S), client.producer() as producer:
        if state == "known topic":
            await producer.send("done", b"")
        with pytest.raises(errors.InvalidRequest, match="another thread"):
            await asyncio.to_thread(producer.send_nowait, "done", b"1", delay_ms=9 if state == "scheduled" else None)
        await producer.send("done", b"2")
    assert list(filter(None, done.values())) == [b"2"]


@pytest.mark.parametrize("use_loop", [asyncio.get_event_loop, asyncio.get_running_loop, asyncio.gather])
async def test_a_plain_handler_that_needs_the_loop_is_refused_and_not_called_again(use_loop):
    cluster, calls = make(partitions=1, records=1), []
    async with cluster.client() as client, client.queue("jobs", group="g") as queue:

        def handle(delivery):
            queue.stop()
            calls.append(delivery.offset)
            return use_loop()

        with pytest.raises(RuntimeError, match="define the handler with `async def`"):
            await queue.process(handle)
    assert (calls, failures(cluster), cluster.states("jobs")) == ([0], 0, ["available"])


# Outcomes without `await`, renewing and closing.


@pytest.mark.parametrize("ending", ["handler", "block", "ack"])
@pytest.mark.parametrize("where", ["loop", "thread", "list", "task"])
@pytest.mark.parametrize(("method", "state", "failure_count"), [("reject", "rejected", None), ("nack", "available", 1)])
async def test_an_outcome_that_is_not_awaited_wins(method, state, failure_count, where, ending):
    cluster, tasks = make(partitions=1, records=1), []
    async with cluster.client() as client, client.queue("jobs", group="g") as queue:

        async def handle(delivery):
            queue.stop()
            call = getattr(delivery, method)
            if where == "task":
                tasks.append(asyncio.create_task(call()))
            elif where == "thread":
                (await asyncio.to_thread(call)).close()  # closing only avoids the warning
            else:
                (call() if where == "loop" else getattr(queue, method)([delivery])).close()

        if ending == "handler":
            await queue.process(handle)
        elif ending == "block":
            async with (await take(queue, 1))[0] as delivery:
                await handle(delivery)
        else:
            (delivery,) = await take(queue, 1)
            await handle(delivery)
            with pytest.raises(errors.InvalidRecordState, match="already"):
                await delivery.ack()
        await asyncio.gather(*tasks)
    assert cluster.states("jobs") == [state]
    assert failure_count in {None, failures(cluster)}


async def test_mocks_of_the_settling_methods_can_be_awaited():
    delivery = mock.create_autospec(Delivery, instance=True)
    await delivery.nack(reason="later")
    delivery.nack.assert_awaited_once_with(reason="later")


@in_virtual_time
@pytest.mark.parametrize(("last_step_s", "failed_count"), [(0.6, 0), (1.5, 1)])
async def test_renewing_restarts_the_time_limit_of_a_handler(last_step_s, failed_count):
    cluster, steps = make(partitions=1, records=1), []
    async with cluster.client() as client, client.queue("jobs", group="g", processing_timeout_ms=1_000) as queue:

        async def handle(delivery):
            queue.stop()
            for step in range(4):
                await asyncio.sleep(0.6)
                await delivery.renew()
                steps.append(step)
            await asyncio.sleep(last_step_s)

        await queue.process(handle)
    assert (len(steps), queue.failed_count, failures(cluster)) == (4, failed_count, failed_count)


@in_virtual_time
@pytest.mark.parametrize("other_s", [1, 3_600])
async def test_a_handler_that_closes_its_queue_has_its_record_accepted(other_s):
    cluster = make(partitions=1, records=3)
    async with cluster.client() as client, client.queue("jobs", group="g", prefetch=3) as queue:

        async def handle(delivery):
            await asyncio.sleep(other_s if delivery.offset else 0.1)
            await queue.close()

        with pytest.raises(errors.ShuttingDown) if other_s > 30 else contextlib.nullcontext():
            await queue.process(handle, concurrency=2)
        assert queue.session_id == ""
    assert cluster.states("jobs") == ["accepted", "available" if other_s > 30 else "accepted", "available"]


# Usage errors.


def generator(record):
    yield record


async def async_generator(record):
    yield record


async def nothing(record):
    pass


async def forgets_await(record):
    return nothing(record)


async def bad_delay(record):
    await record.nack(delay_ms=1.5)


@pytest.mark.parametrize(
    ("handler", "text"),
    [
        (None, "not a function"),
        (lambda: None, "one argument"),
        (lambda record, other: None, "one argument"),
        (functools.partial(nothing, 1), "one argument"),
        (generator, "generator function"),
        (async_generator, "generator function"),
        (lambda record: generator(record), "without running it"),
        (forgets_await, "without running it"),
        (bad_delay, "delay_ms"),
    ],
)
async def test_an_unsuitable_handler_is_raised_and_costs_no_record_anything(handler, text):
    cluster = make(partitions=1, records=2)
    async with cluster.client() as client, client.queue("jobs", group="workers") as queue:
        with pytest.raises(errors.InvalidRequest, match=text):
            async with asyncio.timeout(WAIT_S):
                await queue.process(handler)
    assert (queue.failed_count, failures(cluster), set(cluster.states("jobs"))) == (0, 0, {"available"})


async def test_two_transactions_on_one_producer_are_raised_to_the_program():
    async with working() as (cluster, producer, queue):

        async def handle(delivery):
            async with producer.transaction():
                await asyncio.sleep(WAIT_S)

        with pytest.raises(errors.InvalidTransactionState, match="another transaction"):
            async with asyncio.timeout(WAIT_S):
                await queue.process(handle, concurrency=2)
    assert (queue.failed_count, failures(cluster), set(cluster.states("jobs"))) == (0, 0, {"available"})


async def test_a_usage_error_in_a_block_returns_the_record():
    cluster = make(partitions=1, records=1)
    async with cluster.client() as client, client.queue("jobs", group="workers") as queue:
        (delivery,) = await take(queue, 1)
        with pytest.raises(errors.InvalidRequest, match="list of deliveries"):
            async with delivery:
                await queue.ack(delivery)
    assert [(one.kind, one.returned) for one in sent(cluster)] == [(RELEASE, True)]


async def test_an_invalid_request_caused_by_a_record_is_its_failure():
    async with working(1) as (cluster, _, queue):

        async def handle(delivery):
            queue.stop()
            raise errors.InvalidRequest("its content is out of range")

        await queue.process(handle)
    assert failures(cluster) == 1


def test_usage_errors_are_found_in_groups_and_causes():
    wrapped, circular = KeyError(), KeyError()
    wrapped.__cause__, circular.__cause__ = misuse(RuntimeError()), circular
    assert is_misuse(ExceptionGroup("", [ValueError(), wrapped]))
    assert not is_misuse(ExceptionGroup("", [circular]))


# The blocking client.


def test_a_plain_handler_uses_the_blocking_client():
    cluster, client = blocking_client(2)
    with client, client.producer(transactional_id="t1") as producer, client.queue("jobs", group="g") as queue:

        def handle(delivery):
            with producer.transaction() as txn:
                txn.send("done", delivery.value)
                txn.ack(delivery)
            if delivery.offset == 1:
                queue.stop()

        queue.process(handle)
    assert (cluster.committed("done"), cluster.states("jobs")) == ([[b"0", b"1"]], ["accepted"] * 2)


def test_a_plain_handler_that_closes_its_queue_does_not_wait_for_itself():
    cluster, client = blocking_client(2)
    with client, client.queue("jobs", group="g") as queue:
        queue.process(lambda delivery: (delivery.ack(), queue.close()))
    assert (cluster.states("jobs"), failures(cluster)) == (["accepted", "available"], 0)


def test_a_blocking_call_in_a_coroutine_handler_is_raised_to_the_program():
    cluster, client = blocking_client(2)
    with client, client.producer() as producer, client.queue("jobs", group="g") as queue:

        async def handle(delivery):
            producer.send("done", delivery.value)

        with pytest.raises(RuntimeError, match="blocking call"):
            queue.process(handle)
    assert (failures(cluster), set(cluster.states("jobs"))) == (0, {"available"})


@pytest.mark.parametrize(
    ("mistake", "text"),
    [
        (lambda client, producer: producer.send("done", b""), "must send inside a transaction"),
        (lambda client, producer: producer.transaction().send("done", b""), "has not started"),
        (lambda client, producer: client.producer().transaction(), "is not transactional"),
        (lambda client, producer: producer.__enter__(), "already open"),
    ],
)
def test_mistakes_with_producers_are_raised_to_the_program(mistake, text):
    cluster, client = blocking_client(1)
    with (
        client,
        client.producer(transactional_id="t1") as producer,
        client.queue("jobs", group="g") as queue,
        pytest.raises(errors.LogClusterError, match=text),
    ):
        queue.process(lambda _: (queue.stop(), mistake(client, producer)))
    assert failures(cluster) == 0


def test_a_fenced_producer_is_raised_to_the_program():
    cluster, client = blocking_client(1)
    with client, client.producer(transactional_id="t1") as producer, client.queue("jobs", group="g") as queue:

        def handle(delivery):
            queue.stop()
            with producer.transaction() as txn:
                txn.send("done", delivery.value)

        with client.producer(transactional_id="t1"), pytest.raises(errors.ProducerFenced):
            queue.process(handle)
    assert failures(cluster) == 0


# Consumer groups.


def test_a_group_runs_plain_handlers_in_threads_and_keeps_what_they_finished():
    barrier, seen = threading.Barrier(2), []
    with group_member() as (member, committed):

        def handle(record):
            seen.append(record.offset)
            barrier.wait(WAIT_S)
            if record.offset == 49:
                member._target.stop()  # as a handler of the asynchronous client would, from its thread

        member.process(handle, concurrency=2)
        member.commit()
    assert (sorted(seen), committed) == (list(range(50)), [50])


@pytest.mark.parametrize("is_bounded", [False, True])
def test_a_group_goes_on_without_a_thread_that_exceeds_its_time_limit(is_bounded, monkeypatch):
    monkeypatch.setattr(handlers, "HUNG_THREADS_MAX", 1 if is_bounded else 2)
    gate, events = threading.Event(), []

    def handle(record):
        events.append(record.offset)
        if len(events) < 4:
            if is_bounded and len(events) == 3:
                threading.Timer(1, gate.set).start()
            gate.wait(WAIT_S)
        elif record.offset == 1:
            member.stop()

    def decide(failed):
        events.append((type(failed.error), gate.is_set()))
        return "retry"

    with group_member() as (member, committed):
        with pytest.raises(errors.InvalidConfig, match="time_limit_ms"):
            member.process(handle, time_limit_ms=0)
        member.process(handle, on_error=decide, time_limit_ms=300)
        member.commit()
    gate.set()
    assert events == [0, (TimeLimitExceeded, False), 0, (TimeLimitExceeded, is_bounded), 0, 1]
    assert committed == [2]


@pytest.mark.parametrize("on_error", ["skip", "retry", "dead-letter"])
def test_a_group_raises_usage_errors_whatever_on_error_says(on_error):
    with group_member() as (member, _):

        async def handle(record):
            member.commit()

        with pytest.raises(RuntimeError, match="blocking call"):
            member.process(handle, on_error=on_error)
        with pytest.raises(errors.InvalidRequest, match="one argument"):
            member.process(lambda: None, on_error=on_error)
        with pytest.raises(errors.InvalidRequest, match="on_error cannot be called"):
            member.process(handle, on_error=lambda: on_error)
        with pytest.raises(errors.InvalidRequest, match="already running"):
            member.process(lambda _: member.process(handle), on_error=on_error)
        assert (member.skipped_count, member.position(0)) == (0, 0)


@pytest.mark.parametrize("name", HOSTILE)
def test_a_group_raises_the_handlers_own_exception_whatever_its_text(name):
    error, _ = HOSTILE[name]
    seen = []

    def handle(record):
        raise error

    def decide(failed):
        seen.append(failed.error)
        return "retry" if failed.attempts == 1 else "stop"

    with group_member() as (member, _), pytest.raises(type(error)):
        member.process(handle, on_error=decide)
    assert [one is error for one in seen] == [True, True]


@in_virtual_time
@pytest.mark.parametrize("use", ["hangs", "ignores its cancellation", "has no handler"])
async def test_the_processing_timeout_has_the_error_of_every_time_limit(use):
    async def handle(_delivery):
        queue.stop()
        with contextlib.nullcontext() if use == "hangs" else contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(5)

    cluster = make(partitions=1, records=1)
    async with cluster.client() as client, client.queue("jobs", group="g", processing_timeout_ms=1_010) as queue:
        await (handle(await take(queue, 1)) if use == "has no handler" else queue.process(handle))
    failed = [one for one in sent(cluster) if "TimeLimitExceeded: the job ran longer than 1.01 s" in str(one)]
    assert (len(failed), failures(cluster)) == (1, 1)
