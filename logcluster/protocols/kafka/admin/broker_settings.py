"""Translates node settings to and from Kafka's broker configs.

A dynamic setting that Kafka does not have keeps its own name, and is listed only while it has a dynamic value.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from decimal import Decimal, DecimalException
from typing import Any, Final

from logcluster.broker.requests.admin import ConfigValue
from logcluster.config.dynamic import Setting, all_settings, as_text, dynamic_setting, public_text
from logcluster.config.live import LiveSettings
from logcluster.config.node import NodeConfig
from logcluster.core.controller.throttle_settings import FOLLOWER_RATE_SETTING, LEADER_RATE_SETTING
from logcluster.core.controller.topics import REPLICATION_FACTOR_DEFAULT
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.topic_config import CONFIG_KEYS
from logcluster.core.metadata.topic_defaults import TOPIC_KEYS
from logcluster.model.errors import InvalidConfig, InvalidRequest
from logcluster.model.ids import Endpoint
from logcluster.protocols.kafka.admin.config_changes import Change, ConfigChanges, Edit, changes_of
from logcluster.protocols.kafka.admin.config_entries import OF_TOPICS, ConfigEntry, ConfigSource, ConfigType

_OF_NODE: Final = {
    "auto.create.topics.enable": "kafka.auto_create_topics_enable",
    "broker.heartbeat.interval.ms": "broker.heartbeat_interval_ms",
    "broker.id": "node.id",
    "broker.rack": "node.rack",
    "broker.session.timeout.ms": "broker.session_timeout_ms",
    "follower.replication.throttled.rate": FOLLOWER_RATE_SETTING,
    "group.initial.rebalance.delay.ms": "groups.initial_rebalance_delay_ms",
    "group.max.session.timeout.ms": "groups.session_timeout_max_ms",
    "group.max.size": "groups.members_max",
    "group.min.session.timeout.ms": "groups.session_timeout_min_ms",
    "leader.imbalance.check.interval.seconds": "broker.leader_rebalance_interval_ms",
    "leader.replication.throttled.rate": LEADER_RATE_SETTING,
    "log.cleaner.backoff.ms": "broker.compaction_check_interval_ms",
    "log.cleaner.io.max.bytes.per.second": "broker.compaction_bytes_per_second_max",
    "log.dirs": "data.dir",
    "log.flush.offset.checkpoint.interval.ms": "data.checkpoint_interval_ms",
    "log.retention.check.interval.ms": "broker.retention_check_interval_ms",
    "max.connections": "listeners.connections_max",
    "node.id": "node.id",
    "num.partitions": "kafka.num_partitions",
    "offset.metadata.max.bytes": "groups.offset_metadata_bytes_max",
    "offsets.retention.check.interval.ms": "groups.offsets_retention_check_interval_ms",
    "offsets.retention.minutes": "groups.offsets_retention_ms",
    "offsets.topic.num.partitions": "groups.partitions",
    "offsets.topic.replication.factor": "groups.replication_factor",
    "process.roles": "node.roles",
    "producer.id.expiration.ms": "broker.producer_id_expiration_ms",
    "queued.max.request.bytes": "listeners.request_bytes_max",
    "replica.lag.time.max.ms": "broker.replica_lag_time_max_ms",
    "transaction.max.timeout.ms": "transactions.timeout_max_ms",
    "transaction.remove.expired.transaction.cleanup.interval.ms": "transactions.id_expiration_check_interval_ms",
    "transaction.state.log.num.partitions": "transactions.partitions",
    "transaction.state.log.replication.factor": "transactions.replication_factor",
    "transactional.id.expiration.ms": "transactions.id_expiration_ms",
}
"""Our settings by Kafka's names."""
_KAFKA_NAMES: Final = {setting: name for name, setting in _OF_NODE.items()}
_MILLISECONDS_PER_UNIT: Final = {"leader.imbalance.check.interval.seconds": 1_000, "offsets.retention.minutes": 60_000}
_DOUBLES: Final = frozenset({"log.cleaner.io.max.bytes.per.second"})
_SOURCES: Final = {
    "broker": ConfigSource.DYNAMIC_BROKER,
    "cluster": ConfigSource.DYNAMIC_DEFAULT_BROKER,
    "default": ConfigSource.DEFAULT,
}
_FIXED: Final = {
    "default.replication.factor": REPLICATION_FACTOR_DEFAULT,
    "delete.topic.enable": True,
}
_LONGS: Final = frozenset(
    {
        "leader.imbalance.check.interval.seconds",
        "follower.replication.throttled.rate",
        "leader.replication.throttled.rate",
        "log.cleaner.backoff.ms",
        "queued.max.request.bytes",
        "log.retention.check.interval.ms",
        "offsets.retention.check.interval.ms",
        "replica.lag.time.max.ms",
    }
)
"""The other numbers of a node have 32 bits in Kafka."""


def setting_name(name: str) -> str:
    """Return our name for a broker config."""
    return _OF_NODE.get(name, name)


def broker_changes(edits: Iterable[Edit], image: MetadataImage, node_id: int | None) -> ConfigChanges:
    """Translate operations on the configs of one broker, or on the cluster-wide defaults if `node_id` is None.

    Raises:
        InvalidRequest: a config is named twice, lacks its value, or the operation is unknown.
        InvalidConfig: a config is unknown or not dynamic, or the operation needs a list.
    """
    set_values: dict[str, str] = {}
    unset_keys: list[str] = []
    seen: set[str] = set()
    for edit in edits:
        key = setting_name(edit.name)
        if key in seen:
            raise InvalidRequest(f"duplicate config key {edit.name} in the request")
        seen.add(key)
        if edit.change == Change.DELETE:
            # Tools delete configs that they may never have set. This broker's metadata can lag, so it does not decide.
            with suppress(InvalidConfig):
                unset_keys.append(
                    key if key in image.settings_of(node_id) else dynamic_setting(key, broker_id=node_id).name
                )
        elif key in TOPIC_KEYS and edit.change in (Change.APPEND, Change.SUBTRACT):
            changed = changes_of([edit._replace(name=TOPIC_KEYS[key])], OF_TOPICS, image.topic_defaults)
            set_values[key] = changed.set_values[TOPIC_KEYS[key]]
        else:
            set_values[key] = _value_to_set(edit)
            dynamic_setting(key, broker_id=node_id)
    return ConfigChanges(set_values, tuple(unset_keys))


def _value_to_set(edit: Edit) -> str:
    name, text = edit.name, edit.value
    if text is None:
        raise InvalidRequest(f"null value not supported for config {name}")
    if edit.change in (Change.APPEND, Change.SUBTRACT):
        raise InvalidConfig(f"config {name} is not a list, so it does not support APPEND or SUBTRACT", key=name)
    if edit.change != Change.SET:
        raise InvalidRequest(f"unknown config operation {edit.change}")
    if name in TOPIC_KEYS:
        return OF_TOPICS.values.get((TOPIC_KEYS[name], text), text)
    if name in _FIXED or name in ("listeners", "advertised.listeners"):
        raise InvalidConfig(f"{name} cannot be changed while a node is running", key=name)
    if name in _MILLISECONDS_PER_UNIT or name in _DOUBLES:
        with suppress(DecimalException):
            number = Decimal(text) * _MILLISECONDS_PER_UNIT.get(name, 1)
            if number.is_finite() and abs(number) < 2**63:
                return str(int(number))
    return text


def cluster_defaults(image: MetadataImage) -> list[ConfigEntry]:
    """Return the cluster-wide dynamic values. Like Kafka, this lists nothing else."""
    known = all_settings()
    of_nodes = [
        _entry(_KAFKA_NAMES.get(key, key), known[key], [(ConfigSource.DYNAMIC_DEFAULT_BROKER, text)])
        for key, text in image.settings_of(None).items()
        if key in known
    ]
    of_topics = [
        entry._replace(synonyms=((entry.name, entry.source, entry.value),))
        for entry in _topic_defaults(image)
        if entry.source is not ConfigSource.DEFAULT
    ]
    return sorted([*of_nodes, *of_topics])


def _topic_defaults(image: MetadataImage) -> list[ConfigEntry]:
    defaults, entries = image.topic_defaults, list[ConfigEntry]()
    for name, key in TOPIC_KEYS.items():
        text = defaults.get(key, CONFIG_KEYS[key].default)
        value = ConfigValue(key, text, True, text, CONFIG_KEYS[key].description, key in defaults)
        entries += [entry._replace(name=name) for entry in OF_TOPICS.entries([value])]
    return entries


def broker_settings(settings: LiveSettings, image: MetadataImage, *, is_external: bool = False) -> list[ConfigEntry]:
    """Return the configs of this broker, sorted by name."""
    config, defined = settings.static, all_settings()
    dynamic = {*image.settings_of(None), *image.settings_of(config.node.id)}
    names = {**{key: key for key in dynamic if key in defined and key not in _KAFKA_NAMES}, **_OF_NODE}
    of_node = [_entry(name, defined[key], _synonyms(defined[key], settings, image)) for name, key in names.items()]
    entries = [
        ConfigEntry(
            name,
            as_text(value),
            as_text(value),
            ConfigSource.DEFAULT,
            _type(name, value),
            "This value is fixed and cannot be configured.",
        )
        for name, value in _FIXED.items()
    ]
    entries += _listeners(config, is_external=is_external)
    return sorted([*of_node, *_topic_defaults(image), *(entry._replace(is_read_only=True) for entry in entries)])


def _listeners(config: NodeConfig, *, is_external: bool) -> list[ConfigEntry]:
    """The caller's listener in Kafka's notation. The same port also serves clients that authenticate with SASL."""
    listeners, protocol = config.listeners, "SSL" if config.tls.is_on else "PLAINTEXT"
    if is_external:
        bound = Endpoint(listeners.host, config.external.kafka_port)
        advertised = Endpoint(config.external.host, config.external.advertised("kafka_port"))
        sources = "external.host and external.advertised_kafka_port", "listeners.host and external.kafka_port"
    else:
        advertised = Endpoint(listeners.public_host, listeners.kafka_port)
        bound = Endpoint(listeners.host, listeners.kafka_port)
        sources = "listeners.advertised_host and listeners.kafka_port", "listeners.host and listeners.kafka_port"
    return [
        ConfigEntry(
            name=name,
            value=f"{protocol}://{endpoint}",
            default="",
            source=ConfigSource.STATIC_BROKER,
            type=ConfigType.LIST,
            documentation=f"Set by {source} in the node's configuration.",
        )
        for name, endpoint, source in zip(
            ("advertised.listeners", "listeners"), (advertised, bound), sources, strict=True
        )
    ]


def _synonyms(setting: Setting, settings: LiveSettings, image: MetadataImage) -> list[tuple[ConfigSource, str]]:
    """The values of a setting by precedence, starting with the one in effect."""
    name, static = setting.name, setting.value_in(settings.static)
    values = {
        ConfigSource.DYNAMIC_BROKER: image.settings_of(settings.static.node.id).get(name),
        ConfigSource.DYNAMIC_DEFAULT_BROKER: image.settings_of(None).get(name),
        ConfigSource.STATIC_BROKER: None if settings.static_source_of(name) == "default" else public_text(static),
        ConfigSource.DEFAULT: None if setting.default is None else as_text(setting.default),
    }
    in_effect = _SOURCES.get(settings.source_of(name), ConfigSource.STATIC_BROKER)
    return [(source, text) for source, text in values.items() if text is not None and source >= in_effect]


def _entry(name: str, setting: Setting, synonyms: list[tuple[ConfigSource, str]]) -> ConfigEntry:
    if unit := _MILLISECONDS_PER_UNIT.get(name):
        synonyms = [(source, str(-(-int(text) // unit)) if text.isdigit() else text) for source, text in synonyms]
    source, value = synonyms[0]
    where = "in the node's configuration" if setting.scope is None else "in the node's configuration or dynamically"
    return ConfigEntry(
        name=name,
        value=value,
        default=synonyms[-1][1],
        source=source,
        type=_type(name, 0 if setting.name == "node.id" else setting.default),
        documentation=f"Set by {setting.name} {where}.",
        is_read_only=setting.scope is None,
        synonyms=tuple((name, *synonym) for synonym in synonyms),
    )


def _type(name: str, value: Any) -> ConfigType:
    match value:
        case bool():
            return ConfigType.BOOLEAN
        case int() if name in _DOUBLES:
            return ConfigType.DOUBLE
        case int():
            return ConfigType.LONG if name in _LONGS or name not in {*_OF_NODE, *_FIXED} else ConfigType.INT
        case tuple():
            return ConfigType.LIST
        case _:
            return ConfigType.STRING
