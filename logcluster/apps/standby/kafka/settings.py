"""Translates the configuration of a Kafka topic into topic settings. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from logcluster.core.metadata.topic_config import CONFIG_KEYS
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX

_COPIED: Final = frozenset(
    {
        "cleanup.policy",
        "compression.type",
        "delete.retention.ms",
        "max.compaction.lag.ms",
        "max.message.bytes",
        "message.timestamp.after.max.ms",
        "message.timestamp.before.max.ms",
        "message.timestamp.type",
        "min.cleanable.dirty.ratio",
        "min.compaction.lag.ms",
        "retention.bytes",
        "retention.ms",
        "segment.bytes",
        "segment.ms",
    }
)
"""Copied even where the topic inherits them: a broker-wide retention time must not fall back to our default."""
_COPIED_IF_SET: Final = frozenset({"min.insync.replicas", "unclean.leader.election.enable"})
"""A topic that does not set these gets our defaults, which are at least as safe as Kafka's."""


class TranslatedSettings(NamedTuple):
    """The overrides for a topic's copy, and what is missing from them, as `name=value`."""

    overrides: dict[str, str]
    left_out: list[str]


def translate_settings(values: Mapping[str, str], set_on_topic: Collection[str]) -> TranslatedSettings:
    """Translate the effective configuration of a topic.

    Args:
        set_on_topic: the names that the topic does not inherit from its broker.
    """
    overrides: dict[str, str] = {}
    left_out: list[str] = []
    for name, text in sorted(values.items()):
        is_set = name in set_on_topic
        if name not in _COPIED and not (is_set and name in _COPIED_IF_SET):
            left_out += [f"{name}={text}"] if is_set else []
        elif name == "max.message.bytes" and int(text) > BATCH_SIZE_BYTES_MAX:
            overrides[name] = str(BATCH_SIZE_BYTES_MAX)
            left_out.append(f"{name}={text} (lowered to {BATCH_SIZE_BYTES_MAX})")
        elif (name, text) != ("cleanup.policy", ""):
            key, own_text = CONFIG_KEYS[name], _own_spelling(name, text)
            try:
                if key.parse(own_text) != key.parse(key.default) or is_set:
                    overrides[name] = own_text
            except ValueError:
                left_out.append(f"{name}={text}")
    if values.get("cleanup.policy") == "":  # Kafka then keeps all records
        overrides |= {"retention.bytes": "-1", "retention.ms": "-1"}
    return TranslatedSettings(overrides, left_out)


def _own_spelling(name: str, text: str) -> str:
    if name == "retention.bytes" and text.startswith("-"):
        return "-1"
    return "none" if text == "uncompressed" else text
