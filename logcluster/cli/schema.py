"""`logcluster schema`: manages the subjects of a schema registry. It connects only to the registry."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from enum import StrEnum
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from logcluster.cli.command import CommandFailed, ExitCode, command, new_group
from logcluster.cli.connection import registry_url_of
from logcluster.cli.global_options import Settings
from logcluster.cli.output import done, note, print_json, print_rows, require_yes
from logcluster.cli.passwords import login_options
from logcluster.cli.schema_files import read_export, read_schema
from logcluster.cli.terminal import echo, echo_json
from logcluster.client.profiles.settings import REGISTRY_URL_DEFAULT
from logcluster.model.errors import RequestTimedOut
from logcluster.model.text import count_text
from logcluster.schemas.errors import RegistryRefused, SchemaNotFound

if TYPE_CHECKING:
    from logcluster.schemas.descriptions import Schema, SchemaVersion
    from logcluster.schemas.registry import SchemaRegistry

schemas = new_group("Manage the subjects of a schema registry.")

DEFAULT: Final = "default"


class TypeName(StrEnum):
    """The value of `--type`."""

    AVRO = "avro"
    JSON = "json"
    PROTOBUF = "protobuf"


SubjectArgument = Annotated[str, typer.Argument(metavar="SUBJECT", help="Subject name, such as orders-value.")]
ScopeArgument = Annotated[
    str | None, typer.Argument(metavar="[SUBJECT]", help="Subject name. [default: the whole registry]")
]
FileArgument = Annotated[
    str, typer.Argument(metavar="FILE", help="Schema file (.avsc, .json or .proto), or - for standard input.")
]
TypeOption = Annotated[
    TypeName | None, typer.Option("--type", case_sensitive=False, help="Schema type. [default: by the file extension]")
]
ReferenceOption = Annotated[
    list[str] | None,
    typer.Option(
        "--reference",
        metavar="NAME=SUBJECT:VERSION",
        help="A schema that this one uses. NAME is the Avro type, the $ref or the import path. Can be repeated.",
    ),
]
DeletedOption = Annotated[bool, typer.Option("--deleted", help="Include soft-deleted subjects and versions.")]


def _version_option(help_text: str) -> Any:
    return typer.Option("--version", metavar="N", min=1, max=2**31 - 1, help=help_text)


@asynccontextmanager
async def _registry(settings: Settings, *, is_bulk: bool = False) -> AsyncIterator[SchemaRegistry]:
    """The registry of the global options. --timeout limits the whole block, or with `is_bulk` each request."""
    from logcluster.schemas.registry import SchemaRegistry

    url = registry_url_of(settings) or (None if settings.has_bootstrap else REGISTRY_URL_DEFAULT)
    if url is None:
        raise CommandFailed(
            "no schema registry is configured for this cluster",
            exit_code=ExitCode.USAGE,
            hint="add --registry-url URL, or set LOGCLUSTER_REGISTRY_URL",
        )
    registry = SchemaRegistry(url, tls=settings.tls, timeout_ms=settings.timeout_ms, **login_options(settings))
    try:
        async with registry, asyncio.timeout(None if is_bulk else settings.timeout_ms / 1000):
            yield registry
    except TimeoutError:
        raise RequestTimedOut(
            f"the schema registry at {url} did not respond within {settings.timeout_ms / 1000:g} s",
            hint="check the registry, or increase --timeout",
        ) from None


def _place(version: SchemaVersion) -> dict[str, object]:
    return {
        "subject": version.subject,
        "version": version.version,
        "id": version.schema_id,
        "type": version.schema_type,
    }


@command(
    schemas,
    "register",
    example="logcluster schema register orders-value order.avsc\n"
    "logcluster schema register orders-value order.proto --reference address.proto=address.proto:1",
)
async def register(
    settings: Settings,
    subject: SubjectArgument,
    file: FileArgument,
    schema_type: TypeOption = None,
    reference: ReferenceOption = None,
    normalize: Annotated[bool, typer.Option("--normalize", help="Let the registry normalize the schema.")] = False,
) -> None:
    """Add a schema to a subject as its next version.

    If the subject has the schema already, nothing changes, and its version is shown.
    """
    schema = read_schema(file, schema_type, reference or ())
    async with _registry(settings) as registry:
        await registry.register(subject, schema, normalize=normalize)
        found = await registry.find(subject, schema, normalize=normalize)
    done(settings, _place(found), f"the schema is version {found.version} of {subject}, with id {found.schema_id}")


@command(schemas, "ls", example="logcluster schema ls\nlogcluster schema ls orders-value")
async def ls(
    settings: Settings,
    subject: Annotated[
        str | None, typer.Argument(metavar="[SUBJECT]", help="List the versions of this subject.")
    ] = None,
    deleted: DeletedOption = False,
) -> None:
    """List the subjects, or the versions of one."""
    from logcluster.runtime.fan_out import fan_out
    from logcluster.schemas.transfer import REQUESTS_MAX, version_numbers

    async def rows_of(name: str) -> list[dict[str, object]]:
        live = await version_numbers(registry, name, deleted=False)
        numbers = await version_numbers(registry, name, deleted=True) if deleted else live
        return [
            _place(await registry.version(name, number, deleted=deleted)) | {"deleted": number not in live}
            for number in (numbers if subject is not None else (live or numbers)[-1:])
        ]

    async with _registry(settings, is_bulk=True) as registry:
        names = await registry.subjects(deleted=deleted) if subject is None else [subject]
        rows = [row for group in await fan_out(rows_of, names, limit=REQUESTS_MAX) for row in group]
    if subject is not None and not rows:
        raise SchemaNotFound(f"subject {subject} does not exist")
    print_rows(settings, rows, ["subject", "version", "id", "type", *(["deleted"] if deleted else [])])


@command(
    schemas,
    "show",
    example="logcluster schema show orders-value --version 1 > order.avsc\nlogcluster schema show --id 7",
)
async def show(
    settings: Settings,
    subject: Annotated[str | None, typer.Argument(metavar="[SUBJECT]", help="Subject name.")] = None,
    version: Annotated[int | None, _version_option("Version to show. [default: the latest]")] = None,
    schema_id: Annotated[
        int | None, typer.Option("--id", metavar="ID", min=1, max=2**31 - 1, help="Show the schema with this id.")
    ] = None,
    deleted: DeletedOption = False,
) -> None:
    """Print a schema.

    Its id, type and references go to standard error, so that the output is a valid schema file.
    """
    import msgspec

    if (subject is None) == (schema_id is None) or (subject is None and version is not None):
        raise typer.BadParameter("give either SUBJECT, optionally with --version, or --id")
    schema: Schema
    async with _registry(settings) as registry:
        if subject is None:
            schema = await registry.schema(schema_id or 0)
            place: dict[str, object] = {"subject": None, "version": None, "id": schema_id, "type": schema.schema_type}
        else:
            schema = await registry.version(subject, version or "latest", deleted=deleted)
            place = _place(schema)
    if settings.is_json:
        references = [msgspec.structs.asdict(one) for one in schema.references]
        print_json(place | {"references": references, "schema": schema.text})
        return
    note(", ".join(f"{name} {value}" for name, value in place.items() if value is not None))
    for one in schema.references:
        note(f"reference {one.name}={one.subject}:{one.version}")
    try:
        echo_json(json.loads(schema.text), indent=2)  # the escapes of `echo` are not valid in JSON
    except ValueError, RecursionError:
        echo(*schema.text.expandtabs(4).splitlines())


@command(schemas, "check", example="logcluster schema check orders-value order.avsc")
async def check(
    settings: Settings,
    subject: SubjectArgument,
    file: FileArgument,
    schema_type: TypeOption = None,
    reference: ReferenceOption = None,
    version: Annotated[
        int | None, _version_option("Compare with this version only. [default: those that `register` would check]")
    ] = None,
) -> None:
    """Check a schema against a subject's versions.

    Exits with 0 if it is compatible, and with 1 and the reasons if it is not.
    """
    from logcluster.schemas.transfer import version_numbers

    schema = read_schema(file, schema_type, reference or ())
    async with _registry(settings) as registry:
        reasons = await registry.incompatibilities(subject, schema, version=version)
        is_new = not await version_numbers(registry, subject, deleted=False)
    if settings.is_json:
        print_json({"subject": subject, "compatible": not reasons, "new_subject": is_new, "reasons": reasons})
    elif reasons:
        echo(f"the schema is incompatible with {subject}:", *(f"  {reason}" for reason in reasons))
    else:
        echo(f"the schema is compatible with {subject}{', which does not exist yet' if is_new else ''}")
    if reasons:
        raise typer.Exit(ExitCode.FAILED)


@command(
    schemas,
    "rm",
    example="logcluster schema rm orders-value --version 1\nlogcluster schema rm orders-value --permanent --yes",
)
async def rm(
    settings: Settings,
    subject: SubjectArgument,
    version: Annotated[int | None, _version_option("Delete only this version. [default: all]")] = None,
    permanent: Annotated[bool, typer.Option("--permanent", help="Also remove the schemas for good.")] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
) -> None:
    """Delete a subject or one of its versions.

    By default the deletion is soft: records that carry the ids stay readable. After a permanent deletion they are
    unreadable, unless another subject has the same schema. --timeout applies to each request.
    """
    from logcluster.schemas.transfer import version_numbers

    what = f"subject {subject}" if version is None else f"version {version} of {subject}"
    async with _registry(settings, is_bulk=True) as registry:
        live = [one for one in await version_numbers(registry, subject, deleted=False) if version in {None, one}]
        stored = [one for one in await version_numbers(registry, subject, deleted=True) if version in {None, one}]
        if not stored:
            raise SchemaNotFound(f"{what} does not exist")
        if not (live or permanent):
            raise SchemaNotFound(f"{what} is already soft-deleted", hint="add --permanent to remove it for good")
        warning = f"Permanently delete {what}? Records that use it may become unreadable."
        require_yes(settings, warning if permanent else f"Delete {what}?", yes=yes)
        if live:
            await registry.delete(subject, version)
        if permanent:
            await registry.delete(subject, version, permanent=True)
    facts: dict[str, object] = {"subject": subject, "versions": stored if permanent else live, "permanent": permanent}
    done(settings, facts, f"{'permanently deleted' if permanent else 'soft-deleted'} {what}")


def _choice(text: str, choices: Sequence[str]) -> Any:
    """The value of `--set` as the registry spells it; None for `default`."""
    value = text.upper().replace("-", "_")
    if value not in {*choices, DEFAULT.upper()}:
        raise typer.BadParameter(f"--set must be one of {', '.join(choices)} or {DEFAULT}, not {text!r}")
    return value if value in choices else None


async def _print_setting(
    settings: Settings, name: str, subject: str | None, read: Callable[[str | None], Awaitable[str | None]]
) -> None:
    own = await read(subject)
    is_inherited = own is None and subject is not None
    value = await read(None) if is_inherited else own
    facts: dict[str, object] = {"subject": subject, name: value, "inherited": is_inherited}
    done(settings, facts, f"{value}{' (from the registry)' if is_inherited else ''}")


@command(
    schemas,
    "compatibility",
    example="logcluster schema compatibility\nlogcluster schema compatibility orders-value --set FULL",
)
async def compatibility(
    settings: Settings,
    subject: ScopeArgument = None,
    level: Annotated[
        str | None,
        typer.Option(
            "--set",
            metavar="LEVEL",
            help="BACKWARD, FORWARD or FULL, each also with _TRANSITIVE; NONE; or default to remove the setting.",
        ),
    ] = None,
) -> None:
    """Show or set a compatibility level."""
    from logcluster.schemas.formats import COMPATIBILITY_LEVELS

    chosen = None if level is None else _choice(level, COMPATIBILITY_LEVELS)
    async with _registry(settings) as registry:
        if level is not None:
            await registry.set_compatibility(chosen, subject)
        await _print_setting(settings, "compatibility", subject, registry.compatibility)


@command(schemas, "mode", example="logcluster schema mode\nlogcluster schema mode orders-value --set READONLY")
async def mode(
    settings: Settings,
    subject: ScopeArgument = None,
    new_mode: Annotated[
        str | None,
        typer.Option("--set", metavar="MODE", help="READWRITE, READONLY, IMPORT, or default to remove the setting."),
    ] = None,
    force: Annotated[bool, typer.Option("--force", help="Allow IMPORT although schemas exist.")] = False,
) -> None:
    """Show or set the mode of a subject or of the registry."""
    from logcluster.schemas.descriptions import MODES

    chosen = None if new_mode is None else _choice(new_mode, MODES)
    async with _registry(settings) as registry:
        if new_mode is not None:
            await registry.set_mode(chosen, subject, force=force)
        await _print_setting(settings, "mode", subject, registry.mode)


@command(schemas, "export", example="logcluster schema export --registry-url http://old-registry:8081 > schemas.json")
async def export(settings: Settings) -> None:
    """Print all subjects and their ids as JSON.

    Soft-deleted versions are included, and subjects that the user may not see are not. --timeout applies to each
    request.
    """
    import msgspec

    from logcluster.schemas.transfer import export_all, outside_references, places_text

    async with _registry(settings, is_bulk=True) as registry:
        exported = await export_all(registry)
    print_json(msgspec.to_builtins(exported))
    subject_count = len({version.subject for version in exported.versions})
    note(f"exported {count_text(len(exported.versions), 'version')} of {count_text(subject_count, 'subject')}")
    if settings.user is not None or settings.token_file is not None:
        note("note: the export may be partial: the registry omits subjects whose topics this user may not describe")
    if absent := outside_references(exported.versions):
        note(f"warning: the export lacks {places_text(absent)}, which its schemas refer to")


@command(schemas, "import", example="logcluster schema import schemas.json")
async def import_(
    settings: Settings,
    file: Annotated[str, typer.Argument(metavar="FILE", help="Output of `schema export`, or - for standard input.")],
) -> None:
    """Add exported subjects, keeping their ids.

    Nothing is imported if an id or version is taken by another schema. Versions that the registry has already are
    skipped, so the command can be repeated. If it fails, the exported ids stay reserved: the subjects, and if
    necessary the whole registry, remain in IMPORT mode. --timeout applies to each request.
    """
    from logcluster.schemas.transfer import import_all

    exported = read_export(file)
    async with _registry(settings, is_bulk=True) as registry:
        result = await import_all(registry, exported)
    reopen = "run `logcluster schema mode --set READWRITE`"
    if result.refusals:
        for refusal in result.refusals:
            note(f"cannot import {refusal}")
        raise RegistryRefused(
            f"the import is incomplete: {count_text(len(result.refusals), 'version')} refused, "
            f"{result.imported_count:,} imported; {'the registry stays' if result.is_closed else 'the subjects stay'} "
            "in IMPORT mode, so that no other schema takes an exported id or version",
            hint="correct the refused schemas in the file, or the user's ACLs, and import again"
            + (f"; then {reopen}" if result.is_closed else ""),
            refused=result.refusals,
        )
    if result.is_closed:
        note(f"note: the registry is in IMPORT mode; to accept new schemas, {reopen}")
    facts: dict[str, object] = {
        "subjects": result.subject_count,
        "imported": result.imported_count,
        "already_present": result.present_count,
    }
    text = f"imported {count_text(result.imported_count, 'version')} of {count_text(result.subject_count, 'subject')}"
    done(settings, facts, text + (f"; {result.present_count:,} already present" if result.present_count else ""))
