"""Writes the state of a cluster as a file that plans no change when it is applied. Pure."""

from __future__ import annotations

import json
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

import yaml

from logcluster.apps.apply.amqp_planning import adjusted_settings, attributes_of, is_queue_group, is_queue_topic
from logcluster.apps.apply.amqp_validation import NUMBER
from logcluster.apps.apply.reading import FileFormat
from logcluster.apps.apply.spec import OPERATIONAL_KEYS, Kind, State
from logcluster.apps.routing.entries import declarable
from logcluster.core.metadata.config_keys import ConfigKey
from logcluster.core.metadata.group_config import GROUP_CONFIG_KEYS
from logcluster.core.metadata.named_queues import is_fixed_key
from logcluster.core.metadata.topic_config import CONFIG_KEYS
from logcluster.model.cloud.queues import TOPIC_PREFIX
from logcluster.model.errors import InvalidRequest
from logcluster.model.rights import ANY, Acl, PatternType, Permission, ResourceType
from logcluster.model.routing.entries import DEFAULT_VIRTUAL_HOST, Definitions
from logcluster.model.routing.table_json import table_to_plain

Document = dict[str, Any]
_BARE_KEY: Final = re.compile(r"[A-Za-z0-9_-]+")


def export_document(state: State) -> Document:
    """Return the objects as plain values. If some may be hidden, the document is marked as partial."""
    sections: dict[Kind, object] = {
        Kind.TOPICS: {
            name: _topic(name, state)
            for name in sorted(state.topics)
            if name in state.topic_configs and not is_queue_topic(name, state)
        }
        | _queue_topics(state),
        Kind.USERS: {
            name: _without_empty(super_user=user.is_super, roles=list(user.roles), no_password=not user.mechanisms)
            for name, user in sorted(state.users.items())
        },
        Kind.ACLS: _acls(state.acls),
        Kind.QUOTAS: [
            {
                **{part: text or ANY for part, text in key._asdict().items() if text is not None},
                **{name: int(value) if value.is_integer() else value for name, value in sorted(quotas.items())},
            }
            for key, quotas in sorted(state.quotas.items(), key=lambda item: repr(item[0]))
        ],
        Kind.QUEUES: {
            group: config
            for group in state.queues
            if not is_queue_group(group, state) and (config := _settings(state.queues[group], GROUP_CONFIG_KEYS))
        }
        | _queue_groups(state),
    }
    if hosts := _amqp(declarable(state.amqp)):
        sections[Kind.AMQP] = hosts
    readable = {kind.value: section for kind, section in sections.items() if (kind, None) not in state.denied}
    return {"partial": True, **readable} if state.incomplete else readable


def omitted_cloud_queues(state: State) -> list[str]:
    """The topics of SQS and MNS queues, which a file cannot declare."""
    return sorted(name for name in state.topics if name.startswith(TOPIC_PREFIX) and is_queue_topic(name, state))


def export_text(document: Document, file_format: FileFormat) -> str:
    """Return the document as YAML or TOML."""
    if file_format is FileFormat.TOML:
        return "\n".join(_toml_lines(document)).lstrip("\n") + "\n"
    dumper: Any = type("Dumper", (getattr(yaml, "CSafeDumper", yaml.SafeDumper),), {})
    dumper.add_implicit_resolver("tag:yaml.org,2002:float", NUMBER, "-0123456789")  # so that such text is quoted
    return str(yaml.dump(document, Dumper=dumper, sort_keys=False, allow_unicode=True, width=1_000_000))


def _without_empty(**fields: object) -> Document:
    return {key: value for key, value in fields.items() if value}


def _topic(name: str, state: State) -> Document:
    partitions = state.topics[name].partitions
    factors = {len(partition.target_replicas) for partition in partitions}
    return _without_empty(
        partitions=len(partitions),
        replication_factor=factors.pop() if len(factors) == 1 else None,
        config=_settings(state.topic_configs[name], CONFIG_KEYS),
    )


def _queue_topics(state: State) -> Document:
    """The topics of those AMQP queues whose settings do not all follow from their declaration."""
    queues = {queue.topic: queue for queue in declarable(state.amqp).queues if queue.topic in state.topic_configs}
    return {
        name: {"config": config}
        for name in sorted(queues)
        if (config := _settings(adjusted_settings(queues[name], state.topic_configs[name]), CONFIG_KEYS))
    }


def _queue_groups(state: State) -> Document:
    """The groups of AMQP queues, with the settings that do not follow from their declaration."""
    found = {}
    for name in sorted(queue.topic for queue in declarable(state.amqp).queues):
        chosen = {key: text for key, text in state.queues.get(name, {}).items() if not is_fixed_key(name, key)}
        if config := _settings(chosen, GROUP_CONFIG_KEYS):
            found[name] = config
    return found


def _settings(config: Mapping[str, str], keys: Mapping[str, ConfigKey]) -> Document:
    parsed = {key: keys[key].parse(config[key]) for key in sorted(config.keys() - OPERATIONAL_KEYS)}
    return {key: config[key] if isinstance(value, tuple) else value for key, value in parsed.items()}


def _amqp(definitions: Definitions) -> Document:
    hosts: Document = defaultdict(lambda: {"exchanges": {}, "queues": {}, "bindings": []})
    for name in definitions.virtual_hosts:
        if name != DEFAULT_VIRTUAL_HOST:
            hosts[name]["bindings"] = []
    for exchange in definitions.exchanges:
        hosts[exchange.virtual_host]["exchanges"][exchange.name] = attributes_of(exchange)
    for queue in definitions.queues:
        hosts[queue.virtual_host]["queues"][queue.name] = attributes_of(queue)
    for binding in definitions.bindings:
        rest = _without_empty(routing_key=binding.routing_key, arguments=table_to_plain(binding.arguments))
        item = {"source": binding.source, binding.destination_type: binding.destination, **rest}
        hosts[binding.virtual_host]["bindings"].append(item)
    for policy in definitions.policies:
        kind = "operator_policies" if policy.is_operator else "policies"
        hosts[policy.virtual_host].setdefault(kind, {})[policy.name] = attributes_of(policy)
    return dict(sorted(hosts.items()))


def _acls(acls: Iterable[Acl]) -> list[Document]:
    """One entry for the ACLs that differ only in their operation."""
    entries: dict[tuple[object, ...], Document] = {}
    for acl in sorted(acls):
        is_cluster = acl.resource_type is ResourceType.CLUSTER
        entry = {
            "principal": acl.principal,
            "operation": [],
            acl.resource_type.name.lower(): is_cluster or acl.resource_name,
            **_without_empty(
                prefix=acl.pattern_type is PatternType.PREFIXED,
                host=None if acl.host == ANY else acl.host,
                deny=acl.permission is Permission.DENY,
            ),
        }
        rest = tuple(value for field, value in acl._asdict().items() if field != "operation")
        entries.setdefault(rest, entry)["operation"].append(acl.operation.name.lower().replace("_", "-"))
    return list(entries.values())


def _toml_lines(document: Document) -> Iterator[str]:
    tables = {key: value for key, value in document.items() if value and isinstance(value, dict | list)}
    yield from _toml_pairs({key: value for key, value in document.items() if key not in tables})
    for kind, section in tables.items():
        if isinstance(section, list):
            for item in section:
                yield from ("", f"[[{kind}]]", *_toml_pairs(item))
        else:
            for name, item in section.items():
                yield from ("", f"[{kind}.{_toml_key(name)}]", *_toml_pairs(item))


def _toml_pairs(table: Document, prefix: str = "") -> Iterator[str]:
    for key, value in table.items():
        if value and isinstance(value, dict):
            yield from _toml_pairs(value, f"{prefix}{_toml_key(key)}.")
        else:
            yield f"{prefix}{_toml_key(key)} = {_toml_value(value)}"


def _toml_key(key: str) -> str:
    return key if _BARE_KEY.fullmatch(key) else _toml_value(key)


def _toml_value(value: object) -> str:
    """TOML writes strings, numbers and booleans as JSON does."""
    if value is None:
        raise InvalidRequest("an AMQP argument is null, which TOML cannot express", hint="export as YAML or JSON")
    if isinstance(value, dict):
        return "{" + ", ".join(f"{_toml_key(key)} = {_toml_value(item)}" for key, item in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(_toml_value, value)) + "]"
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")
