"""Settings as Kafka's clients and tools read and change them."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
from kafka.protocol.admin import (
    AlterConfigsRequest,
    DescribeConfigsRequest,
    IncrementalAlterConfigsRequest,
)
from kafka_cluster import Cluster
from kafka_messages import ask

from logcluster.broker.requests.access import Access
from logcluster.broker.requests.metadata import MetadataRequests
from logcluster.config import load
from logcluster.config.dynamic import resolve
from logcluster.config.live import LiveSettings
from logcluster.core.controller.requests import CreateTopics, NewTopic
from logcluster.core.metadata.image import EMPTY
from logcluster.core.metadata.inert_configs import INERT_KEYS
from logcluster.core.metadata.topic_config import CONFIG_KEYS, STORED_KEYS
from logcluster.protocols.kafka.admin.broker_settings import broker_settings
from logcluster.protocols.kafka.admin.config_changes import Change
from logcluster.protocols.kafka.admin.config_entries import OF_GROUPS, OF_TOPICS, ConfigSource, ConfigType
from logcluster.protocols.kafka.admin.configs import (
    ALTER_CONFIGS,
    DESCRIBE_CONFIGS,
    INCREMENTAL_ALTER_CONFIGS,
    LIST_CONFIG_RESOURCES,
    ConfigRequests,
    Resource,
)

CONFIG = load(
    None,
    [
        "cluster.id=c",
        "node.id=1",
        'quorum.voters=["1@127.0.0.1:7071"]',
        "data.dir=/d",
        "groups.members_max=7",
        "kafka.auto_create_topics_enable=false",
    ],
)


class Configured:
    """A cluster with a topic, and the settings that its broker 1 tells and changes."""

    def __init__(self, cluster: Cluster | None = None, /, **config: str) -> None:
        self.cluster = cluster or Cluster()
        self.cluster.bench.do(
            CreateTopics(topics=(NewTopic(name="orders", config={k.replace("_", "."): v for k, v in config.items()}),))
        )
        self.served = ConfigRequests(
            self.cluster.requests,
            self.cluster.brokers,
            broker_settings=self.broker_settings,
            metadata=MetadataRequests(access=Access()),
        ).served()

    def broker_settings(self, _caller: object) -> Any:
        image, settings = self.cluster.image, LiveSettings(CONFIG)
        settings.update(resolve(CONFIG, cluster=image.settings_of(None), own=image.settings_of(1)))
        return broker_settings(settings, image)

    @property
    def overrides(self) -> dict[str, str]:
        topic = self.cluster.image.topic_by_name("orders")
        assert topic is not None
        return dict(topic.config)

    async def describe(
        self, name: str = "orders", kind: int = Resource.TOPIC, version: int = 4, keys: Any = None, **fields: Any
    ) -> Any:
        resource = DescribeConfigsRequest.DescribeConfigsResource(
            resource_type=int(kind), resource_name=name, configuration_keys=keys
        )
        answer = await ask(DESCRIBE_CONFIGS, self.served, version, resources=[resource], **fields)
        return answer.results[0]

    async def alter(
        self,
        *edits: tuple[str, int, str | None],
        name: str = "orders",
        kind: int = Resource.TOPIC,
        version: int = 1,
        **fields: Any,
    ) -> int:
        """The error code."""
        resource = IncrementalAlterConfigsRequest.AlterConfigsResource
        asked = resource(
            resource_type=int(kind),
            resource_name=name,
            configs=[resource.AlterableConfig(key, int(change), value) for key, change, value in edits],
        )
        answer = await ask(INCREMENTAL_ALTER_CONFIGS, self.served, version, resources=[asked], **fields)
        (one,) = answer.responses
        assert (one.resource_type, one.resource_name) == (kind, name)
        assert (one.error_code == 0) == (one.error_message is None)
        return int(one.error_code)

    async def replace(
        self, *, kind: int = Resource.TOPIC, name: str = "orders", version: int = 2, **config: Any
    ) -> int:
        resource = AlterConfigsRequest.AlterConfigsResource
        asked = resource(
            resource_type=int(kind),
            resource_name=name,
            configs=[resource.AlterableConfig(key.replace("_", "."), value) for key, value in config.items()],
        )
        answer = await ask(ALTER_CONFIGS, self.served, version, resources=[asked])
        return int(answer.responses[0].error_code)


def values(result: Any) -> dict[str, Any]:
    return {entry.name: entry.value for entry in result.configs}


@pytest.mark.parametrize("version", range(1, 5))
async def test_every_version_is_told_how_a_topic_is_set(version: int) -> None:
    configured = Configured(retention_ms="5")
    told = {"include_documentation": True} if version >= 3 else {}
    result = await configured.describe(version=version, include_synonyms=True, **told)
    assert (result.error_code, result.error_message, len(result.configs)) == (0, None, len(STORED_KEYS))
    entries = {entry.name: entry for entry in result.configs}
    retention, policy = entries["retention.ms"], entries["cleanup.policy"]
    assert (retention.value, retention.config_source, retention.read_only) == ("5", ConfigSource.TOPIC, False)
    assert [(one.value, one.source) for one in retention.synonyms] == [("5", 1), (str(7 * 24 * 3_600_000), 5)]
    assert (policy.value, policy.config_source, len(policy.synonyms)) == ("delete", ConfigSource.DEFAULT, 1)
    if version >= 3:
        assert (retention.config_type, policy.config_type) == (ConfigType.LONG, ConfigType.LIST)
        assert retention.documentation == CONFIG_KEYS["retention.ms"].description


async def test_only_the_settings_that_are_asked_for_are_told() -> None:
    result = await Configured().describe(keys=["segment.ms", "no.such"])
    assert list(values(result)) == ["segment.ms"]
    assert (result.configs[0].synonyms, result.configs[0].documentation) == ([], None)


@pytest.mark.parametrize(
    ("name", "kind", "code"),
    [("nobody", 2, 3), ("a b", 2, 17), ("7", 4, 42), ("x", 4, 42), ("1", 8, 42), ("", 16, 42), ("", 32, 24)],
)
async def test_what_has_no_settings_here_is_refused(name: str, kind: int, code: int) -> None:
    configured = Configured()
    assert (await configured.describe(name, kind)).error_code == code
    assert await configured.alter(("retention.ms", Change.SET, "5"), name=name, kind=kind) == code
    assert await configured.replace(name=name, kind=kind, retention_ms="5") == code


@pytest.mark.parametrize("version", range(2))
async def test_single_settings_are_changed_and_the_others_stay(version: int) -> None:
    configured = Configured(retention_ms="5", segment_ms="7")
    assert (
        await configured.alter(
            ("retention.ms", Change.DELETE, None), ("min.insync.replicas", Change.SET, "1"), version=version
        )
        == 0
    )
    assert configured.overrides == {
        "segment.ms": "7",
        "min.insync.replicas": "1",
    }


async def test_lists_can_be_added_to_and_taken_from() -> None:
    configured = Configured()
    policy: Any = "cleanup.policy"
    for change, value, after in (
        (Change.APPEND, "compact", "delete,compact"),
        (Change.APPEND, "compact", "delete,compact"),
        (Change.SUBTRACT, "delete", "compact"),
    ):
        assert await configured.alter((policy, change, value)) == 0
        assert configured.overrides[policy] == after
    assert await configured.alter((policy, Change.SUBTRACT, "compact")) == 40
    assert await configured.alter(("retention.ms", Change.APPEND, "5")) == 40
    assert configured.overrides[policy] == "compact"


async def test_a_change_that_is_wrong_changes_nothing() -> None:
    configured = Configured()
    before = configured.overrides
    good = ("segment.ms", Change.SET, "5")
    assert await configured.alter(good, ("retention.ms", Change.SET, "soon")) == 40
    assert await configured.alter(good, ("no.such", Change.SET, "5")) == 40
    assert await configured.alter(good, ("retention.ms", Change.SET, None)) == 42
    assert await configured.alter(good, ("retention.ms", 9, "5")) == 42
    assert await configured.alter(good, ("segment.ms", Change.DELETE, None)) == 42
    assert await configured.alter(good, validate_only=True) == 0
    assert configured.overrides == before


async def test_a_thing_that_stands_twice_is_refused_and_another_changed() -> None:
    configured = Configured()
    resource = IncrementalAlterConfigsRequest.AlterConfigsResource
    asked = [
        resource(resource_type=kind, resource_name=name, configs=[resource.AlterableConfig("retention.ms", 0, "5")])
        for kind, name in ((2, "twice"), (2, "twice"), (2, "orders"))
    ]
    answer = await ask(INCREMENTAL_ALTER_CONFIGS, configured.served, 1, resources=asked)
    assert {one.resource_name: one.error_code for one in answer.responses} == {"twice": 42, "orders": 0}
    assert configured.overrides["retention.ms"] == "5"


@pytest.mark.parametrize("version", range(3))
async def test_settings_are_replaced_together(version: int) -> None:
    configured = Configured(retention_ms="5", segment_ms="7")
    assert await configured.replace(version=version, retention_ms="6", min_insync_replicas="1") == 0
    assert configured.overrides == {
        "retention.ms": "6",
        "min.insync.replicas": "1",
    }


async def test_the_configs_of_kafkas_own_tools_are_accepted() -> None:
    configured = Configured()
    # Kafka Streams and Connect; an old Streams; MirrorMaker, which takes every default back.
    assert (
        await configured.alter(
            ("cleanup.policy", Change.SET, "compact"),
            ("segment.bytes", Change.SET, "52428800"),
            ("retention.ms", Change.SET, "-1"),
            ("message.timestamp.type", Change.SET, "CreateTime"),
            ("segment.index.bytes", Change.SET, "52428800"),
            ("remote.storage.enable", Change.SET, "false"),
            ("compression.type", Change.SET, "uncompressed"),
            ("message.format.version", Change.DELETE, None),
        )
        == 0
    )
    assert configured.overrides == {
        "cleanup.policy": "compact",
        "segment.bytes": "52428800",
        "retention.ms": "-1",
        "message.timestamp.type": "CreateTime",
        "segment.index.bytes": "52428800",
        "remote.storage.enable": "false",
        "compression.type": "none",
    }
    assert values(await configured.describe())["compression.type"] == "uncompressed"
    assert await configured.alter(("remote.storage.enable", Change.SET, "true")) == 40


def test_what_becomes_of_kafkas_settings_is_in_the_manual() -> None:
    manual = (Path(__file__).resolve().parents[4] / "docs/reference/kafka-compatibility.md").read_text(encoding="utf-8")
    for names in (OF_TOPICS, OF_GROUPS):
        for name in (*INERT_KEYS, *names.fixed, *names.renamed, *names.renamed.values()):
            assert f"`{name}`" in manual, name


def test_settings_that_do_nothing_are_not_ours() -> None:
    for names in (OF_TOPICS, OF_GROUPS):
        assert not names.keys.keys() & (names.fixed.keys() | names.renamed.keys())
        assert set(names.renamed.values()) <= names.keys.keys()


async def test_groups_have_the_settings_of_share_groups_under_their_names() -> None:
    configured = Configured()
    group: Any = {"kind": Resource.GROUP, "name": "jobs"}
    assert await configured.alter(("share.auto.offset.reset", Change.SET, "latest"), **group) == 0
    assert await configured.alter(("queue.paused", Change.SET, "true"), **group) == 0
    assert await configured.alter(("share.isolation.level", Change.SET, "read_uncommitted"), **group) == 40
    assert configured.cluster.image.group_config("jobs") == {
        "queue.auto.offset.reset": "latest",
        "queue.paused": "true",
    }
    result = await configured.describe("jobs", Resource.GROUP)
    sources = {entry.name: entry.config_source for entry in result.configs}
    assert sources["share.auto.offset.reset"] == sources["queue.paused"] == ConfigSource.GROUP
    assert sources["share.delivery.count.limit"] == ConfigSource.DEFAULT
    assert "queue.auto.offset.reset" not in sources
    assert await configured.replace(share_delivery_count_limit="3", **group) == 0
    assert configured.cluster.image.group_config("jobs") == {"queue.delivery.count.limit": "3"}


async def test_a_broker_tells_its_own_settings() -> None:
    configured = Configured()
    result = await configured.describe("1", Resource.BROKER)
    entries = {entry.name: (entry.value, entry.config_source, entry.read_only) for entry in result.configs}
    static, default = (ConfigSource.STATIC_BROKER, True), (ConfigSource.DEFAULT, True)
    assert entries["auto.create.topics.enable"] == ("false", ConfigSource.STATIC_BROKER, False)
    assert entries["group.max.size"] == ("7", ConfigSource.STATIC_BROKER, False)
    assert entries["node.id"] == ("1", *static)
    assert entries["process.roles"] == ("controller,broker", *default)
    assert entries["min.insync.replicas"] == ("2", ConfigSource.DEFAULT, False)
    assert entries["delete.topic.enable"] == ("true", *default)
    assert values(await configured.describe("", Resource.BROKER)) == {}
    throttle: Any = "replica.alter.log.dirs.io.max.bytes.per.second"
    assert await configured.alter((throttle, Change.SET, "5"), kind=Resource.BROKER, name="1") == 40
    assert await configured.alter((throttle, Change.DELETE, None), kind=Resource.BROKER, name="1") == 0


async def test_what_has_settings_is_listed() -> None:
    configured = Configured()
    await configured.alter(("queue.paused", Change.SET, "true"), kind=Resource.GROUP, name="jobs")

    async def listed(*kinds: int) -> list[tuple[int, str]]:
        answer = await ask(LIST_CONFIG_RESOURCES, configured.served, 1, resource_types=list(kinds))
        return [(one.resource_type, one.resource_name) for one in answer.config_resources]

    assert await listed() == [(Resource.TOPIC, "orders"), (Resource.GROUP, "jobs")]
    assert await listed(Resource.GROUP) == [(Resource.GROUP, "jobs")]
    assert await listed(16) == []


@pytest.mark.parametrize(("host", "shown"), [("broker-1", "broker-1"), ("fd00::1", "[fd00::1]")])
def test_the_listener_and_the_partition_count_have_kafkas_names(host: str, shown: str) -> None:
    listeners = msgspec.structs.replace(CONFIG.listeners, host="0.0.0.0", advertised_host=host, kafka_port=9092)
    kafka = msgspec.structs.replace(CONFIG.kafka, num_partitions=4)
    entries = broker_settings(LiveSettings(msgspec.structs.replace(CONFIG, listeners=listeners, kafka=kafka)), EMPTY)
    values = {entry.name: entry.value for entry in entries}
    assert values["advertised.listeners"] == f"PLAINTEXT://{shown}:9092"
    assert (values["listeners"], values["num.partitions"]) == ("PLAINTEXT://0.0.0.0:9092", "4")


async def test_a_config_named_twice_changes_nothing() -> None:
    configured = Configured()
    before = configured.overrides
    assert await configured.replace(retention_ms="1", **{"retention.ms": "2"}) == 42
    assert configured.overrides == before


async def test_a_size_has_kafkas_type() -> None:
    (entry,) = (await Configured().describe(keys=["max.message.bytes"])).configs
    assert entry.config_type == ConfigType.INT


"""Release 0.2.0 accepted these."""


async def test_the_configs_of_a_tiered_topic_are_validated() -> None:
    enable, invalid = ("remote.storage.enable", Change.SET, "true"), ("local.retention.ms", Change.SET, "1h")
    configured = Configured()
    assert await configured.alter(("remote.storage.enable", Change.SET, "yes")) == 40
    assert await configured.alter(enable, invalid) == 40
    assert await configured.alter(enable, ("local.retention.ms", Change.SET, "5")) == 0
    assert await configured.alter(invalid) == 40
    assert configured.overrides == {"remote.storage.enable": "true", "local.retention.ms": "5"}


async def test_every_topic_config_reads_back_as_set() -> None:
    configured = Configured()
    wanted = {name: key.default for name, key in STORED_KEYS.items()} | {"segment.jitter.ms": "500", "flush.ms": "9"}
    assert await configured.alter(*((name, Change.SET, value) for name, value in wanted.items())) == 0
    described = (await configured.describe()).configs
    assert {one.name: one.value for one in described if one.config_source == ConfigSource.TOPIC} == wanted
    for name, value in (("segment.jitter.ms", "soon"), ("local.retention.ms", "1h"), ("flush.mode", "async")):
        assert await configured.alter((name, Change.SET, value)) == 40
    assert await configured.replace() == 0
    assert configured.overrides == {}
    assert OF_GROUPS.fixed.items() <= values(await configured.describe("jobs", Resource.GROUP)).items()


async def test_topic_defaults_have_kafkas_sources_and_synonyms() -> None:
    configured = Configured(retention_ms="5")
    cluster: Any = configured.cluster
    cluster.controller, cluster.committed, cluster.voter_ids = cluster, cluster.image, ()
    cluster.submit_nowait, cluster.requests._settings = cluster.submit, SimpleNamespace(static=CONFIG)
    defaults = {"log.retention.ms": "9", "compression.type": "uncompressed", "log.cleanup.policy": "delete"}
    edits = [(name, Change.SET, value) for name, value in defaults.items()]
    assert await configured.alter(*edits, kind=Resource.BROKER, name="1") == 40
    assert await configured.alter(*edits, kind=Resource.BROKER, name="") == 0
    assert values(await configured.describe("", Resource.BROKER)) == defaults

    async def synonyms(key: str, *resource: Any) -> list[tuple[str, str, int]]:
        (entry,) = (await configured.describe(*resource, keys=[key], include_synonyms=True)).configs
        assert (entry.value, entry.config_source) == (entry.synonyms[0].value, entry.synonyms[0].source)
        return [(one.name, one.value, one.source) for one in entry.synonyms]

    inherited = [("log.retention.ms", "9", 3), ("log.retention.ms", "604800000", 5)]
    assert await synonyms("retention.ms") == [("retention.ms", "5", 1), *inherited]
    assert await configured.alter(("retention.ms", Change.DELETE, None)) == 0
    assert await synonyms("retention.ms") == await synonyms("log.retention.ms", "1", Resource.BROKER) == inherited
    assert await configured.replace(kind=Resource.BROKER, name="") == 0
    assert await synonyms("retention.ms") == inherited[1:]
