"""The records of the registry's topic, and their encoding as JSON.

A deletion is a record with a value, never a tombstone. Compaction drops tombstones after a while; an instance that was
away for longer would miss the deletion, and the id of a deleted schema would be free again.
"""

from __future__ import annotations

import hashlib
import json
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final, Literal, NamedTuple, get_args

from logcluster.schemas.formats import COMPATIBILITY_LEVELS, SCHEMA_TYPES, SchemaType

FORMAT: Final = 1
VersionState = Literal["live", "deleted", "removed"]
MODES: Final = ("READWRITE", "READONLY", "READONLY_OVERRIDE", "IMPORT")


class Reference(NamedTuple):
    """A name in a schema that stands for a version of a subject."""

    name: str
    subject: str
    version: int


@dataclass(frozen=True)
class Definition:
    """Everything that distinguishes one schema from another."""

    schema_type: SchemaType
    text: str
    references: tuple[Reference, ...] = ()
    metadata: dict[str, Any] | None = None
    rule_set: dict[str, Any] | None = None

    @cached_property
    def fingerprint(self) -> str:
        """A digest that is equal for equal definitions."""
        parts = [self.schema_type, self.text, self.references, self.metadata, self.rule_set]
        return hashlib.sha256(json.dumps(parts, sort_keys=True).encode()).hexdigest()


@dataclass(frozen=True, slots=True)
class Origin:
    """The first record of the topic. Without it, the start of the topic has been lost."""


@dataclass(frozen=True, slots=True)
class Schema:
    """The owner of an id. `definition` is None once no version uses it."""

    id: int
    guid: str
    fingerprint: str
    definition: Definition | None


@dataclass(frozen=True, slots=True)
class Version:
    """A version of a subject. It is `deleted` by a soft delete, and `removed` by a permanent one."""

    subject: str
    number: int
    schema_id: int
    state: VersionState = "live"


@dataclass(frozen=True, slots=True)
class Config:
    """The settings of a subject, or of the registry if `subject` is None. None is a setting that is not set."""

    subject: str | None
    level: str | None = None
    normalize: bool | None = None


@dataclass(frozen=True, slots=True)
class Mode:
    """The mode of a subject, or of the registry if `subject` is None."""

    subject: str | None
    mode: str | None = None


Record = Origin | Schema | Version | Config | Mode


def encode(record: Record) -> tuple[bytes, bytes]:
    """The key and value of a record."""
    key: dict[str, Any]
    value: dict[str, Any]
    match record:
        case Origin():
            key, value = {"kind": "origin"}, {}
        case Schema():
            key, value = {"kind": "schema", "id": record.id}, {"guid": record.guid, "fingerprint": record.fingerprint}
            if (found := record.definition) is not None:
                value |= {"type": found.schema_type, "text": found.text, "references": found.references}
                value |= {"metadata": found.metadata, "rule_set": found.rule_set}
        case Version():
            key = {"kind": "version", "subject": record.subject, "version": record.number}
            value = {"id": record.schema_id, "state": record.state}
        case Config():
            key = {"kind": "config", "subject": record.subject}
            value = {"level": record.level, "normalize": record.normalize}
        case Mode():
            key, value = {"kind": "mode", "subject": record.subject}, {"mode": record.mode}
    return _dump({"logcluster": FORMAT, **key}), _dump(value)


def _dump(fields: dict[str, Any]) -> bytes:
    return json.dumps(fields, separators=(",", ":"), ensure_ascii=False).encode()


def decode(key: bytes, value: bytes | None) -> Record | None:
    """The record with this key and value. None is a tombstone that withdraws another program's record.

    Raises:
        ValueError: The registry did not write this. The text completes the sentence "the record ...".
    """
    try:
        names = json.loads(key)
    except ValueError, RecursionError:
        names = None
    if not isinstance(names, dict) or "logcluster" not in names:
        if value is None:
            return None
        is_confluent = isinstance(names, dict) and "keytype" in names
        raise ValueError(
            "was written by Confluent's Schema Registry, whose schemas must be imported through the REST API"
            if is_confluent
            else "was written by another program"
        )
    if names["logcluster"] != FORMAT:
        raise ValueError("was written by a newer version of logcluster")
    try:
        return _read(names, json.loads(value or b""))
    except ValueError, KeyError, TypeError, RecursionError:
        raise ValueError("is damaged") from None


def _read(key: dict[str, Any], value: dict[str, Any]) -> Record:
    match key["kind"]:
        case "origin":
            return Origin()
        case "schema":
            definition = _read_definition(value) if "text" in value else None
            return Schema(_of(int, key["id"]), _of(str, value["guid"]), _of(str, value["fingerprint"]), definition)
        case "version":
            state = _among(get_args(VersionState), value["state"])
            return Version(_of(str, key["subject"]), _of(int, key["version"]), _of(int, value["id"]), state)
        case "config":
            level = _among((*COMPATIBILITY_LEVELS, None), value["level"])
            normalize = _optional(bool, value["normalize"])
            return Config(_optional(str, key["subject"]), level, normalize)
        case "mode":
            return Mode(_optional(str, key["subject"]), _among((*MODES, None), value["mode"]))
    raise ValueError(key["kind"])


def _read_definition(value: dict[str, Any]) -> Definition:
    return Definition(
        _among(SCHEMA_TYPES, value["type"]),
        _of(str, value["text"]),
        tuple(Reference(_of(str, one), _of(str, two), _of(int, three)) for one, two, three in value["references"]),
        _optional(dict, value["metadata"]),
        _optional(dict, value["rule_set"]),
    )


def _of[Value](kind: type[Value], value: object) -> Value:
    if not isinstance(value, kind):
        raise TypeError(kind)
    return value


def _optional[Value](kind: type[Value], value: object) -> Value | None:
    return None if value is None else _of(kind, value)


def _among(allowed: tuple[object, ...], value: Any) -> Any:
    if value not in allowed:
        raise ValueError(value)
    return value
