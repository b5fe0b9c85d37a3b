"""This broker's settings under Kafka's names. They are read-only; operators change them in `node.toml`."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from logcluster.api.kafka.admin.config_entries import OF_TOPICS, ConfigEntry, ConfigSource, ConfigType
from logcluster.broker.requests.admin import ConfigValue
from logcluster.config import NodeConfig
from logcluster.core.controller.topics import REPLICATION_FACTOR_DEFAULT
from logcluster.core.metadata.topic_config import CONFIG_KEYS

_OF_NODE: Final = {
    "auto.create.topics.enable": "kafka.auto_create_topics_enable",
    "broker.heartbeat.interval.ms": "broker.heartbeat_interval_ms",
    "broker.id": "node.id",
    "broker.rack": "node.rack",
    "broker.session.timeout.ms": "broker.session_timeout_ms",
    "group.max.session.timeout.ms": "groups.session_timeout_max_ms",
    "group.max.size": "groups.members_max",
    "group.min.session.timeout.ms": "groups.session_timeout_min_ms",
    "log.dirs": "data.dir",
    "log.retention.check.interval.ms": "broker.retention_check_interval_ms",
    "max.connections": "listeners.connections_max",
    "node.id": "node.id",
    "num.partitions": "kafka.num_partitions",
    "offset.metadata.max.bytes": "groups.offset_metadata_bytes_max",
    "offsets.retention.check.interval.ms": "groups.offsets_retention_check_interval_ms",
    "offsets.topic.num.partitions": "groups.partitions",
    "offsets.topic.replication.factor": "groups.replication_factor",
    "process.roles": "node.roles",
    "producer.id.expiration.ms": "broker.producer_id_expiration_ms",
    "replica.lag.time.max.ms": "broker.replica_lag_time_max_ms",
    "transaction.max.timeout.ms": "transactions.timeout_max_ms",
    "transaction.state.log.num.partitions": "transactions.partitions",
    "transaction.state.log.replication.factor": "transactions.replication_factor",
    "transactional.id.expiration.ms": "transactions.id_expiration_ms",
}
"""Our settings by Kafka's names."""
_OF_TOPICS: Final = {
    "compression.type": "compression.type",
    "log.cleanup.policy": "cleanup.policy",
    "log.message.timestamp.type": "message.timestamp.type",
    "log.retention.bytes": "retention.bytes",
    "log.retention.ms": "retention.ms",
    "log.roll.ms": "segment.ms",
    "log.segment.bytes": "segment.bytes",
    "message.max.bytes": "max.message.bytes",
    "min.insync.replicas": "min.insync.replicas",
    "unclean.leader.election.enable": "unclean.leader.election.enable",
}
"""What topics get that do not say otherwise: the defaults of settings of topics."""
_FIXED: Final = {
    "default.replication.factor": REPLICATION_FACTOR_DEFAULT,
    "delete.topic.enable": True,
}
_LONGS: Final = frozenset(
    {"log.retention.check.interval.ms", "offsets.retention.check.interval.ms", "replica.lag.time.max.ms"}
)
"""The other numbers of a node have 32 bits in Kafka."""


def broker_settings(config: NodeConfig) -> list[ConfigEntry]:
    """All of them, by name."""
    entries = [_of_node(name, setting, config) for name, setting in _OF_NODE.items()]
    for name, key in _OF_TOPICS.items():
        known = CONFIG_KEYS[key]
        default = ConfigValue(key, known.default, True, known.default, known.description)
        entries += [entry._replace(name=name) for entry in OF_TOPICS.entries([default])]
    entries += [
        ConfigEntry(
            name,
            _text(value),
            _text(value),
            ConfigSource.DEFAULT,
            _type(name, value),
            "This value is fixed and cannot be configured.",
        )
        for name, value in _FIXED.items()
    ]
    return sorted([*entries, *_listeners(config)])


def _listeners(config: NodeConfig) -> list[ConfigEntry]:
    """The Kafka listener in Kafka's notation. The same port also serves clients that authenticate with SASL."""
    listeners, protocol = config.listeners, "SSL" if config.tls.is_on else "PLAINTEXT"
    hosts = {
        "advertised.listeners": (listeners.public_host, "listeners.advertised_host"),
        "listeners": (listeners.host, "listeners.host"),
    }
    return [
        ConfigEntry(
            name=name,
            value=f"{protocol}://{f'[{host}]' if ':' in host else host}:{listeners.kafka_port}",
            default="",
            source=ConfigSource.STATIC_BROKER,
            type=ConfigType.LIST,
            documentation=f"Set by {setting} and listeners.kafka_port in the node's configuration.",
        )
        for name, (host, setting) in hosts.items()
    ]


def _of_node(name: str, setting: str, config: NodeConfig) -> ConfigEntry:
    section_name, _, key = setting.partition(".")
    section = getattr(config, section_name)
    value = getattr(section, key)
    default = next(field.default for field in msgspec.structs.fields(section) if field.name == key)
    is_default = value == default
    return ConfigEntry(
        name=name,
        value=_text(value),
        default="" if default is msgspec.NODEFAULT else _text(default),
        source=ConfigSource.DEFAULT if is_default else ConfigSource.STATIC_BROKER,
        type=_type(name, value),
        documentation=f"Set by {setting} in the node's configuration.",
    )


def _text(value: Any) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    return ",".join(value) if isinstance(value, tuple) else str(value)


def _type(name: str, value: Any) -> ConfigType:
    match value:
        case bool():
            return ConfigType.BOOLEAN
        case int():
            return ConfigType.LONG if name in _LONGS else ConfigType.INT
        case tuple():
            return ConfigType.LIST
        case _:
            return ConfigType.STRING
