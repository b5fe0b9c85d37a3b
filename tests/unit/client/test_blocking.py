"""The blocking face: the same names and results, on a loop of its own."""

from __future__ import annotations

import inspect
import threading
from contextlib import suppress
from itertools import islice
from typing import Any, cast

import pytest
from support.client.blocking import group_member, open_fake
from support.client.queue_cluster import QueueCluster

from logcluster import sync
from logcluster.client.records import RecordAck
from logcluster.model import errors
from logcluster.model.transactions import TransactionIdentity


def test_records_go_in_and_come_out() -> None:
    _, client = open_fake()
    with client:
        facts = client.admin.create_topic("t", partitions=2)
        assert len(facts.partitions) == 2
        with client.producer() as producer:
            assert producer.send("t", b"0", key=b"k").offset == 0
            future = producer.send_nowait("t", b"1", key=b"k")
            assert isinstance(future.result(), RecordAck)
            assert future.done()
            assert future.exception() is None
            assert len(producer.send_many("t", [(b"k", b"%d" % index) for index in range(2, 100)])) == 98
        with client.consumer("t", start="earliest", until="end") as consumer:
            assert [int(record.value) for record in consumer] == list(range(100))
        with client.consumer("t", start="earliest", until="end") as consumer:
            assert sum(len(records) for records in consumer.batches()) == 100
            assert consumer.read(5) == []


def test_leaving_a_loop_early_gives_back_what_was_not_looked_at() -> None:
    _, client = open_fake()
    with client:
        client.admin.create_topic("t", partitions=1)
        with client.producer() as producer:
            producer.send_many("t", [b"%d" % index for index in range(50)])
        with client.consumer("t", start="earliest", until="end", max_records=40) as consumer:
            found = []
            for record in consumer:
                found.append(record.offset)
                if len(found) == 7:
                    break
            assert consumer.position(0) == 7
            found += [record.offset for record in consumer]
    assert found == list(range(40))


def test_a_commit_in_a_loop_covers_the_records_up_to_the_one_in_hand_and_no_others() -> None:
    """They were fetched together, and the thread that loops over them has them already."""
    with group_member() as (member, committed):
        for record in member:
            if record.offset in {3, 7}:
                member.commit()
            if record.offset == 7:
                break
        assert committed == [4, 8]


@pytest.mark.parametrize("is_same_thread", [True, False])
@pytest.mark.parametrize("way", ["read", "batches"])
def test_leaving_the_block_does_not_commit_the_current_records(way, is_same_thread):
    def work():
        batches = member.batches(max_records=2)
        for _ in range(2):
            member.read(2) if way == "read" else next(batches)

    with group_member(auto_commit_interval_ms=3_600_000) as (member, committed):
        member._target._assignment.membership.member_epoch = 1
        thread = threading.Thread(target=work)
        thread.run() if is_same_thread else (thread.start(), thread.join())
    assert committed == [2]


@pytest.mark.parametrize("ending", ["break", "exception"])
@pytest.mark.parametrize("way", ["records", "enumerate", "batches"])
def test_reading_on_repeats_the_record_of_a_loop_that_an_exception_has_ended(way, ending):
    def items():
        return (
            member.batches(max_records=1) if way == "batches" else enumerate(member) if way == "enumerate" else member
        )

    with group_member() as (member, _):
        count = 0
        with suppress(KeyError):
            for _item in items():
                if (count := count + 1) == 3:
                    if ending == "exception":
                        raise KeyError
                    break
        assert next(iter(member)).offset == (3 if ending == "break" else 2)


def test_records_that_are_taken_without_a_loop_are_not_repeated():
    with group_member() as (member, _):
        records = [next(iter(member)), *islice(member, 2), *next(member.batches(max_records=1)), *member.read(1)]
        assert [record.offset for record in records] == [0, 1, 2, 3, 4]


def test_a_loop_gets_the_records_of_an_aborted_transaction_again() -> None:
    with group_member() as (member, committed):
        offsets, identity = member._target.transactional_offsets, TransactionIdentity("pay", 7, 0)
        seen = []
        for record in member:
            seen.append(record.offset)
            member._call(offsets.bind)
            member._wait(offsets.commit(identity))
            member._wait(offsets.ended("abort" if len(seen) in {3, 4} else "commit"))
            if record.offset == 4:
                break
        assert seen == [0, 1, 2, 2, 2, 3, 4]
        assert committed == [1, 2, 3, 3, 3, 4, 5]


def test_errors_are_raised_as_they_are() -> None:
    _, client = open_fake()
    with client:
        with pytest.raises(errors.UnknownTopicOrPartition):
            client.admin.describe_topic("nowhere")
        with pytest.raises(errors.InvalidRequest):
            client.queue("t")


def test_lost_records_are_reported_when_the_block_is_left() -> None:
    cluster, client = open_fake()

    async def refuse(broker_id: int, method: str, request: Any) -> None:
        if method == "Produce":
            raise errors.InvalidRecord("no")

    with client:
        client.admin.create_topic("t")
        with pytest.raises(errors.LogClusterError, match="1 record was not written"), client.producer() as producer:
            cluster.before = refuse
            producer.send_nowait("t", b"v")


def test_the_thread_ends_with_the_last_client() -> None:
    _, first = open_fake()
    _, second = open_fake()
    with first:
        with second:
            assert "logcluster" in {thread.name for thread in threading.enumerate()}
        first.admin.list_brokers()
    assert "logcluster" not in {thread.name for thread in threading.enumerate()}
    with pytest.raises(errors.InvalidRequest):
        first.admin.list_brokers()


def test_several_threads_may_share_a_producer() -> None:
    cluster, client = open_fake()
    with client:
        client.admin.create_topic("t", partitions=1)
        with client.producer() as producer:
            threads = [threading.Thread(target=lambda: [producer.send("t", b"v") for _ in range(20)]) for _ in range(4)]
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join()
    assert cluster.topics["t"][0].end_offset == 80


def test_an_error_in_a_loop_names_the_record_in_hand_and_the_next_one_comes_next() -> None:
    _, client = open_fake()
    with client:
        client.admin.create_topic("t", partitions=1)
        with client.producer() as producer:
            producer.send_many("t", [b"%d" % index for index in range(50)])
        with pytest.raises(ZeroDivisionError) as caught, client.consumer("t", start="earliest") as consumer:
            for record in consumer:
                if record.offset == 7:
                    raise ZeroDivisionError
    assert caught.value.__notes__ == ["while processing topic 't', partition 0, offset 7"]


def test_blocking_objects_offer_what_users_call_and_nothing_else() -> None:
    _, client = open_fake()
    with client, client.producer() as producer, client.consumer("t", group="g") as member:
        assert isinstance(member, sync.BlockingGroupConsumer)
        assert isinstance(producer, sync.BlockingProducer)
        assert {"send", "send_nowait", "close"} <= set(dir(producer))
        offered = {name for name in (*dir(client), *dir(producer), *dir(member)) if not name.startswith("__")}
        assert not {name for name in offered if name.startswith("_")} | {"take_on", "take_batch"} & offered
        assert repr(producer).startswith("Blocking(<logcluster.client.producer.Producer")
        assert list(inspect.signature(producer.send).parameters)[:3] == ["topic", "value", "key"]
        assert member.take_batch is not None  # for programs that call it all the same


def test_a_queue_without_await() -> None:
    cluster = QueueCluster()
    client = cast(sync.BlockingClient, sync.Blocking(cluster.client()))
    with client:
        client.admin.create_topic("jobs", partitions=2)
        with client.producer() as producer:
            for number in range(20):
                producer.send("jobs", b"%d" % number, partition=number % 2)
        seen = []
        with client.queue("jobs", group="workers") as queue:
            assert isinstance(queue, sync.BlockingQueue)
            for delivery in queue:
                assert isinstance(delivery, sync.BlockingDelivery)
                assert (delivery.topic, delivery.delivery_count, delivery.key) == ("jobs", 1, None)
                with delivery:
                    seen.append(delivery.value)
                if len(seen) == 5:
                    break
            (first, *others) = read(queue, 14)
            first.ack()
            queue.ack(others)
            with pytest.raises(ZeroDivisionError), read(queue, 1)[0]:
                raise ZeroDivisionError
            for deliveries in queue.batches():
                assert [delivery.failure_count for delivery in deliveries] == [1]
                queue.ack(deliveries)
                break
        assert set(cluster.states("jobs")) == {"accepted"}
        assert [record.returned_count for records in cluster.records.values() for record in records.values()] == [
            0
        ] * 20


def read(queue: sync.BlockingQueue, count: int) -> list[sync.BlockingDelivery]:
    deliveries: list[sync.BlockingDelivery] = []
    while len(deliveries) < count:
        deliveries += queue.read(count - len(deliveries))
    return deliveries
