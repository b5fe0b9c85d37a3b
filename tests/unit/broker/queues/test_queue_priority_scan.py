"""Priorities together with a leader's log, counts, purges and times to live."""

from support.broker.coordinator_bench import in_virtual_time
from support.broker.queue_broker import TOPIC, QueueBroker

from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.record.batch import iterate_headers
from logcluster.record.builder import build_batch
from logcluster.record.priority import priority_header
from logcluster.wire.gen.logcluster.v1 import queues_pb2 as pb

ITEM = pb.PartitionSettlements(topic=TOPIC, partition=0)
POLICY = {"priority_max": 5, "in_flight_count_max": 10, "redelivery": "plain", "expired_action": "drop"}


def publish(bench, value, priority):
    batch = build_batch([(bench.clock.now_ms(), None, value, [priority_header(priority)])])
    bench.partition.require_leader().append(batch, next(iterate_headers(batch))[1], acks_all=True)
    bench.roles.commit()


def fill(bench):
    for _ in range(30):
        bench.produce(*[b"low"] * 100)


@in_virtual_time
async def test_a_request_that_does_not_wait_sees_the_record_that_was_just_committed():
    async with QueueBroker(**POLICY) as bench:
        fill(bench)
        await bench.join()
        assert await bench.values(count_max=1) == [b"low"]
        fill(bench)
        publish(bench, b"high", 1)
        assert await bench.values(count_max=1) == [b"high"]


@in_virtual_time
async def test_workers_keep_records_that_were_taken_ahead_through_a_failover_and_a_purge():
    async with QueueBroker(**POLICY) as bench:
        fill(bench)
        for value in (b"a", b"b", b"c"):
            publish(bench, value, 2)
        await bench.join()
        assert await bench.values(count_max=2) == [b"a", b"b"]
        bench.lead()
        await bench.join(held=[(3_000, 3_001, 1)])
        assert await bench.settle("w1", 3_000) == []
        assert await bench.queues.counts("g", ITEM) == (3_001, 1)
        assert await bench.queues.purge("g", ITEM) == 3_001
        publish(bench, b"new", 1)
        assert await bench.settle("w1", 3_001, kind="release") == []
        assert [await bench.values(), await bench.values(), await bench.values()] == [[b"b"], [b"new"], []]


@in_virtual_time
async def test_a_changed_time_to_live_of_the_topic_applies_to_scanned_records():
    async with QueueBroker(**POLICY) as bench:
        for _ in range(2_000):
            publish(bench, b"low", 0)
        publish(bench, b"old", 2)
        await bench.pass_time(120_000)
        publish(bench, b"fresh", 1)
        await bench.join()
        overrides = {"flush.mode": "async", "queue.group": "g", "queue.message.ttl.ms": "60000"}
        bench.partition.set_config(TopicConfig.from_overrides(overrides))
        await bench.pass_time(2_000)
        assert await bench.values(count_max=1) == [b"fresh"]
