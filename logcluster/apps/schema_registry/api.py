"""The operations of the REST API: each checks the caller's rights, and then reads or changes the store."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

from logcluster.apps.schema_registry import administration, inputs, queries, registration
from logcluster.apps.schema_registry.access import CHECKS_AT_A_TIME, Caller
from logcluster.apps.schema_registry.errors import Code, RegistryError
from logcluster.apps.schema_registry.inputs import Query, Submission
from logcluster.apps.schema_registry.parsing import Parser
from logcluster.apps.schema_registry.records import Version
from logcluster.apps.schema_registry.state import LATEST
from logcluster.model.rights import AclOperation
from logcluster.schemas.formats import SCHEMA_TYPES

if TYPE_CHECKING:
    from logcluster.apps.schema_registry.state import Outcome, State
    from logcluster.apps.schema_registry.store import Store
    from logcluster.runtime.disk import DiskExecutor

PARSING_THREADS: Final = 2
Result = TypeVar("Result")


@dataclass(frozen=True, slots=True)
class Call:
    """What a request has besides its method and path."""

    caller: Caller = field(default_factory=Caller)
    query: Query = field(default_factory=lambda: Query({}))
    body: bytes = b""
    is_extended: bool = False
    """Whether the client accepts fields that it does not know."""


class Api:
    """The handlers that `routes` names. Each returns the JSON value of the response, or raises `RegistryError`."""

    def __init__(self, store: Store, executor: DiskExecutor) -> None:
        self._store = store
        self._executor = executor
        self._parser = Parser()
        self._parsing = asyncio.Semaphore(PARSING_THREADS)

    async def _off_loop(self, work: Callable[[], Result]) -> Result:
        async with self._parsing:  # work waits here, where a request that times out takes it along
            return await self._executor.run(work)

    async def _read(self, call: Call, subject: str | None) -> State:
        if subject is not None:
            await call.caller.require(AclOperation.DESCRIBE, subject)
        return await self._store.read()

    async def _read_for_record(
        self, is_enough: Callable[[State], bool], answer: Callable[[State], Awaitable[Any]]
    ) -> Any:
        """Answer a deserializer. It rejects its record on a refusal, so a stale state must not be the cause of one."""
        try:
            return await answer(await self._store.read(is_enough=is_enough))
        except RegistryError as error:
            if error.code.status not in (403, 404):
                raise
        return await answer(await self._store.read_confirmed())

    async def _change(
        self, call: Call, operation: AclOperation, subject: str | None, decide: Callable[[State], Outcome]
    ) -> Any:
        await call.caller.require(operation, subject)

        async def decide_now(state: State) -> Outcome:
            return decide(state)

        return (await self._store.write(decide_now))[1]

    async def _submission(self, call: Call) -> Submission:
        given = await self._off_loop(partial(inputs.submission, call.body, normalize=call.query.flag("normalize")))
        for reference in given.definition.references:
            if not await call.caller.may(AclOperation.DESCRIBE, reference.subject):
                await self._require_version(call, await self._store.read(), reference.subject, reference.version)
        return given

    async def _may_read_any(self, call: Call, subjects: list[str]) -> bool:
        for start in range(0, len(subjects), CHECKS_AT_A_TIME):
            if await call.caller.readable(subjects[start : start + CHECKS_AT_A_TIME]):
                return True
        return False

    async def _require_version(self, call: Call, state: State, subject: str, number: int) -> None:
        """A version can be read through its subject, or through any schema that needs it."""
        if await call.caller.may(AclOperation.DESCRIBE, subject):
            return
        if not await self._may_read_any(call, queries.dependent_subjects(state, subject, [number])):
            await call.caller.require(AclOperation.DESCRIBE, subject)

    async def _find_readable(self, call: Call, subject: str) -> tuple[State, Version] | None:
        """The live version that has the submitted schema, if there is one and the caller may read it."""
        state = await self._store.read()
        subjects = [subject, *queries.dependent_subjects(state, subject, state.subjects.get(subject, ()))]
        if not await self._may_read_any(call, subjects):
            return None
        try:
            given = await self._submission(call)
            find = partial(registration.look_up, state, self._parser, subject, given, with_deleted=False)
            found = await self._off_loop(find)
            await self._require_version(call, state, subject, found.number)
        except RegistryError as error:
            if error.code.status >= 500:
                raise
            return None
        return (state, found) if given.id in (None, found.schema_id) and given.version in (None, found.number) else None

    async def _formatted(self, call: Call, state: State, schema_id: int, fields: dict[str, Any]) -> dict[str, Any]:
        definition, wanted = state.definition(schema_id), call.query.text("format").lower()
        if wanted == "serialized" and definition.schema_type == "PROTOBUF":
            return {**fields, "schema": await self._off_loop(partial(self._parser.serialized, state, definition))}
        if (wanted == "resolved" and definition.references) or wanted == "ignore_extensions":
            raise RegistryError(Code.NOT_PERMITTED, f"This registry does not support format={wanted}.")
        return fields

    async def _shown(self, call: Call, state: State, version: Version) -> dict[str, Any]:
        fields = queries.version_fields(state, version, is_extended=call.is_extended)
        return await self._formatted(call, state, version.schema_id, fields)

    async def _visible(self, call: Call, versions: list[Version]) -> list[Version]:
        readable = await call.caller.readable(version.subject for version in versions)
        return [version for version in versions if version.subject in readable]

    async def _require_id(self, call: Call, state: State, schema_id: int) -> None:
        """An id can be read through any subject that has it. The error does not name those subjects."""
        state.definition(schema_id)
        subjects = [use.subject for use in queries.uses_of(state, schema_id, with_deleted=True)]
        # Deserializers name the subject that they expect, and its check is the most likely to be cached.
        if (named := call.query.text("subject")) in subjects and await call.caller.may(AclOperation.DESCRIBE, named):
            return
        if await self._may_read_any(call, subjects):
            return
        raise RegistryError(
            Code.FORBIDDEN,
            f"User {call.caller.name} needs the permission describe on a topic whose subject has schema {schema_id}.",
        )

    async def _schema(self, call: Call, state: State, schema_id: int) -> dict[str, Any]:
        await self._require_id(call, state, schema_id)
        fields = queries.schema_fields(state, schema_id, is_extended=call.is_extended)
        if call.query.flag("fetchMaxId"):
            fields["maxId"] = state.id_max
        return await self._formatted(call, state, schema_id, fields)

    async def root(self, call: Call) -> Any:
        return {}

    async def types(self, call: Call) -> Any:
        return list(SCHEMA_TYPES)

    async def contexts(self, call: Call) -> Any:
        return call.query.page(["."])

    async def schema_by_id(self, call: Call, schema_id: int) -> Any:
        return await self._read_for_record(
            lambda known: known.has_schema(schema_id), lambda state: self._schema(call, state, schema_id)
        )

    async def text_by_id(self, call: Call, schema_id: int) -> Any:
        return (await self.schema_by_id(call, schema_id))["schema"].encode()

    async def schema_by_guid(self, call: Call, guid: str) -> Any:
        async def answer(state: State) -> Any:
            if (schema_id := state.id_of(guid)) is None:
                raise RegistryError(Code.SCHEMA_NOT_FOUND, f"Schema {guid[:40]!r} not found.")
            return await self._schema(call, state, schema_id)

        return await self._read_for_record(lambda known: guid in known.by_digest, answer)

    async def _uses(self, call: Call, schema_id: int) -> list[Version]:
        state = await self._store.read()
        await self._require_id(call, state, schema_id)
        return await self._visible(call, queries.uses_of(state, schema_id, with_deleted=call.query.flag("deleted")))

    async def subjects_by_id(self, call: Call, schema_id: int) -> Any:
        return call.query.page(sorted({use.subject for use in await self._uses(call, schema_id)}))

    async def versions_by_id(self, call: Call, schema_id: int) -> Any:
        uses = call.query.page(await self._uses(call, schema_id))
        return [{"subject": use.subject, "version": use.number} for use in uses]

    async def schemas(self, call: Call) -> Any:
        state, with_deleted = await self._store.read(), call.query.flag("deleted")
        first = -1 if call.query.flag("latestOnly") else 0
        versions = [
            version
            for name in queries.subject_names(state, call.query.prefix(), with_deleted=with_deleted)
            for version in state.versions(name, with_deleted=with_deleted)[first:]
        ]
        return [await self._shown(call, state, one) for one in call.query.page(await self._visible(call, versions))]

    async def subjects(self, call: Call) -> Any:
        names = queries.subject_names(
            await self._store.read(),
            call.query.prefix(),
            with_deleted=call.query.flag("deleted"),
            only_deleted=call.query.flag("deletedOnly", "deleted_only"),
        )
        return call.query.page(sorted(await call.caller.readable(names)))

    async def versions(self, call: Call, subject: str) -> Any:
        state, only_deleted = await self._read(call, subject), call.query.flag("deletedOnly", "deleted_only")
        found = state.existing_versions(subject, with_deleted=only_deleted or call.query.flag("deleted"))
        return call.query.page([one.number for one in found if not only_deleted or one.state != "live"])

    async def version(self, call: Call, subject: str, number: int) -> Any:
        with_deleted = call.query.flag("deleted")

        def is_known(state: State) -> bool:
            # Deserializers resolve references by version, so an id is of use in an outage only together with these.
            found = state.subjects.get(subject, {}).get(number)
            if found is None or not state.has_schema(found.schema_id):
                return False
            return (with_deleted or found.state == "live") and (subject, number) in state.referrers

        async def answer(state: State) -> Any:
            await self._require_version(call, state, subject, number)
            return await self._shown(call, state, state.version(subject, number, with_deleted=with_deleted))

        if number == LATEST:  # references name a number
            return await answer(await self._store.read())
        return await self._read_for_record(is_known, answer)

    async def text_by_version(self, call: Call, subject: str, number: int) -> Any:
        return (await self.version(call, subject, number))["schema"].encode()

    async def referenced_by(self, call: Call, subject: str, number: int) -> Any:
        state = await self._read(call, subject)
        referring = queries.referring_versions(state, state.version(subject, number, with_deleted=True))
        return call.query.page(sorted({version.schema_id for version in await self._visible(call, referring)}))

    async def version_by_metadata(self, call: Call, subject: str) -> Any:
        keys, values = call.query.texts("key"), call.query.texts("value")
        if len(keys) != len(values):
            raise RegistryError(Code.BAD_REQUEST, "Each parameter 'key' needs one parameter 'value'.")
        state = await self._read(call, subject)
        versions = state.existing_versions(subject, with_deleted=call.query.flag("deleted"))
        found = queries.latest_with_properties(state, versions, dict(zip(keys, values, strict=True)))
        return await self._shown(call, state, found)

    async def register(self, call: Call, subject: str) -> Any:
        # Protobuf serializers register every import, also those that belong to others and are there already.
        found = None if await call.caller.may(AclOperation.WRITE, subject) else await self._find_readable(call, subject)
        if found is None:
            await call.caller.require(AclOperation.WRITE, subject)
            given = await self._submission(call)
            found = await self._store.write(
                lambda current: self._off_loop(partial(registration.register, current, self._parser, subject, given))
            )
        state, version = found
        if not call.is_extended:
            return {"id": version.schema_id}
        # Without the text: confluent-kafka would cache it in place of the serialized form that its deserializer needs.
        return {"id": version.schema_id, "version": version.number, "guid": state.schemas[version.schema_id].guid}

    async def look_up(self, call: Call, subject: str) -> Any:
        if not await call.caller.may(AclOperation.DESCRIBE, subject) and (
            found := await self._find_readable(call, subject)
        ):
            return await self._shown(call, *found)
        state, given = await self._read(call, subject), await self._submission(call)
        find = partial(registration.look_up, with_deleted=call.query.flag("deleted"))
        return await self._shown(call, state, await self._off_loop(partial(find, state, self._parser, subject, given)))

    async def check(self, call: Call, subject: str, number: int | None = None) -> Any:
        state, is_verbose = await self._read(call, subject), call.query.flag("verbose")
        given = await self._submission(call)
        try:
            reasons = await self._off_loop(partial(registration.check, state, self._parser, subject, given, number))
        except RegistryError as error:
            if not is_verbose or error.code is not Code.INVALID_SCHEMA:
                raise
            reasons = [error.message]  # as in Confluent's registry
        return {"is_compatible": not reasons, **({"messages": reasons} if is_verbose else {})}

    async def delete_subject(self, call: Call, subject: str) -> Any:
        decide = partial(administration.delete_subject, subject=subject, is_permanent=call.query.flag("permanent"))
        return await self._change(call, AclOperation.DELETE, subject, decide)

    async def delete_version(self, call: Call, subject: str, number: int) -> Any:
        is_permanent = call.query.flag("permanent")
        decide = partial(administration.delete_version, subject=subject, number=number, is_permanent=is_permanent)
        return await self._change(call, AclOperation.DELETE, subject, decide)

    async def config(self, call: Call, subject: str | None = None) -> Any:
        return queries.config_of(await self._read(call, subject), subject, or_global=call.query.flag("defaultToGlobal"))

    async def set_config(self, call: Call, subject: str | None = None) -> Any:
        decide = partial(administration.set_config, change=inputs.config(call.body, subject))
        return await self._change(call, AclOperation.ALTER_CONFIGS, subject, decide)

    async def delete_config(self, call: Call, subject: str | None = None) -> Any:
        decide = partial(administration.delete_config, subject=subject)
        return await self._change(call, AclOperation.ALTER_CONFIGS, subject, decide)

    async def mode(self, call: Call, subject: str | None = None) -> Any:
        return queries.mode_of(await self._read(call, subject), subject, or_global=call.query.flag("defaultToGlobal"))

    async def set_mode(self, call: Call, subject: str | None = None) -> Any:
        mode = inputs.mode(call.body)
        decide = partial(administration.set_mode, subject=subject, mode=mode, is_forced=call.query.flag("force"))
        # An import chooses ids, which all subjects share.
        return await self._change(call, AclOperation.ALTER_CONFIGS, None if mode == "IMPORT" else subject, decide)

    async def delete_mode(self, call: Call, subject: str | None = None) -> Any:
        decide = partial(administration.delete_mode, subject=subject)
        return await self._change(call, AclOperation.ALTER_CONFIGS, subject, decide)
