"""librdkafka keeps its epoch through passing refusals. In a new one, it would store the batches in doubt again."""

import threading
from itertools import count

import pytest
from confluent_kafka import Producer

from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.requests.produce import ProduceHandler
from logcluster.model.errors import NotEnoughReplicas, Overloaded, RequestTimedOut
from logcluster.sync import connect
from logcluster.testing import InProcessCluster


@pytest.fixture(scope="module")
def cluster():
    with InProcessCluster(kafka=True) as cluster:
        yield cluster


@pytest.mark.parametrize("refusal", [NotEnoughReplicas, Overloaded])
def test_a_batch_in_doubt_is_stored_once_although_the_next_is_refused(cluster, monkeypatch, refusal):
    """Of three batches in flight, the first is stored but times out, and the third finds the second one missing."""
    topic, numbers, held, arrived = refusal.__name__, count(1), [], threading.Semaphore(0)
    settings = {"enable.idempotence": True, "linger.ms": 0, "log_level": 0}
    producer = Producer(settings | {"bootstrap.servers": cluster.kafka_bootstrap})
    producer.produce(topic, b"0", partition=0)
    assert producer.flush(60) == 0
    receive, when_committed = ProduceHandler.receive, Leadership.when_committed

    def hold_the_first(leadership, offset, deadline_ms, settle):
        if leadership.replica.topic != topic or held:
            return when_committed(leadership, offset, deadline_ms, settle)
        held.append(settle)
        arrived.release()
        return True

    def refuse_the_second(*arguments):
        number = next(numbers)
        if number == 2:
            arrived.release()
            raise refusal()
        receive(*arguments)
        if number == 3:
            held[0](RequestTimedOut())

    monkeypatch.setattr(Leadership, "when_committed", hold_the_first)
    monkeypatch.setattr(ProduceHandler, "receive", refuse_the_second)
    for value in (b"1", b"2", b"3"):
        producer.produce(topic, value, partition=0)
        assert value == b"3" or arrived.acquire(timeout=60)
    assert producer.flush(60) == 0
    with connect(cluster.bootstrap) as client, client.consumer(topic, start="earliest", until="end") as consumer:
        assert [record.value for record in consumer] == [b"0", b"1", b"2", b"3"]


def test_the_transaction_after_a_refused_batch_commits(cluster):
    """The client aborts, keeps its epoch, and continues behind the sequences of the refused batch."""
    with connect(cluster.bootstrap) as client:
        client.admin.create_topic("small", partitions=1, config={"max.message.bytes": "1000"})
        producer = Producer({"bootstrap.servers": cluster.kafka_bootstrap, "transactional.id": "t", "log_level": 0})
        producer.init_transactions(60)
        large = bytes(3_000)
        for values in ([b"aborted", large], [b"1"], [large], [large], [b"2"]):
            producer.begin_transaction()
            for value in values:
                producer.produce("small", value)
                assert producer.flush(60) == 0
            (producer.abort_transaction if large in values else producer.commit_transaction)(60)
        with client.consumer("small", start="earliest", until="end") as consumer:
            assert [record.value for record in consumer] == [b"1", b"2"]
