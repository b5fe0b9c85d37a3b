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
from logcluster.core.metadata.topic_config import CONFIG_KEYS, REMOTE_STORAGE_KEY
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
    synonyms: tuple[tuple[ConfigSource, str], ...] | None = None
    """The value from every source that has one, by precedence. None means `value` and `default`."""


class SettingNames(NamedTuple):
    """Translates the settings of one resource type.

    Attributes:
        keys: our settings.
        source: the source that is reported for values other than the default.
        renamed: our names by Kafka's names, where they differ.
        values: our values by setting and Kafka's value, where they differ.
        without_effect: Kafka settings for behaviour that is automatic here, or for storage that does not exist here.
            They are accepted but not stored.
        fixed: Kafka settings that cannot vary here, with the only accepted value.
    """

    keys: Mapping[str, ConfigKey]
    source: ConfigSource
    renamed: Mapping[str, str]
    values: Mapping[tuple[str, str], str]
    without_effect: frozenset[str]
    fixed: Mapping[str, str]

    def take(self, name: str, value: str) -> tuple[str, str] | None:
        """Our name and value for what a client sets; None: there is nothing to be kept.

        Raises:
            InvalidConfig: Kafka has this, and nothing here does what the client wants.
        """
        if name in self.without_effect or (name in _REPLICA_LISTS and not value):
            return None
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
            key = self.keys[one.key]
            entries.append(
                ConfigEntry(
                    name=names.get(one.key, one.key),
                    value=theirs.get((one.key, one.value), one.value),
                    default=theirs.get((one.key, one.default), one.default),
                    source=ConfigSource.DEFAULT if one.is_default else self.source,
                    type=type_of(key),
                    documentation=one.description,
                )
            )
        return entries


_REPLICA_LISTS: Final = frozenset({FOLLOWER_REPLICAS_KEY, LEADER_REPLICAS_KEY})
"""Tools copy their empty default, which has to work at every feature level, so it is not stored."""
_LISTS: Final = _REPLICA_LISTS | frozenset({"cleanup.policy", "queue.retry.delays.ms", "queue.retry.errors"})
_INTS: Final = frozenset({"max.message.bytes", "min.insync.replicas", "segment.bytes"})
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
            return ConfigType.INT if key.name in _INTS else ConfigType.LONG
        case float():
            return ConfigType.DOUBLE
        case _:
            return ConfigType.STRING


_TIERING_OPTIONS: Final = ("local.retention.bytes", "local.retention.ms", "remote.log.copy.disable")


def without_unusable_tiering(
    values: Mapping[str, str], overrides: Mapping[str, str], *, feature_level: int
) -> dict[str, str]:
    """Drop the settings for tiered storage that cannot be stored, unless the topic is or becomes tiered.

    Release 0.2.0 accepted and ignored them, with any value and at feature level 2.

    Args:
        values: the settings that a client sets.
        overrides: those that the topic has.
    """
    enable = {**overrides, **values}.get(REMOTE_STORAGE_KEY, "false")
    if enable.lower() != "false":
        return dict(values)
    return {
        name: value
        for name, value in values.items()
        if name not in (REMOTE_STORAGE_KEY, *_TIERING_OPTIONS) or _can_store(CONFIG_KEYS[name], value, feature_level)
    }


def _can_store(key: ConfigKey, value: str, feature_level: int) -> bool:
    try:
        key.parse(value)
    except ValueError:
        return False
    return key.level_of(value) <= feature_level


OF_TOPICS: Final = SettingNames(
    keys=CONFIG_KEYS,
    source=ConfigSource.TOPIC,
    renamed={},
    values={("compression.type", "uncompressed"): "none"},
    without_effect=frozenset(
        {
            "compression.gzip.level",
            "compression.lz4.level",
            "compression.zstd.level",
            # Any topic can take dead letters; "false" is Kafka's default, which some tools copy.
            "errors.deadletterqueue.group.enable",
            "file.delete.delay.ms",
            # What is acknowledged is on disk already, unless flush.mode says otherwise.
            "flush.messages",
            "flush.ms",
            "index.interval.bytes",
            "preallocate",
            "remote.copy.lag.bytes",
            "remote.copy.lag.ms",
            "remote.log.delete.on.disable",
            "segment.index.bytes",
            "segment.jitter.ms",
        }
    ),
    fixed={"max.decompressed.message.bytes": "2147483639"},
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
    without_effect=frozenset(),
    fixed={
        "errors.deadletterqueue.copy.record.enable": "true",
        "share.isolation.level": "read_committed",
        "share.renew.acknowledge.enable": "true",
    },
)
