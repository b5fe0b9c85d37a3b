"""Estimates the size of an entry, encoded and in memory. Both depend only on the entry's value."""

from __future__ import annotations

from typing import Final

from logcluster.core.catalog.cloud_entries import CloudEntry
from logcluster.core.catalog.records import Entry, TopicRemoval, VirtualHost
from logcluster.model.routing.entries import Binding, Exchange, FieldValue, NamedQueue, Policy
from logcluster.model.routing.table_json import table_to_json

_ENTRY_BYTES: Final = 700
_QUEUE_BYTES: Final = 1_000
_LIGHT_QUEUE_BYTES: Final = 3_000
_WORD_BYTES: Final = 350
"""A node in the trie of a topic exchange."""
_VALUE_BYTES: Final = 160
_COPIES: Final = 5
"""The coordinator has an entry encoded and decoded, both as the leader and in its view, and names are in keys too."""


def memory_of(entry: Entry) -> int:
    """Estimate the memory of an entry and its indexes on the coordinator. Other brokers need less."""
    size_bytes = _ENTRY_BYTES + _COPIES * size_of(entry)
    match entry:
        case CloudEntry():
            size_bytes += _QUEUE_BYTES * (1 + len(entry.moves)) + _overhead_of(dict(entry.tags))
        case NamedQueue():
            size_bytes += _QUEUE_BYTES if entry.owner is None else _LIGHT_QUEUE_BYTES
        case Binding():
            size_bytes += _WORD_BYTES * entry.routing_key.count(".")
        case Policy():
            size_bytes += _WORD_BYTES * len(entry.pattern) + _overhead_of(dict(entry.definition))
    if isinstance(entry, Exchange | NamedQueue) and entry.policy is not None:
        size_bytes += _overhead_of(dict(entry.policy.definition))
    if isinstance(entry, Exchange | NamedQueue | Binding) and entry.arguments:
        size_bytes += _overhead_of(dict(entry.arguments))
    return size_bytes


def _overhead_of(value: FieldValue) -> int:
    """Return what a decoded value needs beyond its encoded size."""
    if isinstance(value, dict):
        return _VALUE_BYTES + _overhead_of([*value, *value.values()])
    if isinstance(value, list):
        return _VALUE_BYTES + sum(map(_overhead_of, value))
    if isinstance(value, str) and not value.isascii():  # one wide character widens all the others
        return _VALUE_BYTES + 6 * len(value)
    return _VALUE_BYTES


def size_of(entry: Entry) -> int:
    """Estimate the encoded size of an entry in bytes, erring on the high side."""
    match entry:
        case VirtualHost():
            return 32 + len(entry.name.encode())
        case TopicRemoval():
            return 32 + len(entry.topic)
        case Policy():
            names = entry.virtual_host + entry.name + entry.pattern
            return 128 + len(names.encode()) + len(table_to_json(entry.definition))
        case Binding():
            names = entry.virtual_host + entry.source + entry.destination + entry.routing_key
        case Exchange():
            names = entry.virtual_host + entry.name
        case CloudEntry():
            return _size_of_cloud_queue(entry)
        case NamedQueue():
            options = entry.options
            names = f"{entry.virtual_host}{entry.name}{options.dead_letter_exchange}{options.dead_letter_routing_key}"
    if not isinstance(entry, Binding) and entry.policy is not None:
        names += entry.policy.name + entry.policy.operator_name + table_to_json(entry.policy.definition)
    return 128 + len(entry.author) + len(names.encode()) + len(table_to_json(entry.arguments))


def _size_of_cloud_queue(entry: CloudEntry) -> int:
    redrive, permission = entry.attributes.redrive, entry.attributes.redrive_permission
    texts = [entry.name, *entry.tags, *entry.tags.values(), *(permission.queues if permission else ())]
    texts.append(redrive.queue if redrive else "")
    size_bytes = 160 + len(entry.author)
    for task, destination_ids, author in entry.moves:
        texts += [task.handle, task.source, task.destination or "", task.failure_reason + author]
        size_bytes += 48 + 6 * len(destination_ids)
    return size_bytes + sum(len(text.encode()) + 5 for text in texts)
