"""MirrorMaker 2 copies between Apache Kafka and a cluster with users, with the manual's configuration."""

import re
from contextlib import closing
from functools import partial

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, ConsumerGroupTopicPartitions, Producer, TopicPartition, admin
from platform_support import PATIENCE_S, running, wait_until
from support.kafka.apache_kafka import apache_kafka

from chaos.foreign.clients import CONNECT, ROOT
from logcluster.sync import connect
from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.timeout(900)]

MANUAL = ROOT / "docs/reference/mirror-maker.md"
KAFKA_SETTINGS = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
}
LOGIN = {
    "security.protocol": "sasl_plaintext",
    "sasl.mechanism": "SCRAM-SHA-256",
    "sasl.username": "mirror",
    "sasl.password": "secret",
}
CONFIGS = {"cleanup.policy": "compact", "retention.ms": "86400000", "compression.type": "lz4", "flush.ms": "1000"}
COUNT, COMMITTED = 20, 19
_INTERNAL = ("checkpoints.topic", "heartbeats.topic", "offset-syncs.topic")
_STORES = ("offset.storage", "status.storage", "config.storage")
_PERIODIC = ("refresh.topics", "refresh.groups", "sync.topic.configs", "sync.topic.acls", "sync.group.offsets")
OVERRIDES = {
    **{f"{topic}.replication.factor": 1 for topic in (*_INTERNAL, *_STORES)},
    **{f"{task}.interval.seconds": 3 for task in (*_PERIODIC, "emit.checkpoints")},
    "replication.factor": 1,
    "offset.storage.partitions": 1,
    "status.storage.partitions": 1,
    "offset.flush.interval.ms": 1_000,
    "kafka->logcluster.topics": "orders",
    "logcluster.exactly.once.source.support": "enabled",
    "dedicated.mode.enable.internal.rest": "true",
    "listeners": "http://127.0.0.1:0",
}


def result(futures):
    (future,) = futures.values()
    return future.result(PATIENCE_S)


class Side:
    """One of the two clusters."""

    def __init__(self, bootstrap, login):
        self.settings = {"bootstrap.servers": bootstrap, "log_level": 0, **login}
        self.admin = admin.AdminClient(self.settings)

    def fill(self, topic):
        """Create a topic with records, an ACL, and a group of the same name."""
        result(self.admin.create_topics([admin.NewTopic(topic, 2, 1, config=CONFIGS)]))
        producer = Producer(self.settings | {"enable.idempotence": True})
        for number in range(COUNT):
            producer.produce(topic, f"value-{number}", f"key-{number}", partition=1, headers={"n": str(number)})
        assert producer.flush(PATIENCE_S) == 0
        with closing(Consumer(self.settings | {"group.id": topic})) as consumer:
            consumer.committed([TopicPartition(topic, 1)], PATIENCE_S)  # waits for the coordinator
            consumer.commit(offsets=[TopicPartition(topic, 1, COMMITTED)], asynchronous=False)
        result(self.admin.create_acls([admin.AclBinding(*self._acl(topic))]))

    def _acl(self, topic):
        return "TOPIC", topic, "LITERAL", "User:billing", "*", "READ", "ALLOW"

    def has_acl(self, topic):
        return bool(self.admin.describe_acls(admin.AclBindingFilter(*self._acl(topic))).result(PATIENCE_S))

    def has_offset(self, topic):
        found = result(self.admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(topic)]))
        return [(one.partition, one.offset) for one in found.topic_partitions] == [(1, COMMITTED)]

    def has_configs(self, topic, wanted):
        found = result(self.admin.describe_configs([admin.ConfigResource("topic", topic)]))
        return all(found[name].value == value for name, value in wanted.items())

    def has_partitions(self, topic, count):
        found = self.admin.list_topics(timeout=PATIENCE_S).topics.get(topic)
        return found is not None and len(found.partitions) == count

    def configure(self, topic, name, value):
        entry = admin.ConfigEntry(name, value, incremental_operation=admin.AlterConfigOpType.SET)
        resource = admin.ConfigResource("topic", topic, incremental_configs=[entry])
        result(self.admin.incremental_alter_configs([resource]))

    def read(self, topic, partition, count):
        with closing(Consumer(self.settings | {"group.id": "reader", "enable.auto.commit": False})) as consumer:
            consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING)])
            found = consumer.consume(count, PATIENCE_S)
        assert [one.error() for one in found] == [None] * count
        return [(one.key(), one.value(), one.headers(), one.timestamp()) for one in found]


def test_records_configs_acls_and_offsets_are_copied_in_both_directions(tmp_path):
    settings = {"groups": {"partitions": 1}, "broker": {"session_timeout_ms": 30_000}}
    with (
        apache_kafka(tmp_path, if_skipped="MIRRORMAKER IS NOT TESTED", settings=KAFKA_SETTINGS) as apache,
        Cluster.sync(brokers=1, settings=settings, ready_timeout_ms=PATIENCE_S * 1_000) as cluster,
    ):
        with connect(cluster.bootstrap) as client:
            client.admin.create_user("mirror", "secret")
        kafka, own = Side(apache.bootstrap, {}), Side(cluster.kafka_bootstrap, LOGIN)
        flows = (("kafka", kafka, own, "orders"), ("logcluster", own, kafka, "replies"))
        for _, source, _, topic in flows:
            source.fill(topic)
        own.configure("replies", "flush.mode", "sync")
        recipe = "".join(re.findall(r"```properties\n(.*?)```", MANUAL.read_text(), re.DOTALL))
        recipe = recipe.replace("kafka-0:9092", apache.bootstrap).replace("broker-0:9092", cluster.kafka_bootstrap)
        properties, log = tmp_path / "mm2.properties", tmp_path / "mm2.log"
        properties.write_text(recipe + "".join(f"{name}={value}\n" for name, value in OVERRIDES.items()))

        with running(log, "org.apache.kafka.connect.mirror.MirrorMaker", str(properties), kind=CONNECT) as process:

            def wait(condition, *arguments):
                wait_until(partial(condition, *arguments), process, log)

            for alias, source, target, topic in flows:
                wait(target.has_partitions, topic, 2)
                assert target.read(topic, 1, COUNT) == source.read(topic, 1, COUNT)
                assert target.has_configs(topic, CONFIGS)
                wait(target.has_acl, topic)
                wait(target.has_offset, topic)
                assert topic.encode() in target.read(f"{alias}.checkpoints.internal", 0, 1)[0][0]
                wait(target.has_partitions, f"{alias}.heartbeats", 1)
                target.read(f"{alias}.heartbeats", 0, 1)
                source.configure(topic, "retention.ms", "7200000")
                result(source.admin.create_partitions([admin.NewPartitions(topic, 3)]))
            for _, _, target, topic in flows:
                wait(target.has_configs, topic, {"retention.ms": "7200000"})
                wait(target.has_partitions, topic, 3)
