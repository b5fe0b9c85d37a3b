"""Maps settings to Kafka's names, and defines how Kafka settings without an equivalent are treated."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from enum import IntEnum
from functools import cache
from typing import Final, NamedTuple

from logcluster.broker.requests.admin import ConfigValue
from logcluster.core.metadata.config_keys import ConfigKey
from logcluster.core.metadata.group_config import GROUP_CONFIG_KEYS
from logcluster.core.metadata.throttled_replicas import FOLLOWER_REPLICAS_KEY, LEADER_REPLICAS_KEY
from logcluster.core.metadata.topic_config import STORED_KEYS
from logcluster.core.metadata.topic_defaults import CLUSTER_NAMES
from logcluster.model.errors import InvalidConfig


class ConfigSource(IntEnum):
    """Where the value of a setting comes from."""

    TOPIC = 1
    DYNAMIC_BROKER = 2
    DYNAMIC_DEFAULT_BROKER = 3
    STATIC_BROKER = 4
    DEFAULT = 5
    GROUP = 8


class ConfigType(IntEnum):
    """The data type of a setting."""

    BOOLEAN = 1
    STRING = 2
    INT = 3
    LONG = 5
    DOUBLE = 6
    LIST = 7


class ConfigEntry(NamedTuple):
    """One setting."""

    name: str
    value: str
    default: str
    source: ConfigSource
    type: ConfigType
    documentation: str
    is_read_only: bool = False
    synonyms: tuple[tuple[str, ConfigSource, str], ...] | None = None
    """The name and value in every source that has one, by precedence. None means `value` and `default`."""


class SettingNames(NamedTuple):
    """Translates the settings of one resource type.

    Attributes:
        keys: our settings.
        source: the source that is reported for values other than the default.
        renamed: our names by Kafka's names, where they differ.
        values: our values by setting and Kafka's value, where they differ.
        fixed: Kafka settings that cannot vary here, with the only accepted value.
    """

    keys: Mapping[str, ConfigKey]
    source: ConfigSource
    renamed: Mapping[str, str]
    values: Mapping[tuple[str, str], str]
    fixed: Mapping[str, str]

    def take(self, name: str, value: str) -> tuple[str, str] | None:
        """Our name and value for what a client sets; None: there is nothing to be kept.

        Raises:
            InvalidConfig: Kafka has this, and nothing here does what the client wants.
        """
        if name in self.fixed:
            if value != self.fixed[name]:
                raise InvalidConfig(
                    f"config {name} supports only the value {self.fixed[name]!r}", key=name, value=value
                )
            return None
        key = self.key_of(name)
        return key, self.values.get((key, value), value)

    def key_of(self, name: str) -> str:
        """Our name of a setting."""
        return self.renamed.get(name, name)

    def entries(self, values: Iterable[ConfigValue]) -> list[ConfigEntry]:
        """Our settings as clients know them."""
        names = {ours: name for name, ours in self.renamed.items()}
        theirs = {(key, ours): value for (key, value), ours in self.values.items()}
        entries: list[ConfigEntry] = []
        for one in values:
            key, name = self.keys[one.key], names.get(one.key, one.key)
            value, default, built_in = (
                theirs.get((one.key, text), text) for text in (one.value, one.default, key.default)
            )
            synonyms = [] if one.is_default else [(name, self.source, value)]
            broker_name = CLUSTER_NAMES.get(one.key, name)
            if one.has_cluster_default:
                synonyms.append((broker_name, ConfigSource.DYNAMIC_DEFAULT_BROKER, default))
            synonyms.append((broker_name, ConfigSource.DEFAULT, built_in if one.has_cluster_default else default))
            source = synonyms[0][1]
            entries.append(
                ConfigEntry(name, value, default, source, type_of(key), one.description, synonyms=tuple(synonyms))
            )
        return entries + [
            ConfigEntry(name, value, value, ConfigSource.DEFAULT, ConfigType.STRING, "This value is fixed.")
            for name, value in self.fixed.items()
        ]


_LISTS: Final = frozenset(
    {FOLLOWER_REPLICAS_KEY, LEADER_REPLICAS_KEY, "cleanup.policy", "queue.retry.delays.ms", "queue.retry.errors"}
)
_INTS: Final = frozenset(
    {"max.message.bytes", "min.insync.replicas", "segment.bytes", "index.interval.bytes", "segment.index.bytes"}
)
"""Kafka has 32 bits for these."""


@cache
def type_of(key: ConfigKey) -> ConfigType:
    """What kind of value a setting has."""
    if key.name in _LISTS:
        return ConfigType.LIST
    match key.parse(key.default):
        case bool():
            return ConfigType.BOOLEAN
        case int():
            return ConfigType.INT if key.name in _INTS or key.name.endswith(".level") else ConfigType.LONG
        case float():
            return ConfigType.DOUBLE
        case _:
            return ConfigType.STRING


OF_TOPICS: Final = SettingNames(
    keys=STORED_KEYS,
    source=ConfigSource.TOPIC,
    renamed={},
    values={("compression.type", "uncompressed"): "none"},
    fixed={},
)
OF_GROUPS: Final = SettingNames(
    keys=GROUP_CONFIG_KEYS,
    source=ConfigSource.GROUP,
    renamed={
        "errors.deadletterqueue.topic.name": "queue.dead.letter.topic",
        "share.auto.offset.reset": "queue.auto.offset.reset",
        "share.delivery.count.limit": "queue.delivery.count.limit",
        "share.partition.max.record.locks": "queue.in.flight.max",
        "share.record.lock.duration.ms": "queue.record.lock.duration.ms",
    },
    values={},
    fixed={
        "errors.deadletterqueue.copy.record.enable": "true",
        "share.isolation.level": "read_committed",
        "share.renew.acknowledge.enable": "true",
    },
)
