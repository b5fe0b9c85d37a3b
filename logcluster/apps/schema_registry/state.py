"""The contents of the registry. A state never changes, so a decision can read it on another thread."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple

from logcluster.apps.schema_registry.errors import Code, RegistryError
from logcluster.apps.schema_registry.records import Config, Definition, Mode, Origin, Record, Schema, Version

LATEST: Final = -1
NUMBER_MAX: Final = 2**31 - 1
"""The largest id and version."""


class Outcome(NamedTuple):
    """The response to a request, which is valid once the records are committed."""

    response: Any
    records: tuple[Record, ...] = ()


class _Edit[Outer, Inner, Value]:
    """Changes a copy of a dictionary of dictionaries. Each inner one is copied when it is first changed."""

    def __init__(self, original: dict[Outer, dict[Inner, Value]]) -> None:
        self.result = dict(original)
        self._original = original

    def put(self, outer: Outer, inner: Inner, value: Value | None) -> None:
        entries = self.result.get(outer)
        if entries is None or entries is self._original.get(outer):
            entries = self.result[outer] = dict(entries or {})
        if value is None:
            entries.pop(inner, None)
        else:
            entries[inner] = value
        if not entries:
            del self.result[outer]


@dataclass(frozen=True, eq=False)
class State:
    """The result of applying the topic's records."""

    has_origin: bool = False
    id_max: int = 0
    schemas: dict[int, Schema] = field(default_factory=dict)
    """Every id that was ever assigned."""
    subjects: dict[str, dict[int, Version]] = field(default_factory=dict)
    configs: dict[str | None, Config] = field(default_factory=dict)
    modes: dict[str | None, str | None] = field(default_factory=dict)
    by_digest: dict[str, dict[int, Schema]] = field(default_factory=dict)
    """The schemas that have a definition, by fingerprint and by GUID. Only imports give one schema several ids."""
    uses: dict[int, dict[tuple[str, int], Version]] = field(default_factory=dict)
    referrers: dict[tuple[str, int], dict[int, Schema]] = field(default_factory=dict)

    def applied(self, records: Iterable[Record]) -> State:
        """The state after the records. Only the last record of each key matters, as compaction requires."""
        has_origin, id_max = self.has_origin, self.id_max
        schemas, configs, modes = dict(self.schemas), dict(self.configs), dict(self.modes)
        subjects, uses = _Edit(self.subjects), _Edit(self.uses)
        by_digest, referrers = _Edit(self.by_digest), _Edit(self.referrers)

        def index(schema: Schema | None, entry: Schema | None) -> None:
            if schema is not None and schema.definition is not None:
                by_digest.put(schema.fingerprint, schema.id, entry)
                by_digest.put(schema.guid, schema.id, entry)
                for reference in schema.definition.references:
                    referrers.put((reference.subject, reference.version), schema.id, entry)

        for record in records:
            match record:
                case Origin():
                    has_origin = True
                case Schema():
                    index(schemas.get(record.id), None)
                    index(record, record)
                    schemas[record.id], id_max = record, max(id_max, record.id)
                case Version(subject, number):
                    if (before := subjects.result.get(subject, {}).get(number)) is not None:
                        uses.put(before.schema_id, (subject, number), None)
                    kept = None if record.state == "removed" else record
                    subjects.put(subject, number, kept)
                    uses.put(record.schema_id, (subject, number), kept)
                case Config():
                    configs[record.subject] = record
                case Mode():
                    modes[record.subject] = record.mode
        changed = replace(self, has_origin=has_origin, id_max=id_max, schemas=schemas, configs=configs, modes=modes)
        return replace(
            changed, subjects=subjects.result, uses=uses.result, by_digest=by_digest.result, referrers=referrers.result
        )

    def has_schema(self, schema_id: int) -> bool:
        """Whether the id has a definition."""
        return schema_id in self.schemas and self.schemas[schema_id].definition is not None

    def definition(self, schema_id: int) -> Definition:
        """The definition of an id, or error 40403."""
        schema = self.schemas.get(schema_id)
        if schema is None or schema.definition is None:
            raise RegistryError(Code.SCHEMA_NOT_FOUND, f"Schema {schema_id} not found.")
        return schema.definition

    def id_of(self, digest: str) -> int | None:
        """The id of the schema with this fingerprint or GUID."""
        return min(self.by_digest.get(digest, ()), default=None)

    def versions(self, subject: str, *, with_deleted: bool = False) -> list[Version]:
        """The versions of a subject, oldest first."""
        found = self.subjects.get(subject, {})
        return [found[number] for number in sorted(found) if with_deleted or found[number].state == "live"]

    def existing_versions(self, subject: str, *, with_deleted: bool = False) -> list[Version]:
        """As `versions`, but a subject without any is error 40401."""
        if found := self.versions(subject, with_deleted=with_deleted):
            return found
        raise RegistryError(Code.SUBJECT_NOT_FOUND, f"Subject '{subject}' not found.")

    def version(self, subject: str, number: int, *, with_deleted: bool = False) -> Version:
        """One version, which may be `LATEST`, or error 40401 or 40402."""
        found = self.subjects.get(subject, {}).get(number)
        if found is not None and (with_deleted or found.state == "live"):
            return found
        versions = self.existing_versions(subject, with_deleted=with_deleted)
        if number == LATEST:
            return versions[-1]
        raise RegistryError(Code.VERSION_NOT_FOUND, f"Version {number} not found.")

    def config(self, subject: str | None) -> Config:
        """The settings that were set for exactly this subject."""
        return self.configs.get(subject) or Config(subject)

    def level(self, subject: str | None) -> str:
        """The compatibility level in effect."""
        return self.config(subject).level or self.config(None).level or "BACKWARD"

    def normalizes(self, subject: str | None) -> bool | None:
        """The `normalize` setting in effect."""
        own = self.config(subject).normalize
        return self.config(None).normalize if own is None else own

    def mode(self, subject: str | None) -> str:
        """The mode in effect."""
        general = self.modes.get(None) or "READWRITE"
        return general if general == "READONLY_OVERRIDE" else self.modes.get(subject) or general

    def check_writable(self, subject: str | None) -> None:
        """Raise error 42205 in a read-only mode."""
        if self.mode(subject).startswith("READONLY"):
            name = "The registry" if subject is None else f"Subject '{subject}'"
            raise RegistryError(Code.NOT_PERMITTED, f"{name} is in read-only mode. Set the mode to READWRITE first.")
