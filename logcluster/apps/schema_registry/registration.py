"""Decides registrations, lookups and compatibility checks. These parse schemas, so they run off the event loop."""

from __future__ import annotations

import hashlib
import itertools
from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from logcluster.apps.schema_registry.errors import Code, RegistryError
from logcluster.apps.schema_registry.records import Definition, Schema, Version
from logcluster.apps.schema_registry.state import LATEST, NUMBER_MAX, Outcome, State
from logcluster.schemas.formats import check_compatibility, versions_to_check

if TYPE_CHECKING:
    from logcluster.apps.schema_registry.inputs import Submission
    from logcluster.apps.schema_registry.parsing import Parser

ASSIGNED_IDS: Final = range(10_000_000, 2_000_000_000)
"""Above the ids of registries that count from 1, and with room for one that imports these ids and counts on."""


def register(state: State, parser: Parser, subject: str, given: Submission) -> Outcome:
    """Add a version to a subject, unless it has the schema already. The response is the `Version`."""
    forms = _canonical_forms(state, parser, subject, given)
    if state.mode(subject) == "IMPORT":
        return _import(state, subject, forms[0], given)
    live = state.versions(subject)
    known = _find(state, live, forms)
    if known is not None and given.id in (None, known.schema_id) and given.version in (None, known.number):
        return Outcome(known)
    state.check_writable(subject)
    number = _next_number(state, subject)
    if given.id is not None or given.version not in (None, number):
        raise RegistryError(
            Code.NOT_PERMITTED, f"Subject '{subject}' is not in IMPORT mode, so the registry assigns id and version."
        )
    definition = _inherit(forms[0], state.definition(live[-1].schema_id)) if live else forms[0]
    if reasons := _incompatibilities(state, parser, subject, definition, _versions_to_check(state, subject)):
        raise RegistryError(
            Code.INCOMPATIBLE,
            f"The schema is incompatible with an earlier schema of subject '{subject}' at level "
            f"{state.level(subject)}: {'; '.join(reasons)}",
        )
    if (schema_id := state.id_of(definition.fingerprint)) is not None:
        version = Version(subject, number, schema_id)
        return Outcome(version, (version,))
    schema = _new_schema(state, definition)
    version = Version(subject, number, schema.id)
    return Outcome(version, (schema, version))


def look_up(state: State, parser: Parser, subject: str, given: Submission, *, with_deleted: bool) -> Version:
    """The version of a subject that has the schema."""
    versions = state.existing_versions(subject, with_deleted=with_deleted)
    forms = _canonical_forms(state, parser, subject, given)
    found = _find(state, state.versions(subject), forms) or _find(state, versions, forms)
    if found is None:
        raise RegistryError(Code.SCHEMA_NOT_FOUND, f"Schema not found in subject '{subject}'.")
    return found


def check(state: State, parser: Parser, subject: str, given: Submission, number: int | None) -> list[str]:
    """Why the schema is incompatible with one version, or with those that a registration would check."""
    if number is None:
        versions = _versions_to_check(state, subject)
    elif number == LATEST:
        versions = state.versions(subject)[-1:]
    else:
        versions = [state.version(subject, number)]
    return _incompatibilities(state, parser, subject, _canonical_forms(state, parser, subject, given)[0], versions)


def _canonical_forms(state: State, parser: Parser, subject: str, given: Submission) -> list[Definition]:
    """The definition to store, and then another under which the schema may have been stored."""
    references = []
    for reference in given.definition.references:
        try:
            version = state.version(reference.subject, reference.version)
        except RegistryError:
            raise RegistryError(
                Code.INVALID_SCHEMA,
                f"Invalid schema: it refers to version {reference.version} of subject '{reference.subject}', "
                "which does not exist.",
            ) from None
        references.append(reference._replace(version=version.number))
    definition = replace(given.definition, references=tuple(references))
    parsed = parser.parse(state, definition)
    plain = replace(definition, text=parsed.text)
    if given.normalize or state.normalizes(subject):
        return [replace(definition, text=parsed.normalized, references=tuple(sorted(references))), plain]
    return [plain]


def _inherit(definition: Definition, earlier: Definition) -> Definition:
    """Serializers send neither metadata nor rules. Their registrations must not switch off a subject's rules."""
    return replace(
        definition,
        metadata=earlier.metadata if definition.metadata is None else definition.metadata,
        rule_set=earlier.rule_set if definition.rule_set is None else definition.rule_set,
    )


def _find(state: State, versions: Sequence[Version], forms: Sequence[Definition]) -> Version | None:
    for form in forms:
        for version in reversed(versions):
            stored = state.definition(version.schema_id)
            if stored.text == form.text and _inherit(form, stored) == stored:
                return version
    return None


def _versions_to_check(state: State, subject: str) -> list[Version]:
    live = {version.number: version for version in state.versions(subject)}
    return [live[number] for number in versions_to_check(state.level(subject), live)]


def _incompatibilities(
    state: State, parser: Parser, subject: str, definition: Definition, versions: Sequence[Version]
) -> list[str]:
    earlier = {version.number: parser.parse(state, state.definition(version.schema_id)) for version in versions}
    return check_compatibility(state.level(subject), parser.parse(state, definition), earlier)


def _import(state: State, subject: str, definition: Definition, given: Submission) -> Outcome:
    """Store a schema under the id that it has in another registry, without a check of compatibility."""
    if given.id is None:
        if (known := _find(state, state.versions(subject), [definition])) is not None:
            return Outcome(known)
        raise RegistryError(Code.NOT_PERMITTED, f"Subject '{subject}' is in IMPORT mode, so the schema needs an 'id'.")
    owner = state.schemas.get(given.id)
    if owner is not None and owner.fingerprint != definition.fingerprint:
        raise RegistryError(Code.NOT_PERMITTED, f"The id {given.id} belongs or belonged to another schema.")
    schema = _new_schema(state, definition, given.id, given.guid if owner is None else owner.guid)
    if any(other.fingerprint != schema.fingerprint for other in state.by_digest.get(schema.guid, {}).values()):
        raise RegistryError(Code.NOT_PERMITTED, f"The GUID {schema.guid} belongs to another schema.")
    for known in reversed(state.versions(subject)):
        if known.schema_id == given.id and given.version in (None, known.number):
            return Outcome(known)
    version = Version(subject, given.version or _next_number(state, subject), given.id)
    taken = state.subjects.get(subject, {}).get(version.number)
    if taken is not None and taken.schema_id != given.id:
        raise RegistryError(
            Code.ID_MISMATCH, f"Version {taken.number} of subject '{subject}' has the id {taken.schema_id}."
        )
    return Outcome(version, (version,) if state.has_schema(given.id) else (schema, version))


def _new_schema(state: State, definition: Definition, schema_id: int | None = None, guid: str | None = None) -> Schema:
    """The id and GUID follow from the content: a counter would repeat itself once the topic has lost records."""
    digest = definition.fingerprint
    for reference in definition.references:  # a subject's version may stand for another schema after such a loss
        digest = _digest(digest, state.schemas[state.version(reference.subject, reference.version).schema_id].guid)
    if schema_id is None:
        candidates = (
            ASSIGNED_IDS[int(_digest(digest, number), 16) % len(ASSIGNED_IDS)] for number in itertools.count()
        )
        schema_id = next(candidate for candidate in candidates if candidate not in state.schemas)
    derived = "-".join((digest[:8], digest[8:12], digest[12:16], digest[16:20], digest[20:32]))
    return Schema(schema_id, guid or derived, definition.fingerprint, definition)


def _digest(digest: str, addition: str | int) -> str:
    return hashlib.sha256(f"{digest} {addition}".encode()).hexdigest()


def _next_number(state: State, subject: str) -> int:
    number = max(state.subjects.get(subject, ()), default=0) + 1
    if number > NUMBER_MAX:
        raise RegistryError(Code.INVALID_VERSION, f"Subject '{subject}' has reached the last version, {NUMBER_MAX}.")
    return number
