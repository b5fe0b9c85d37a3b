"""`logcluster config` and Kafka's config APIs on real brokers, of which one was added to the running cluster."""

import json
import logging

import pytest
from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, ConfigSource, NewTopic
from typer.testing import CliRunner

from logcluster.cli.app import app
from logcluster.testing import Cluster

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def cluster():
    with Cluster.sync(1, settings={"groups": {"members_max": 7}}) as running:
        assert running.add(rack="b") == 1
        yield running


def config(cluster, *words, exit_code=0):
    result = CliRunner().invoke(app, ["config", *words], env={"LOGCLUSTER_BOOTSTRAP": cluster.bootstrap})
    assert result.exit_code == exit_code, result.output
    return result


def test_the_log_level_changes_on_one_broker_and_audit_events_remain(cluster):
    audited = cluster.logs(0).count('"action": "alter_settings"')
    assert config(cluster, "set", "log.level", "ERROR").stdout == "set log.level=error for the cluster\n"
    config(cluster, "set", "log.level=info", "--broker", "1")
    result = config(cluster, "set", "log.level=error", "broker.compaction_processor_percent", "11")
    assert "broker 1 keeps its override log.level=info" in result.stderr
    for broker_id, is_logged in ((0, False), (1, True)):
        assert ('"setting": "broker.compaction_processor_percent"' in cluster.logs(broker_id)) is is_logged
    assert cluster.logs(0).count('"action": "alter_settings"') == audited + 3

    rows = [line.split() for line in config(cluster, "show", "log.level", "groups.members_max").stdout.splitlines()]
    assert rows[1:] == [
        ["log.level", "error", "cluster", "info", "yes", "0"],
        ["log.level", "info", "broker", "info", "yes", "1"],
        ["groups.members_max", "7", "file", rows[3][3], "yes", "all"],
    ]
    everything = config(cluster, "show", "-o", "json").stdout
    assert cluster.node(0).secret_path.read_text().strip() not in everything
    (level,) = (one for one in json.loads(everything) if one["name"] == "log.level")
    assert (level["value"], level["source"], level["default"], level["differs"]) == ("error", "cluster", "info", True)
    config(cluster, "unset", "log.level", "--broker", "1")
    assert (
        "log.level=info (default)"
        in config(cluster, "unset", "log.level", "broker.compaction_processor_percent").stdout
    )


@pytest.mark.parametrize(
    ("words", "exit_code"),
    [
        (["set", "log.level"], 2),
        (["set", "log.level", "=", "debug"], 2),
        (["set", "log.level=info", "log.level=debug"], 2),
        (["set", "log.level=\udcff"], 1),
        (["set", "node.id=4"], 1),
        (["unset", "log.levle"], 1),
        (["show", "log.levle"], 1),
        (["show", "--broker", "9"], 3),
    ],
)
def test_bad_input_has_an_exit_code(cluster, words, exit_code):
    assert config(cluster, *words, exit_code=exit_code).stderr.startswith("error:")


@pytest.mark.filterwarnings("ignore:alter_configs has been deprecated")
def test_kafka_clients_change_cluster_defaults_and_overrides(cluster):
    admin = AdminClient({"bootstrap.servers": cluster.kafka_bootstrap}, logger=logging.getLogger("librdkafka"))

    def result(futures):
        return next(iter(futures.values())).result(30)

    def alter(broker, values):
        entries = [
            ConfigEntry(name, text, incremental_operation=AlterConfigOpType.SET if text else AlterConfigOpType.DELETE)
            for name, text in values.items()
        ]
        result(admin.incremental_alter_configs([ConfigResource("broker", broker, incremental_configs=entries)]))

    def described():
        return result(admin.describe_configs([ConfigResource("broker", "1")]))

    config(
        cluster,
        "set",
        "broker.compaction_check_interval_ms=20000",
        "kafka.num_partitions=3",
        "kafka.auto_create_topics_enable=false",
    )
    alter("1", {"log.cleaner.backoff.ms": "30000", "log.level": "warning"})
    entry = described()["log.cleaner.backoff.ms"]
    assert (entry.value, entry.source, entry.is_read_only) == ("30000", ConfigSource.DYNAMIC_BROKER_CONFIG.value, False)
    assert described()["num.partitions"].source == ConfigSource.DYNAMIC_DEFAULT_BROKER_CONFIG.value
    for refused in ({"log.dirs": "/x"}, {"log.retention.ms": "1"}, {"max.connections": "0"}, {"num.partitions": "2"}):
        with pytest.raises(KafkaException, match="INVALID_CONFIG"):
            alter("1", refused)
    result(admin.alter_configs([ConfigResource("broker", "1", set_config={"max.connections": "100"})]))
    assert (described()["log.cleaner.backoff.ms"].value, "log.level" in described()) == ("20000", False)
    alter("1", {"max.connections": None, "no.such.config": None})
    assert described()["max.connections"].source == ConfigSource.DEFAULT_CONFIG.value

    admin.list_topics("unwanted", timeout=30)
    result(admin.create_topics([NewTopic("wanted", -1, 1)]))
    shown = CliRunner().invoke(app, ["topic", "ls", "-o", "json"], env={"LOGCLUSTER_BOOTSTRAP": cluster.bootstrap})
    assert [(topic["name"], topic["partitions"]) for topic in json.loads(shown.stdout)] == [("wanted", 3)]
