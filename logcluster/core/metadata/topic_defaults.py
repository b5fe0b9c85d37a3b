"""Cluster-wide defaults of topic settings: their names, and which topics inherit them.

They are stored as cluster-wide dynamic settings under the names of Kafka's broker configs. A node cannot have values of
its own, so all nodes derive the same topic settings from the same metadata. Except in `defaults_in`, mappings are keyed
by the names of the topic settings.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Container, Mapping
from typing import Final

from logcluster.core.metadata.topic_config import CONFIG_KEYS, QUEUE_GROUP_KEY
from logcluster.model.internal_topics import SCHEMAS_TOPIC, STANDBY_JOURNAL_TOPIC, is_internal
from logcluster.model.names import DEAD_LETTER_TOPICS

TOPIC_KEYS: Final[Mapping[str, str]] = {
    "compression.type": "compression.type",
    "leader.acks.enable": "leader.acks.enable",
    "log.cleaner.delete.retention.ms": "delete.retention.ms",
    "log.cleaner.max.compaction.lag.ms": "max.compaction.lag.ms",
    "log.cleaner.min.cleanable.ratio": "min.cleanable.dirty.ratio",
    "log.cleaner.min.compaction.lag.ms": "min.compaction.lag.ms",
    "log.cleanup.policy": "cleanup.policy",
    "log.local.retention.bytes": "local.retention.bytes",
    "log.local.retention.ms": "local.retention.ms",
    "log.message.timestamp.after.max.ms": "message.timestamp.after.max.ms",
    "log.message.timestamp.before.max.ms": "message.timestamp.before.max.ms",
    "log.message.timestamp.type": "message.timestamp.type",
    "log.retention.bytes": "retention.bytes",
    "log.retention.ms": "retention.ms",
    "log.roll.ms": "segment.ms",
    "log.segment.bytes": "segment.bytes",
    "message.max.bytes": "max.message.bytes",
    "min.insync.replicas": "min.insync.replicas",
    "unclean.leader.election.enable": "unclean.leader.election.enable",
}
"""The topic setting of each cluster setting."""
CLUSTER_NAMES: Final[Mapping[str, str]] = {key: name for name, key in TOPIC_KEYS.items()}
NO_DEFAULTS: Final[Mapping[str, str]] = {}

_ALWAYS_SAFE: Final = frozenset({"compression.type", "min.cleanable.dirty.ratio", "segment.bytes", "segment.ms"})
_SAFER_IF_LARGER: Final = frozenset(
    {"delete.retention.ms", "max.message.bytes", "min.insync.replicas", "retention.bytes", "retention.ms"}
)


def defaults_in(cluster_settings: Mapping[str, str]) -> Mapping[str, str]:
    """Select the topic defaults among the cluster-wide dynamic settings."""
    return {TOPIC_KEYS[name]: text for name, text in cluster_settings.items() if name in TOPIC_KEYS}


def inherited_values(
    name: str, overrides: Mapping[str, str], defaults: Mapping[str, str], dead_letter_topics: Container[str] = ()
) -> Mapping[str, str]:
    """Return the defaults that apply to a topic wherever it has no override.

    Internal topics inherit only a higher `min.insync.replicas`. Queues, dead letters and the state of our applications
    inherit only values that cannot delete or refuse more records than the built-in defaults. Dead letters wait for a
    decision, so their topics inherit unlimited retention.
    """
    if name.startswith(DEAD_LETTER_TOPICS) or name in dead_letter_topics:
        defaults = {**defaults, "retention.ms": "-1"}
    elif not defaults:
        return NO_DEFAULTS
    if is_internal(name):
        defaults = {key: text for key, text in defaults.items() if key == "min.insync.replicas"}
    elif not holds_state(name, overrides, dead_letter_topics):
        return defaults
    return {key: text for key, text in defaults.items() if _is_as_safe(key, text, CONFIG_KEYS[key].default)}


def holds_state(name: str, overrides: Mapping[str, str], dead_letter_topics: Container[str]) -> bool:
    """Whether a topic is a queue, has dead letters, or belongs to one of our applications."""
    return (
        # ablation defaults-spare-queues: skip
        bool(overrides.get(QUEUE_GROUP_KEY))
        or name.startswith(DEAD_LETTER_TOPICS)
        or name in dead_letter_topics
        or name in (SCHEMAS_TOPIC, STANDBY_JOURNAL_TOPIC)
    )


def protecting_overrides(
    name: str, overrides: Mapping[str, str], *, before: Mapping[str, str], after: Mapping[str, str]
) -> dict[str, str]:
    """Return the overrides with which a topic keeps its values where other defaults would be less safe."""
    old, new = inherited_values(name, overrides, before), inherited_values(name, overrides, after)
    return {
        key: _value(old, key)
        for key in sorted({*old, *new})
        if key not in overrides and not _is_as_safe(key, _value(new, key), _value(old, key))
    }


def overrides_of_copy(
    name: str, values: Mapping[str, str], inherited_keys: Collection[str], defaults: Mapping[str, str]
) -> dict[str, str]:
    """Return the overrides for a topic's copy in a cluster with `defaults`. Where those agree, it keeps inheriting.

    Args:
        values: the overrides of the original, and the values that it inherits.
        inherited_keys: the keys of the latter.
    """
    here = inherited_values(name, values, defaults)
    needed = {key: text for key, text in values.items() if key not in inherited_keys or here.get(key) != text}
    return needed | protecting_overrides(name, values, before=NO_DEFAULTS, after=defaults)


def _value(defaults: Mapping[str, str], key: str) -> str:
    return defaults.get(key, CONFIG_KEYS[key].default)


def _is_as_safe(key: str, text: str, other: str) -> bool:
    if key in _SAFER_IF_LARGER:
        return _limit(text) >= _limit(other)
    return key in _ALWAYS_SAFE or text == other


def _limit(text: str) -> float:
    return math.inf if text == "-1" else int(text)
