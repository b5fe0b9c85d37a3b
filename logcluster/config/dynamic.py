"""Dynamic settings: which settings can change while a node runs, and how their values combine with the node's own.

A broker's override takes precedence over the cluster-wide value, and both over `--set`, the environment, the file and
the default. The metadata store values as text. Nothing here raises for a stored value: one that a node cannot use is
ignored and reported, so that it can never stop a node.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from difflib import get_close_matches
from functools import cache
from typing import Any, Final, get_type_hints

import msgspec

from logcluster.config.checks import find_conflicts
from logcluster.config.node import NodeConfig
from logcluster.config.sections import Scope
from logcluster.config.values import expected, section_types, shown
from logcluster.core.metadata.config_keys import parse_value, unit_hint
from logcluster.core.metadata.topic_config import CONFIG_KEYS
from logcluster.core.metadata.topic_defaults import CLUSTER_NAMES, TOPIC_KEYS
from logcluster.model.errors import InvalidConfig, InvalidRequest

BROKER_SOURCE: Final = "broker"
CLUSTER_SOURCE: Final = "cluster"
HIDDEN: Final = "[hidden]"
_URL_SECRETS: Final = re.compile(r"(://)[^/\s]*(?=@)|(\?)\S+")
_INTEGER: Final = re.compile(r"[+-]?[0-9][0-9_]{0,25}")
_INTEGER_MAX: Final = 2**62
"""Leaves room to add a time or a size to a value within 64 bits."""
_TEXT_CHARACTERS_MAX: Final = 1_000


@dataclass(frozen=True, slots=True)
class Setting:
    """The definition of one node setting.

    Attributes:
        name: `section.key`.
        default: None if the setting is required.
        scope: where a dynamic value can be set; None if a change requires a restart.
    """

    name: str
    annotation: Any
    default: object
    scope: Scope | None

    def value_in(self, config: NodeConfig) -> object:
        """Return the value of this setting in a configuration."""
        section, _, key = self.name.partition(".")
        return getattr(getattr(config, section), key)

    def parse(self, text: str) -> object:
        """Convert text to a value, with the checks that apply to the file.

        Raises:
            InvalidConfig: the value is not allowed.
        """
        if len(text) <= _TEXT_CHARACTERS_MAX and text.isprintable():
            for candidate in _readings(text.strip()):
                with suppress(msgspec.ValidationError):
                    return msgspec.convert(candidate, self.annotation)
        words = re.split(r"[._]", self.name)
        unit = ".bytes" if "bytes" in words else ".ms" if "ms" in words else ""
        raise InvalidConfig(
            f"{self.name} = {shown(text)}: must be {expected(self.name, self.annotation)}",
            hint=unit_hint(unit, text) or f"`logcluster config show {self.name}` shows the current value",
            key=self.name,
        )


class TopicDefault(Setting):
    """The cluster-wide default of a topic setting. It is not part of a node's configuration."""

    __slots__ = ()

    def parse(self, text: str) -> object:
        key, text = CONFIG_KEYS[TOPIC_KEYS[self.name]], text.strip()
        if len(text) > _TEXT_CHARACTERS_MAX:
            raise InvalidConfig(f"{self.name} = {shown(text)}: the value is too long", key=self.name)
        parse_value({self.name: key}, "cluster", self.name, text)
        if key.name == "cleanup.policy" and key.canonical(text) != key.default:
            raise InvalidConfig(
                f"{self.name} must be delete: compacting every topic would remove unfinished jobs that share a key",
                hint="set cleanup.policy on each topic that should be compacted",
                key=self.name,
            )
        return key.canonical(text)


def _readings(text: str) -> list[object]:
    """The values that text can stand for; the type of the setting chooses among them."""
    readings: list[object] = []
    if text.lower() in ("true", "false"):
        readings.append(text.lower() == "true")
    with suppress(ValueError):
        number = int(text) if _INTEGER.fullmatch(text) else float(text)
        if abs(number) <= _INTEGER_MAX:
            readings.append(number)
    return [*readings, text, text.lower(), [part.strip() for part in text.split(",") if part.strip()]]


def as_text(value: object) -> str:
    """Return the canonical text of a value, as it is stored and shown."""
    if isinstance(value, tuple):
        return ",".join(map(str, value))
    return "" if value is None else value if isinstance(value, str) else json.dumps(value)


@cache
def all_settings() -> Mapping[str, Setting]:
    """Return every node setting by name, in the order of the reference."""
    found: dict[str, Setting] = {}
    for section_name, section in section_types(NodeConfig).items():
        hints = get_type_hints(section, include_extras=True)
        for one in msgspec.structs.fields(section):
            name, annotation = f"{section_name}.{one.name}", hints[one.name]
            scope = next((mark for mark in getattr(annotation, "__metadata__", ()) if isinstance(mark, Scope)), None)
            found[name] = Setting(name, annotation, None if one.required else one.default, scope)
    return found


@cache
def named_settings() -> Mapping[str, Setting]:
    """Return everything that `logcluster config` can name: the node settings, and then the topic defaults."""
    defaults = (TopicDefault(name, str, CONFIG_KEYS[key].default, Scope.CLUSTER) for name, key in TOPIC_KEYS.items())
    return {**all_settings(), **{default.name: default for default in defaults}}


def find_setting(name: str) -> Setting:
    """Return the definition of a setting.

    Raises:
        InvalidConfig: there is no such setting; the hint names the closest one.
    """
    settings = named_settings()
    if name in settings:
        return settings[name]
    hint = "`logcluster config show` lists the settings"
    key = name[:100].lower().replace("-", "_")
    same_key = [known for known in settings if known.partition(".")[2] == key.replace(".", "_")]
    if name in CONFIG_KEYS:
        hint = f"it is a setting of topics: use `logcluster topic alter TOPIC -c {name}=VALUE`"
        hint += f", or set {CLUSTER_NAMES[name]} for all topics" if name in CLUSTER_NAMES else ""
    elif (in_ms := re.sub(r"\.(hours|minutes)$", ".ms", key)) in TOPIC_KEYS:
        hint = f"use {in_ms}"
    elif close := same_key or get_close_matches(key, list(settings), n=1):
        hint = f"did you mean {close[0]}? {hint}"
    raise InvalidConfig(f"unknown node setting {shown(name)}", hint=hint, key=name[:100])


def dynamic_setting(name: str, *, broker_id: int | None) -> Setting:
    """Return the definition of a setting that can be set for this broker, or for the cluster if that is None.

    Raises:
        InvalidConfig: the setting is unknown, requires a restart, or must be the same on all nodes.
    """
    setting = find_setting(name)
    if setting.scope is None:
        raise InvalidConfig(
            f"{name} cannot be changed while a node is running",
            hint="change it in node.toml, the environment or --set, and restart the nodes one at a time",
            key=name,
        )
    if setting.scope is Scope.CLUSTER and broker_id is not None:
        raise InvalidConfig(
            f"{name} must be the same on all nodes, so it cannot be set for broker {broker_id} alone",
            hint="set it for the whole cluster",
            key=name,
        )
    return setting


@dataclass(frozen=True, slots=True)
class Resolved:
    """A node's configuration with the dynamic values applied.

    Attributes:
        sources: `broker` or `cluster`, for each setting whose dynamic value is in effect.
        ignored: the reason, for each setting whose dynamic value the node cannot use.
    """

    config: NodeConfig
    sources: Mapping[str, str] = field(default_factory=dict)
    ignored: Mapping[str, str] = field(default_factory=dict)


def resolve(static: NodeConfig, *, cluster: Mapping[str, str], own: Mapping[str, str]) -> Resolved:
    """Apply the cluster-wide values and a node's own overrides to its configuration."""
    usable = {CLUSTER_SOURCE: dict(cluster), BROKER_SOURCE: dict(own)}
    conflicting: dict[str, str] = {}
    while True:
        values, sources, invalid = _parse_all(usable[CLUSTER_SOURCE], usable[BROKER_SOURCE], node_id=static.node.id)
        config = with_values(static, values)
        conflict = next(((keys, error) for keys, error in find_conflicts(config) if keys & values.keys()), None)
        if conflict is None:
            return Resolved(config, sources, {**invalid, **conflicting})
        for name in sorted(conflict[0] & values.keys()):
            del usable[sources[name]][name]  # an override gives way to the cluster-wide value, which is tried next
            conflicting[name] = conflict[1].message


def _parse_all(
    cluster: Mapping[str, str], own: Mapping[str, str], *, node_id: int
) -> tuple[dict[str, object], dict[str, str], dict[str, str]]:
    """Return the valid values, their sources, and the errors of the invalid ones."""
    values: dict[str, object] = {}
    sources: dict[str, str] = {}
    ignored: dict[str, str] = {}
    for source, texts, broker_id in ((CLUSTER_SOURCE, cluster, None), (BROKER_SOURCE, own, node_id)):
        for name, text in texts.items():
            if name in TOPIC_KEYS:  # topics inherit it through the metadata
                continue
            try:
                values[name] = dynamic_setting(name, broker_id=broker_id).parse(text)
                sources[name] = source
            except InvalidConfig as error:  # written by another version
                ignored[name] = error.message
    return values, sources, ignored


def with_values(config: NodeConfig, values: Mapping[str, object]) -> NodeConfig:
    """Return a configuration with some values replaced, by `section.key`."""
    sections: dict[str, dict[str, object]] = {}
    for name, value in values.items():
        section, _, key = name.partition(".")
        sections.setdefault(section, {})[key] = value
    replaced = {name: msgspec.structs.replace(getattr(config, name), **keys) for name, keys in sections.items()}
    return msgspec.structs.replace(config, **replaced)


def check_change(
    static: NodeConfig,
    stored: Mapping[int | None, Mapping[str, str]],
    *,
    node_id: int | None,
    set_values: Mapping[str, str],
    unset_keys: Collection[str],
) -> dict[str, str]:
    """Validate a change as a whole, and return the canonical text of each value to set.

    Args:
        static: the configuration that stands in for those of the affected nodes. Each node checks its own again.
        stored: the current dynamic values; see `MetadataImage.node_settings`.

    Raises:
        InvalidConfig: a name or a value is not allowed, or the result would conflict with another setting.
        InvalidRequest: a setting is to be both set and unset.
    """
    current = stored.get(node_id, {})
    for name in unset_keys:
        if name in set_values:
            raise InvalidRequest(f"{shown(name)} cannot be set and unset in the same request")
        if name not in current:  # whatever is stored can be removed, even if this version does not know it
            dynamic_setting(name, broker_id=node_id)
    texts = {name: as_text(dynamic_setting(name, broker_id=node_id).parse(text)) for name, text in set_values.items()}
    after = {name: text for name, text in {**current, **texts}.items() if name not in unset_keys}
    cluster, own = (after, {}) if node_id is None else (stored.get(None, {}), after)
    values = _parse_all(cluster, own, node_id=static.node.id)[0]
    for keys, error in find_conflicts(with_values(static, values)):
        if not keys.isdisjoint([*texts, *unset_keys]):
            hint = "set or unset the conflicting settings in one command" if len(keys) > 1 else error.hint
            raise InvalidConfig(error.message, hint=hint)
    return texts


def public_text(value: object) -> str:
    """Like `as_text`, but without the credentials that a URL can contain."""
    return (
        _URL_SECRETS.sub(lambda found: (found[1] or found[2]) + HIDDEN, as_text(value))
        if "://" in str(value)
        else as_text(value)
    )
