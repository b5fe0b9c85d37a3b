"""The command-line tools that come with Apache Kafka do their jobs."""

from __future__ import annotations

import subprocess

import pytest
from kafka_support import new_name
from platform_support import PATIENCE_S, java

from logcluster.testing import SyncCluster

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.timeout(900)]


class Tools:
    """Runs them against a cluster."""

    def __init__(self, cluster: SyncCluster) -> None:
        self._bootstrap = cluster.kafka_bootstrap

    def run(self, tool: str, *arguments: str, text: str = "") -> str:
        """What a tool says, which has to succeed."""
        command = [*java(), f"org.apache.kafka.tools.{tool}", "--bootstrap-server", self._bootstrap, *arguments]
        done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr


def test_topics_records_settings_and_groups(cluster: SyncCluster) -> None:
    tools, topic, group = Tools(cluster), new_name("tools"), new_name("group")
    of_topic = "--topic", topic
    tools.run("TopicCommand", "--create", *of_topic, "--partitions", "1")
    tools.run("ConsoleProducer", *of_topic, text="a\nb\nc\n")
    reading = "--group", group, "--from-beginning", "--max-messages", "3"
    assert tools.run("consumer.ConsoleConsumer", *of_topic, *reading).splitlines()[:3] == ["a", "b", "c"]

    groups = "consumer.group.ConsumerGroupCommand"
    described = tools.run(groups, "--describe", "--group", group).split()
    assert described[described.index(topic) :][:4] == [topic, "0", "3", "3"]
    formatter = "--formatter", "org.apache.kafka.tools.consumer.OffsetsMessageFormatter"
    reading = "--topic", "__consumer_offsets", "--from-beginning", "--timeout-ms", "10000"
    commits = tools.run("consumer.ConsoleConsumer", *reading, *formatter)
    assert f'"topic":"{topic}","partition":0}}}},"value":{{"version":3,"data":{{"offset":3,' in commits
    tools.run(groups, "--reset-offsets", "--to-earliest", "--execute", "--group", group, *of_topic)
    described = tools.run(groups, "--describe", "--group", group).split()
    assert described[described.index(topic) :][:5] == [topic, "0", "0", "3", "3"]
    tools.run(groups, "--delete", "--group", group)

    entity = "--entity-type", "topics", "--entity-name", topic
    tools.run("ConfigCommand", "--alter", *entity, "--add-config", "retention.ms=123456")
    assert "retention.ms=123456" in tools.run("ConfigCommand", "--describe", *entity)
    tools.run("TopicCommand", "--alter", *of_topic, "--partitions", "2")
    assert "PartitionCount: 2" in tools.run("TopicCommand", "--describe", *of_topic)
    tools.run("TopicCommand", "--delete", *of_topic)
    assert topic not in tools.run("TopicCommand", "--list").split()


def test_topic_defaults(cluster: SyncCluster) -> None:
    tools, entity = Tools(cluster), ("--entity-type", "brokers", "--entity-default")
    tools.run("ConfigCommand", "--alter", *entity, "--add-config", "log.retention.ms=999000000")
    try:
        assert "{DYNAMIC_DEFAULT_BROKER_CONFIG:log.retention.ms=999000000}" in tools.run(
            "ConfigCommand", "--describe", *entity
        )
    finally:
        tools.run("ConfigCommand", "--alter", *entity, "--delete-config", "log.retention.ms")
