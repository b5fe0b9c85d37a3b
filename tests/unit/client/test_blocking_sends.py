"""`send_nowait` of the blocking producer, which does not wait for the event loop if the record is certain to fit."""

from __future__ import annotations

import asyncio
import threading
from contextlib import contextmanager
from dataclasses import dataclass

import pytest
from support.client.blocking import open_fake

from logcluster.model import errors
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX, HEADERS_PER_RECORD_MAX, MIB
from logcluster.sync.loop_thread import thread
from logcluster.sync.sending import POSTED_COUNT_MAX

PATIENCE_S = 10


@dataclass
class Order:
    number: int


@pytest.fixture
def client():
    _, client = open_fake()
    with client:
        client.admin.create_topic("t", partitions=1)
        yield client


def stored(client, **options):
    with client.consumer("t", start="earliest", until="end", **options) as consumer:
        return [record.value for record in consumer]


@contextmanager
def stopped_loop(before_resuming=lambda: None):
    """Fails if the block waits for the event loop."""
    resumed, outcomes = threading.Event(), []

    def stop():
        outcomes.append(resumed.wait(PATIENCE_S))
        before_resuming()

    thread.loop_for_others().call_soon_threadsafe(stop)
    try:
        yield
    finally:
        resumed.set()
    assert thread.call(lambda: outcomes) == [True]


def test_records_keep_their_order_among_all_kinds_of_calls(client):
    values = [b"%d" % number for number in range(4 * POSTED_COUNT_MAX)]
    with client.producer() as producer:
        futures = [
            producer.send_nowait("t", value, partition=0 if value.endswith(b"777") else None) for value in values
        ]
        producer.send("t", b"sent")
        producer.send_nowait("t", b"flushed")
        producer.flush()
        assert stored(client) == [*values, b"sent", b"flushed"]
        last = producer.send_nowait("t", b"closed")
    assert [future.result().offset for future in futures] == list(range(len(values)))
    assert last.done() and stored(client)[-1] == b"closed"


@pytest.mark.parametrize(
    ("value_type", "make", "change"),
    [(None, lambda: bytearray(b"1"), bytearray.clear), (Order, lambda: Order(1), lambda one: vars(one).clear())],
)
def test_a_record_is_copied_without_waiting_for_the_loop(client, value_type, make, change):
    with client.producer(value_type=value_type) as producer:
        producer.send("t", make())
        with stopped_loop():
            future = producer.send_nowait("t", value := make())
            change(value)
            assert not future.done()
        assert future.result().offset == 1
    assert stored(client, value_type=value_type) == [make(), make()]


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ({"value": "text"}, errors.InvalidRecord),
        ({"key": 1}, errors.InvalidRecord),
        ({"headers": {"name": "text"}}, errors.InvalidRecord),
        ({"headers": [("", None)] * (HEADERS_PER_RECORD_MAX + 1)}, errors.InvalidRecord),
        ({"partition": 1}, errors.UnknownTopicOrPartition),
        ({"timestamp_ms": -1}, errors.InvalidTimestamp),
        ({"value": bytes(BATCH_SIZE_BYTES_MAX)}, errors.MessageTooLarge),
    ],
)
def test_an_invalid_record_fails_its_own_call(client, arguments, error):
    with client.producer(buffer_size_bytes=2_000 * MIB) as producer:
        producer.send("t", b"first")
        with pytest.raises(error):
            producer.send_nowait("t", **{"value": b"", **arguments})
    assert stored(client) == [b"first"]


def test_a_full_or_closed_producer_fails_the_call(client):
    with client.producer(buffer_size_bytes=MIB) as producer:
        producer.send("t", b"first")
        sender, held, count = producer._target._sender, [], 0
        wake, sender.wake = sender.wake, held.append
        with pytest.raises(errors.BufferFull):
            while True:
                producer.send_nowait("t", bytes(1_000))
                count += 1
                assert count % 100 or producer.buffered_size_bytes >= 1_000 * count
        sender.wake = wake
        thread.call(lambda: wake(held[0]))
    assert len(stored(client)) == count + 1
    with pytest.raises(errors.ShuttingDown):
        producer.send_nowait("t", b"late")


def test_a_record_whose_room_another_thread_has_taken_is_reported(client):
    with client.producer(buffer_size_bytes=MIB) as producer:
        producer.send("t", b"first")
        with stopped_loop(lambda: producer._target.send_nowait("t", bytes(MIB - 500))):
            producer.send_nowait("t", bytes(1_000))
        with pytest.raises(errors.LogClusterError, match="buffer is full"):
            producer.flush()


def test_a_codec_of_the_application_runs_on_the_loop(client):
    threads = set()

    class Codec:
        def encode(self, value):
            threads.add(threading.current_thread().name)
            return value

        def decode(self, data):
            return data

    with client.producer(value_type=Codec()) as producer:
        producer.send("t", b"first")
        producer.send_nowait("t", b"second")
    assert threads == {"logcluster"}


def test_acknowledgements_know_of_a_send_when_its_call_returns(client):
    with client.producer() as producer:
        producer.send("t", b"first")
        outputs = producer._target._outputs
        outputs.add_reader(reader := object())
        for number in range(100):
            producer.send_nowait("t", b"output")
            assert outputs.count == number + 1
        del outputs.readers[reader]


def test_a_close_that_overtakes_a_record_sends_it(client):
    with client.producer() as producer:
        producer.send("t", b"first")
        close, loop, tasks = producer._target.close(), thread.loop_for_others(), []
        with stopped_loop(lambda: tasks.append(asyncio.Task(close, loop=loop, eager_start=True))):
            producer.send_nowait("t", b"second")
        thread.run(asyncio.wait_for(tasks[0], PATIENCE_S))
    assert stored(client) == [b"first", b"second"]


def test_a_record_that_is_posted_after_a_close_fails_its_call(client, monkeypatch):
    with client.producer() as producer:
        producer.send("t", b"first")
        prepare = producer._target.prepare_send

        def prepare_and_close(*arguments, **options):
            take = prepare(*arguments, **options)
            producer.close()
            return take

        monkeypatch.setattr(producer._target, "prepare_send", prepare_and_close)
        with pytest.raises(errors.ShuttingDown):
            producer.send_nowait("t", b"second")
