"""Copies all subjects of a registry to another one, with their ids and version numbers."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from graphlib import CycleError, TopologicalSorter
from itertools import compress, pairwise
from typing import Any, Final, Literal, NamedTuple

import msgspec

from logcluster.model.errors import InvalidRequest
from logcluster.runtime.fan_out import fan_out
from logcluster.schemas.descriptions import Mode, Schema, SchemaVersion
from logcluster.schemas.errors import RegistryAccessDenied, RegistryRefused, SchemaNotFound
from logcluster.schemas.formats import CompatibilityLevel, InvalidSchema
from logcluster.schemas.loading import load_schema
from logcluster.schemas.registry import SchemaRegistry

REQUESTS_MAX: Final = 8
_CONFLICTS_SHOWN_MAX: Final = 5


class ExportedVersion(SchemaVersion, frozen=True, kw_only=True):
    """A version in an export."""

    deleted: bool = False
    """Whether it is soft-deleted. Old records may still carry its id."""


class Export(msgspec.Struct, frozen=True, kw_only=True):
    """The contents of a registry, and the format of the file."""

    format: Literal[1]
    compatibility: CompatibilityLevel | None = None
    """The registry's level."""
    subject_compatibility: dict[str, CompatibilityLevel] = {}
    """The levels of the subjects that have their own."""
    versions: list[ExportedVersion]


class ImportResult(NamedTuple):
    """The outcome of an import."""

    subject_count: int
    imported_count: int
    present_count: int
    """Versions that the registry had already."""
    refusals: list[str]
    """Each version that the registry refused, with the reason. The import is complete if there are none."""
    is_closed: bool
    """Whether the whole registry is in `IMPORT` mode, and so accepts no new schemas."""


async def export_all(registry: SchemaRegistry) -> Export:
    """Read every subject that the user may see, including soft-deleted versions."""
    subjects = await registry.subjects(deleted=True)
    versions = await fan_out(partial(_read_subject, registry), subjects, limit=REQUESTS_MAX)
    levels: list[Any] = await fan_out(registry.compatibility, [None, *subjects], limit=REQUESTS_MAX)
    return Export(
        format=1,
        compatibility=levels[0],
        subject_compatibility={subject: level for subject, level in zip(subjects, levels[1:], strict=True) if level},
        versions=[version for group in versions for version in group],
    )


async def _read_subject(registry: SchemaRegistry, subject: str) -> list[ExportedVersion]:
    live = set(await version_numbers(registry, subject, deleted=False))
    found = []
    for number in await version_numbers(registry, subject, deleted=True):
        version = await registry.version(subject, number, deleted=True)
        found.append(ExportedVersion(**msgspec.structs.asdict(version), deleted=number not in live))
    return found


async def version_numbers(registry: SchemaRegistry, subject: str, *, deleted: bool) -> list[int]:
    """The versions of a subject, or none if it does not exist."""
    try:
        return await registry.versions(subject, deleted=deleted)
    except SchemaNotFound:
        return []


def import_order(versions: Sequence[ExportedVersion]) -> list[ExportedVersion]:
    """Order versions so that each follows its references and the earlier versions of its subject.

    Raises:
        InvalidRequest: A version occurs twice, or the references are circular.
    """
    by_place = {(version.subject, version.version): version for version in versions}
    if len(by_place) < len(versions):
        raise InvalidRequest("the export contains a version of a subject twice")
    order = TopologicalSorter[tuple[str, int]]()
    for place, version in by_place.items():
        order.add(place, *((reference.subject, reference.version) for reference in version.references))
    for earlier, later in pairwise(sorted(by_place)):
        if earlier[0] == later[0]:
            order.add(later, earlier)
    try:
        return [by_place[place] for place in order.static_order() if place in by_place]
    except CycleError as error:
        raise InvalidRequest(f"the references of subject {error.args[1][0][0]} in the export are circular") from None


def outside_references(versions: Sequence[ExportedVersion]) -> list[tuple[str, int]]:
    """The subjects and version numbers that these versions refer to, and that are not among them."""
    wanted = {(reference.subject, reference.version) for version in versions for reference in version.references}
    return sorted(wanted - {(version.subject, version.version) for version in versions})


def places_text(places: Sequence[tuple[str, int]]) -> str:
    """The first few of these versions, for a message."""
    shown = ", ".join(f"version {number} of {subject}" for subject, number in places[:_CONFLICTS_SHOWN_MAX])
    return shown + (f" and {len(places) - _CONFLICTS_SHOWN_MAX:,} more" if len(places) > _CONFLICTS_SHOWN_MAX else "")


async def import_all(registry: SchemaRegistry, export: Export) -> ImportResult:
    """Add the versions that the registry lacks. Repeating an incomplete import completes it.

    Old records carry the exported ids, so no other schema may get one. Some registries assign ids above their
    highest, so the registry is in `IMPORT` mode until it has the highest exported id. The subjects are in that mode
    until the import is complete, which reserves their version numbers. A failure leaves both modes in place.

    Raises:
        InvalidRequest: An id or version is taken by another schema, or a reference is missing. Nothing was imported.
    """
    ordered = import_order(export.versions)
    subjects = sorted({version.subject for version in ordered})
    was_empty = not await registry.subjects(deleted=True)
    groups = await fan_out(partial(_read_subject, registry), subjects, limit=REQUESTS_MAX)
    present = {(version.subject, version.version): version for group in groups for version in group}
    missing = [version for version in ordered if (version.subject, version.version) not in present]
    await _refuse_missing_references(registry, missing)
    await _refuse_conflicts(registry, ordered, present)
    highest = max(missing, key=lambda version: version.schema_id, default=None)
    if highest is not None and any(version.schema_id >= highest.schema_id for version in present.values()):
        highest = None
    must_reopen = highest is not None and await registry.mode() == "READWRITE"
    if must_reopen:
        await registry.set_mode("IMPORT", force=True)
    # Before any version, so that the repetition of an interrupted import need not know that the registry was empty.
    if was_empty and export.compatibility not in {None, await registry.compatibility()}:
        await registry.set_compatibility(export.compatibility)
    refusals = []
    async with _importing(registry, subjects, {version.subject for version in missing}) as to_reopen:
        for version in missing if highest is None else _with_first(highest, missing):
            if refusal := await _register(registry, version):
                refusals.append(f"version {version.version} of {version.subject}: {refusal}")
            elif must_reopen and version is highest:
                await registry.set_mode("READWRITE")
        if not refusals:  # a refused version may need a deleted one as its reference
            await _apply_deletions_and_levels(registry, export, ordered, present)
            for subject, mode in to_reopen.items():
                await registry.set_mode(mode, subject)
    is_closed = await registry.mode() == "IMPORT"
    return ImportResult(len(subjects), len(missing) - len(refusals), len(ordered) - len(missing), refusals, is_closed)


def _with_first(first: ExportedVersion, ordered: Sequence[ExportedVersion]) -> list[ExportedVersion]:
    """Move a version to the front, with its direct and indirect references."""
    needed = {(first.subject, first.version)}
    for version in reversed(ordered):
        if (version.subject, version.version) in needed:
            needed.update((reference.subject, reference.version) for reference in version.references)
    return sorted(ordered, key=lambda version: (version.subject, version.version) not in needed)


@asynccontextmanager
async def _importing(
    registry: SchemaRegistry, subjects: Sequence[str], incomplete: set[str]
) -> AsyncIterator[dict[str, Mode | None]]:
    """Put the incomplete subjects in `IMPORT` mode, and yield the modes to restore if the import succeeds.

    `READONLY` admits no new versions either, so it is restored in any case.
    """
    to_reopen: dict[str, Mode | None] = {}
    modes: list[Any] = await fan_out(registry.mode, subjects, limit=REQUESTS_MAX)
    async with AsyncExitStack() as restorations:
        for subject, before in zip(subjects, modes, strict=True):
            if before == "IMPORT":  # left by an earlier import, which may have completed the subject
                to_reopen[subject] = None
            elif subject in incomplete:
                await registry.set_mode("IMPORT", subject, force=True)
                if before == "READONLY":
                    restorations.push_async_callback(registry.set_mode, before, subject)
                else:
                    to_reopen[subject] = before
        yield to_reopen


async def _register(registry: SchemaRegistry, version: ExportedVersion) -> str:
    """Import one version. Returns why the registry refused it, or an empty string."""
    try:
        given = await registry.register(
            version.subject, version, schema_id=version.schema_id, version=version.version, guid=version.guid
        )
    except (RegistryRefused, RegistryAccessDenied) as error:
        return error.message
    return "" if given == version.schema_id else f"the registry gave it the id {given} instead of {version.schema_id}"


async def _apply_deletions_and_levels(
    registry: SchemaRegistry,
    export: Export,
    ordered: Sequence[ExportedVersion],
    present: dict[tuple[str, int], ExportedVersion],
) -> None:
    for version in reversed(ordered):
        there = present.get((version.subject, version.version))
        if version.deleted and not (there and there.deleted):
            await registry.delete(version.subject, version.version)
    live = {version.subject for version in ordered if not version.deleted}
    for subject, level in export.subject_compatibility.items():
        if subject in live and await registry.compatibility(subject) != level:
            await registry.set_compatibility(level, subject)


async def _refuse_missing_references(registry: SchemaRegistry, versions: Sequence[ExportedVersion]) -> None:
    async def is_absent(place: tuple[str, int]) -> bool:
        try:
            await registry.version(*place)
        except SchemaNotFound:
            return True
        return False

    places = outside_references(versions)
    verdicts = await fan_out(is_absent, places, limit=REQUESTS_MAX)
    if absent := list(compress(places, verdicts)):
        raise InvalidRequest(
            f"nothing was imported, because these references are missing or deleted: {places_text(absent)}",
            hint="export again as a user who may describe all topics, or import the referenced subjects first",
        )


async def _refuse_conflicts(
    registry: SchemaRegistry, versions: Sequence[ExportedVersion], present: dict[tuple[str, int], ExportedVersion]
) -> None:
    async def conflict_of(version: ExportedVersion) -> str:
        there = present.get((version.subject, version.version))
        if there is not None and there.schema_id != version.schema_id:
            return f"version {version.version} of {version.subject} has id {there.schema_id}, not {version.schema_id}"
        try:
            holder = await registry.schema(version.schema_id)
        except SchemaNotFound:
            return ""
        if await _is_same(registry, holder, version):
            return ""
        return f"id {version.schema_id} belongs to another schema than version {version.version} of {version.subject}"

    if conflicts := list(filter(None, await fan_out(conflict_of, versions, limit=REQUESTS_MAX))):
        more = f"; and {len(conflicts) - _CONFLICTS_SHOWN_MAX:,} more" if len(conflicts) > _CONFLICTS_SHOWN_MAX else ""
        raise InvalidRequest(
            f"nothing was imported, because in this registry {'; '.join(conflicts[:_CONFLICTS_SHOWN_MAX])}{more}",
            hint="import into an empty registry: records name their schemas by id, so the ids cannot change",
        )


async def _is_same(registry: SchemaRegistry, holder: Schema, version: ExportedVersion) -> bool:
    """Registries differ in how they lay out the same schema, so different texts are compared in canonical form."""
    if (holder.schema_type, holder.references) != (version.schema_type, version.references):
        return False
    if holder.text == version.text:
        return True
    with suppress(SchemaNotFound, RegistryRefused):  # the registry can parse what this client may lack the extra for
        if (await registry.find(version.subject, version)).schema_id == version.schema_id:
            return True
    try:
        one, other = await load_schema(registry, holder), await load_schema(registry, version)
    except InvalidSchema, ImportError:
        return False
    return bool(one.normalized == other.normalized)
