"""Priorities through the client, on brokers in this process."""

import pytest

import logcluster.sync
from logcluster.broker.queues import log_reader
from logcluster.model.errors import InvalidRequest
from logcluster.model.header_names import PRIORITY_HEADER
from logcluster.testing import InProcessCluster


@pytest.fixture
def cluster():
    with InProcessCluster() as running:
        running.create_topic("jobs")
        yield running


@pytest.fixture
def client(cluster):
    with logcluster.sync.connect(cluster.bootstrap) as connected:
        settings = {"queue.priority.max": "5", "queue.in.flight.max": "1000", "queue.redelivery": "plain"}
        connected.admin.alter_group_config("workers", settings)
        yield connected


def take(client, count, **options):
    """Acknowledge the next records, and return their values and priorities."""
    taken = []
    with client.queue("jobs", group="workers", prefetch=1, **options) as queue:
        for delivery in queue:
            taken.append((delivery.value, delivery.priority))
            delivery.ack()
            if len(taken) == count:
                return taken
    raise AssertionError(taken)


@pytest.mark.parametrize("compression", ["none", "gzip"])
def test_priorities_overtake_a_long_backlog_also_at_the_next_leader(cluster, client, compression):
    with client.producer(compression=compression) as producer:
        producer.send_many("jobs", [b"low"] * 20_000)
        producer.send("jobs", b"invalid", headers={PRIORITY_HEADER: b"-9"})
        for value, priority in ((b"a", 1), (b"b", 5), (b"c", 200), (b"d", 3)):
            producer.send("jobs", value, priority=priority)
    assert take(client, 2) == [(b"b", 5), (b"c", 200)]
    cluster.kill_leader("jobs")
    assert take(client, 3) == [(b"d", 3), (b"a", 1), (b"low", 0)]
    assert client.admin.queues.describe("workers").depth == 20_000


def test_each_level_reads_a_batch_a_bounded_number_of_times(client, monkeypatch):
    cuts = []
    cut_batch = log_reader.cut_batch
    monkeypatch.setattr(
        log_reader, "cut_batch", lambda data, header, **how: cuts.append(header) or cut_batch(data, header, **how)
    )
    with client.producer(linger_ms=10_000) as producer:
        producer.send_many("jobs", [b"low"] * 2_000)
        for number in range(200):
            producer.send_nowait("jobs", b"high", priority=1 + number % 2)
    assert take(client, 200) == [(b"high", 2)] * 100 + [(b"high", 1)] * 100
    assert len(cuts) <= 4 * len(set(cuts))


def test_a_setting_that_is_turned_on_applies_to_the_records_that_were_already_read(client):
    client.admin.alter_group_config("workers", {"queue.priority.max": "0"})
    with client.producer() as producer:
        producer.send_many("jobs", [b"low"] * 50)
        producer.send("jobs", b"high", priority=1)
    assert take(client, 1) == [(b"low", 0)]
    client.admin.alter_group_config("workers", {"queue.priority.max": "1"})
    assert (b"high", 1) in take(client, 40)


def test_a_transaction_sends_and_acknowledges_a_record_with_a_priority(client):
    with client.producer(transactional_id="t") as producer:
        with producer.transaction() as transaction:
            transaction.send_many("jobs", [b"low"] * 3_000)
            transaction.send("jobs", b"high", priority=4)
        with client.queue("jobs", group="workers", prefetch=1) as queue:
            delivery = next(iter(queue))
            assert delivery.value == b"high"
            with producer.transaction() as transaction:
                transaction.ack(delivery)
    assert take(client, 1) == [(b"low", 0)]


def test_typed_and_delayed_records_carry_their_priority(cluster, client):
    with client.producer(value_type=str) as producer:
        producer.send("jobs", "typed", priority=1)
        producer.send_nowait("jobs", "delayed", priority=2, delay_ms=1)
    cluster.clock.advance(seconds=1)
    assert take(client, 2) == [(b"delayed", 2), (b"typed", 1)]


def test_an_invalid_priority_is_refused(client):
    with client.producer() as producer:
        for priority in (-1, 256, True, "1", 1.0):
            with pytest.raises(InvalidRequest, match="priority must be an integer from 0"):
                producer.send("jobs", b"x", priority=priority)
