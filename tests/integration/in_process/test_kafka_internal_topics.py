"""What a Kafka consumer finds in the internal topics that have Kafka's names."""

import struct
import time
from contextlib import closing

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition

from logcluster.sync import connect
from logcluster.testing import InProcessCluster


@pytest.fixture(scope="module")
def settings():
    shards = {"groups": {"partitions": 1}, "transactions": {"partitions": 1}}
    with InProcessCluster(kafka=True, settings=shards) as cluster, connect(cluster.bootstrap) as own:
        common = {"bootstrap.servers": cluster.kafka_bootstrap, "log_level": 0}
        for topic in ("orders", "deleted"):
            own.admin.create_topic(topic, partitions=1)
        with closing(Consumer(common | {"group.id": "billing"})) as consumer:
            offsets = [TopicPartition("deleted", 0, 1), TopicPartition("orders", 0, 5, "note", 2)]
            consumer.commit(offsets=offsets, asynchronous=False)
            producer = Producer(common | {"transactional.id": "pay"})
            producer.init_transactions(60)
            for offset, end in ((6, producer.abort_transaction), (7, producer.commit_transaction)):
                producer.begin_transaction()
                offsets = [TopicPartition("orders", 0, offset)]
                producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), 60)
                end(60)
            consumer.committed(offsets, 60)  # waits for the transaction's marker
        own.admin.delete_topic("deleted")
        own.admin.groups.delete("billing")
        yield common | {"group.id": "monitor", "enable.auto.commit": False, "enable.partition.eof": True}


def read_until_error(settings, topic):
    with closing(Consumer(settings | {"check.crcs": True, "fetch.wait.max.ms": 10})) as consumer:
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
        found = []
        while not (message := consumer.poll(60)).error():
            found.append((message.key(), message.value()))
        return found, message.error().code()


def test_committed_offsets_and_deletions_have_kafkas_format(settings):
    found, code = read_until_error(settings, "__consumer_offsets")
    key = struct.pack(">hh7sh6si", 1, 7, b"billing", 6, b"orders", 0)
    assert [(key, value and value[:-8]) for key, value in found if key != b"\0\2\0\0"] == [
        (key, struct.pack(">hqih5s", 3, 5, 2, 5, b"note\0")),  # the client sends the terminator
        (key, struct.pack(">hqih", 3, 7, -1, 0)),
        (key, None),
        (struct.pack(">hh7s", 2, 7, b"billing"), None),
    ]
    assert int.from_bytes(found[0][1][-8:]) / 1_000 == pytest.approx(time.time(), abs=3_600)
    assert code == KafkaError._PARTITION_EOF


def test_the_transaction_log_is_refused(settings):
    assert read_until_error(settings, "__transaction_state") == ([], KafkaError.TOPIC_AUTHORIZATION_FAILED)
