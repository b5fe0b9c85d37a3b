"""Ctrl-C in the blocking client: at any point it leaves, and no record is kept from who goes on."""

from __future__ import annotations

import asyncio
import signal
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from support.client.fake_cluster import FakeCluster

from logcluster import sync
from logcluster.client import producer as producer_module
from logcluster.client.producer import Producer
from logcluster.sync import loop_thread

DAY_MS = 24 * 60 * 60 * 1000


@pytest.fixture(autouse=True)
def ctrl_c() -> Iterator[None]:
    """As in a program of one's own; runners of tests may ignore the signal."""
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, before)


def press() -> None:
    signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)


def silent(cluster: FakeCluster, method: str) -> None:
    """Brokers take these calls and answer nothing; at the first one, somebody presses Ctrl-C."""
    pressed = False

    async def hang(broker_id: int, called: str, request: Any) -> None:
        nonlocal pressed
        if called == method:
            if not pressed:
                pressed = True
                press()
            await asyncio.Event().wait()

    cluster.before = hang


def blocking(cluster: FakeCluster, **options: int) -> Any:
    return sync.Blocking(cluster.client(**options))


def test_connecting_to_silent_brokers_ends() -> None:
    cluster = FakeCluster()
    silent(cluster, "GetMetadata")
    with pytest.raises(KeyboardInterrupt), blocking(cluster, connect_timeout_ms=DAY_MS):
        pass
    assert not loop_thread.thread.is_running


@pytest.mark.parametrize("is_awaited", [True, False])
def test_sending_to_silent_brokers_ends_after_a_short_flush(monkeypatch: pytest.MonkeyPatch, is_awaited: bool) -> None:
    monkeypatch.setattr(producer_module, "CANCELLED_FLUSH_MS_MAX", 20)
    cluster = FakeCluster()
    with pytest.raises(KeyboardInterrupt), blocking(cluster, request_timeout_ms=DAY_MS) as client:
        client.admin.create_topic("t")
        with client.producer(delivery_timeout_ms=DAY_MS) as producer:
            silent(cluster, "Produce")
            future = producer.send_nowait("t", b"0")
            producer.send("t", b"1") if is_awaited else future.result()
    assert not loop_thread.thread.is_running


def test_a_second_time_does_not_wait_for_records_in_flight(monkeypatch: pytest.MonkeyPatch) -> None:
    finish = Producer._finish

    async def finish_and_press(producer: Producer, *, is_hurried: bool) -> None:
        assert is_hurried
        asyncio.get_running_loop().call_later(0.05, press)
        await finish(producer, is_hurried=is_hurried)

    monkeypatch.setattr(producer_module, "CANCELLED_FLUSH_MS_MAX", DAY_MS)
    monkeypatch.setattr(Producer, "_finish", finish_and_press)
    cluster = FakeCluster()
    with pytest.raises(KeyboardInterrupt), blocking(cluster, request_timeout_ms=DAY_MS) as client:
        client.admin.create_topic("t")
        with client.producer(delivery_timeout_ms=DAY_MS) as producer:
            silent(cluster, "Produce")
            producer.send("t", b"1")


def test_waiting_for_a_record_ends_and_can_go_on() -> None:
    cluster = FakeCluster()
    with blocking(cluster) as client:
        client.admin.create_topic("t", partitions=1)
        with client.consumer("t", start="earliest") as consumer, client.producer() as producer:
            threading.Timer(0.05, press).start()
            with pytest.raises(KeyboardInterrupt):
                next(iter(consumer))
            producer.send("t", b"0")
            assert next(iter(consumer)).value == b"0"


@pytest.mark.parametrize(
    "take",
    [
        lambda consumer: [next(iter(consumer))],
        lambda consumer: next(consumer.batches()),
        lambda consumer: next(consumer.columns()),
        lambda consumer: next(consumer.columns(max_records=2)),
        lambda consumer: consumer.read(3),
    ],
    ids=["one", "batch", "columns", "some", "read"],
)
def test_records_that_came_with_the_signal_come_again(
    monkeypatch: pytest.MonkeyPatch, take: Callable[[Any], list[Any]]
) -> None:
    cluster = FakeCluster()
    wait = loop_thread._Call.wait
    with blocking(cluster) as client:
        client.admin.create_topic("t", partitions=1)
        with client.producer() as producer:
            producer.send_many("t", [b"%d" % index for index in range(9)])
        with client.consumer("t", start="earliest", until="end") as consumer:
            interrupted: list[Any] = []

            def wait_and_press(call: Any) -> None:
                """The answer is there, and the signal comes before anybody has looked at it."""
                wait(call)
                if isinstance(call, loop_thread._Work) and not interrupted:
                    interrupted.append(call)
                    raise KeyboardInterrupt

            with monkeypatch.context() as patch:
                patch.setattr(loop_thread._Call, "wait", wait_and_press)
                with pytest.raises(KeyboardInterrupt):
                    take(consumer)
            assert interrupted
            assert [record.offset for record in consumer] == list(range(9))
