"""A client for the REST API of Confluent's Schema Registry, which `logcluster registry` also serves."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Literal, Self, TypeVar
from weakref import WeakKeyDictionary

import msgspec

from logcluster.model.errors import InvalidConfig, InvalidRequest
from logcluster.model.limits import MIB
from logcluster.model.tls import Tls
from logcluster.rpc.credentials import Credentials, credentials_of, http_authorization
from logcluster.runtime.clock import Clock, SystemClock
from logcluster.schemas.cache import BoundedCache
from logcluster.schemas.descriptions import Mode, Schema, SchemaVersion, Version
from logcluster.schemas.errors import SchemaNotFound
from logcluster.schemas.extra import require_schemas_extra
from logcluster.schemas.formats import CompatibilityLevel

if TYPE_CHECKING:
    from logcluster.client.client import Client

CACHE_SIZE_BYTES: Final = 16 * MIB
UNKNOWN_IDS_MAX: Final = 4_096
UNKNOWN_ID_MS: Final = 2_000
"""How long an id counts as unknown before the registry is asked again."""
_ENTRY_SIZE_BYTES: Final = 4_096
_NO_SUBJECT_OR_VERSION: Final = frozenset({40401, 40402})

Result = TypeVar("Result")
_OF_CLIENTS: Final[WeakKeyDictionary[Client, SchemaRegistry]] = WeakKeyDictionary()


class _Registered(msgspec.Struct):
    """The response to a registration."""

    id: int


class _Place(msgspec.Struct):
    """A version of a subject."""

    subject: str
    version: int


class _Verdict(msgspec.Struct):
    """The response to a compatibility check."""

    is_compatible: bool
    messages: list[str] | None = None


class _Config(msgspec.Struct, rename="camel"):
    """The response with a compatibility level."""

    compatibility_level: str | None = None


class _Mode(msgspec.Struct):
    """The response with a mode."""

    mode: str | None = None


class SchemaRegistry:
    """An asynchronous client for a schema registry.

    It needs no closing, because each request has its own connection. Within `async with`, connections are reused. Every
    method can raise `RegistryUnavailable`, `RegistryAccessDenied` and `RegistryRefused`.

    Args:
        url: The registry's URL, or several as a list or separated by commas. They are tried in turn.
        user: The user name for HTTP Basic authentication.
        password: The user's password.
        password_file: A file whose first line is the password. It is read for each request.
        token: A bearer token, instead of a user name and password.
        token_file: A file that contains the token. It is read for each request.
        tls: Certificate files for `https://` URLs; the default trusts the system's authorities. If this is given,
            credentials are never sent to an `http://` URL.
        timeout_ms: The time limit of each call in milliseconds, including retries.
        identity: The credentials of a cluster client, instead of the arguments above. Used by `for_client`.
        clock: Replaces the system's clock in tests.

    Raises:
        InvalidConfig: A URL or a TLS file is invalid, the credentials conflict, or the `schemas` extra is missing.
    """

    def __init__(
        self,
        url: str | Iterable[str],
        *,
        user: str | None = None,
        password: str | None = None,
        password_file: str | Path | None = None,
        token: str | None = None,
        token_file: str | Path | None = None,
        tls: Tls | None = None,
        timeout_ms: int = 10_000,
        identity: Credentials | None = None,
        clock: Clock | None = None,
    ) -> None:
        require_schemas_extra()
        from logcluster.schemas.transport import Transport, parse_urls

        if timeout_ms <= 0:
            raise InvalidConfig(f"timeout_ms must be positive, not {timeout_ms}")
        credentials = identity or credentials_of(
            user=user, password=password, password_file=password_file, token=token, token_file=token_file
        )
        self._urls = parse_urls(url)
        self._clock = clock or SystemClock()
        self._transport = Transport(
            self._urls,
            tls=tls or Tls(),
            authorization=lambda: http_authorization(credentials),
            is_plain_login_allowed=tls is None,
            timeout_ms=timeout_ms,
            clock=self._clock,
        )
        self._schemas = BoundedCache[tuple[int, bool], Schema](CACHE_SIZE_BYTES)
        self._unknown_until_ms = BoundedCache[int, int](UNKNOWN_IDS_MAX)

    @staticmethod
    def for_client(client: Client) -> SchemaRegistry:
        """Return the registry at a client's `registry_url`, with the client's credentials and TLS files.

        Args:
            client: An asynchronous client. All calls for one client return the same object.

        Raises:
            InvalidConfig: The client has no `registry_url`.
        """
        if client.registry_url is None:
            raise InvalidConfig(
                "the client has no schema registry",
                hint="pass `registry_url` to `connect`, or `registry=SchemaRegistry(URL)` to the codec; `connect()` "
                "without an address also reads LOGCLUSTER_REGISTRY_URL",
            )
        if client not in _OF_CLIENTS:
            _OF_CLIENTS[client] = SchemaRegistry(client.registry_url, tls=client._tls, identity=client._identity)
        return _OF_CLIENTS[client]

    def __repr__(self) -> str:
        return f"SchemaRegistry({','.join(self._urls)!r})"

    async def __aenter__(self) -> Self:
        self._transport.keep_connections()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._transport.close()

    async def _call(
        self,
        method: Literal["GET", "POST", "PUT", "DELETE"],
        path: tuple[object, ...],
        result_type: type[Result],
        body: object = None,
        /,
        **query: object,
    ) -> Result:
        from logcluster.schemas.transport import target_of

        for segment in path:
            # Without its subject, a path would address the whole registry.
            if isinstance(segment, str) and not (segment and segment.isprintable()):
                raise InvalidRequest(f"{segment!r} is not a subject name", hint="use a name such as orders-value")
        is_change = method in {"PUT", "DELETE"} or (method == "POST" and result_type is _Registered)
        target = target_of([segment for segment in path if segment is not None], query)
        return await self._transport.request(method, target, result_type, body, is_change=is_change)

    async def schema(self, schema_id: int, *, serialized: bool = False) -> Schema:
        """Return the schema with an id. Schemas are cached, and an unknown id is remembered for 2 seconds.

        Args:
            schema_id: The id.
            serialized: Return a Protobuf schema as a `FileDescriptorProto` in base64, instead of `.proto` text.

        Raises:
            SchemaNotFound: No schema has this id.
        """
        if (schema := self._schemas.get((schema_id, serialized))) is not None:
            return schema
        if serialized and (schema := await self.schema(schema_id)).schema_type != "PROTOBUF":
            return schema
        until_ms = self._unknown_until_ms.get(schema_id)
        if until_ms is None or self._clock.monotonic_ms() >= until_ms:
            try:
                schema = await self._call("GET", ("schemas", "ids", schema_id), Schema, format=_format(serialized))
            except SchemaNotFound:
                self._unknown_until_ms.put(schema_id, self._clock.monotonic_ms() + UNKNOWN_ID_MS)
            else:
                size_bytes = _ENTRY_SIZE_BYTES + len(msgspec.json.encode(schema))
                self._schemas.put((schema_id, serialized), schema, size_bytes)
                return schema
        raise SchemaNotFound(
            f"the registry at {self._urls[0]} has no schema with id {schema_id}",
            hint="check that writers and readers use the same registry",
            error_code=40403,
        )

    async def subjects(self, *, deleted: bool = False) -> list[str]:
        """Return the names of the subjects that the user may see, sorted.

        Args:
            deleted: Include soft-deleted subjects.
        """
        return sorted(await self._call("GET", ("subjects",), list[str], deleted=deleted))

    async def versions(self, subject: str, *, deleted: bool = False) -> list[int]:
        """Return the version numbers of a subject, oldest first.

        Args:
            subject: The subject's name.
            deleted: Include soft-deleted versions.

        Raises:
            SchemaNotFound: The subject does not exist.
        """
        return sorted(await self._call("GET", ("subjects", subject, "versions"), list[int], deleted=deleted))

    async def versions_with(self, schema_id: int) -> list[tuple[str, int]]:
        """Return the subject and the number of each version that has a schema and that the user may see, sorted.

        Args:
            schema_id: The schema's id.

        Raises:
            SchemaNotFound: No schema has this id.
        """
        places = await self._call("GET", ("schemas", "ids", schema_id, "versions"), list[_Place])
        return sorted((place.subject, place.version) for place in places)

    async def version(
        self, subject: str, version: Version = "latest", *, deleted: bool = False, serialized: bool = False
    ) -> SchemaVersion:
        """Return one version of a subject.

        Args:
            subject: The subject's name.
            version: The version number, or `"latest"`.
            deleted: Also find a soft-deleted version.
            serialized: Return a Protobuf schema as a `FileDescriptorProto` in base64.

        Raises:
            SchemaNotFound: The subject or version does not exist.
        """
        path = ("subjects", subject, "versions", version)
        return await self._call("GET", path, SchemaVersion, deleted=deleted, format=_format(serialized))

    async def register(
        self,
        subject: str,
        schema: Schema,
        *,
        normalize: bool = False,
        schema_id: int | None = None,
        version: int | None = None,
        guid: str | None = None,
    ) -> int:
        """Add a schema to a subject, unless the subject has it already, and return the schema's id.

        Args:
            subject: The subject's name. It is created if necessary.
            schema: The schema.
            normalize: Let the registry normalize the text first.
            schema_id: The id that the schema must get. Requires the mode `IMPORT`.
            version: The version that the schema must get. Requires the mode `IMPORT`.
            guid: The GUID that the schema must get. Requires the mode `IMPORT`.

        Raises:
            IncompatibleSchema: The schema violates the subject's compatibility level.
        """
        place = {"id": schema_id, "version": version, "guid": guid}
        place = {name: value for name, value in place.items() if value is not None}
        path = ("subjects", subject, "versions")
        return (await self._call("POST", path, _Registered, _body(schema) | place, normalize=normalize)).id

    async def find(self, subject: str, schema: Schema, *, normalize: bool = False) -> SchemaVersion:
        """Return the version of a subject that has a schema.

        Args:
            subject: The subject's name.
            schema: The schema.
            normalize: Compare the normalized texts.

        Raises:
            SchemaNotFound: The subject does not exist, or does not have this schema.
        """
        return await self._call("POST", ("subjects", subject), SchemaVersion, _body(schema), normalize=normalize)

    async def incompatibilities(self, subject: str, schema: Schema, *, version: Version | None = None) -> list[str]:
        """Return the reasons why a schema is incompatible with a subject, or an empty list if it is compatible.

        Args:
            subject: The subject's name. Any schema is compatible with a subject that does not exist yet.
            schema: The schema.
            version: Compare with this version only. The default applies the same check as `register`.

        Raises:
            SchemaNotFound: `version` is given and does not exist.
        """
        path = ("compatibility", "subjects", subject, "versions", version)
        try:
            # A verbose check reports an invalid schema as an incompatible one, instead of refusing it.
            verdict = await self._call("POST", path, _Verdict, _body(schema))
            if not verdict.is_compatible:
                verdict = await self._call("POST", path, _Verdict, _body(schema), verbose=True)
        except SchemaNotFound as error:
            if version is None and error.facts["error_code"] in _NO_SUBJECT_OR_VERSION:
                return []
            raise
        return [] if verdict.is_compatible else verdict.messages or ["the registry gave no reason"]

    async def delete(self, subject: str, version: Version | None = None, *, permanent: bool = False) -> list[int]:
        """Delete a subject or one version, and return the deleted version numbers.

        Args:
            subject: The subject's name.
            version: The version to delete. The default deletes all.
            permanent: Remove what has been soft-deleted. Records with these schemas may become unreadable.

        Raises:
            SchemaNotFound: It does not exist, is soft-deleted already, or must be soft-deleted first.
        """
        if version is None:
            return await self._call("DELETE", ("subjects", subject), list[int], permanent=permanent)
        return [await self._call("DELETE", ("subjects", subject, "versions", version), int, permanent=permanent)]

    async def compatibility(self, subject: str | None = None) -> str | None:
        """Return the compatibility level of the registry or a subject; None if the subject has none of its own.

        Args:
            subject: The subject's name, or None for the registry.
        """
        try:
            return (await self._call("GET", ("config", subject), _Config)).compatibility_level
        except SchemaNotFound:
            return None

    async def set_compatibility(self, level: CompatibilityLevel | None, subject: str | None = None) -> None:
        """Set the compatibility level of the registry or a subject.

        Args:
            level: The level. None removes the setting, so that the default applies.
            subject: The subject's name, or None for the registry.
        """
        if level is None:
            await self._remove(("config", subject))
        else:
            await self._call("PUT", ("config", subject), object, {"compatibility": level})

    async def mode(self, subject: str | None = None) -> str | None:
        """Return the mode of the registry or a subject; None if the subject has none of its own.

        Args:
            subject: The subject's name, or None for the registry.
        """
        try:
            return (await self._call("GET", ("mode", subject), _Mode)).mode
        except SchemaNotFound:
            return None

    async def set_mode(self, mode: Mode | None, subject: str | None = None, *, force: bool = False) -> None:
        """Set the mode of the registry or a subject.

        Args:
            mode: The mode. None removes a subject's setting, and sets the registry to `READWRITE`.
            subject: The subject's name, or None for the registry.
            force: Allow `IMPORT` although schemas exist.
        """
        if mode is None and subject is not None:
            await self._remove(("mode", subject))
        else:
            await self._call("PUT", ("mode", subject), object, {"mode": mode or "READWRITE"}, force=force)

    async def _remove(self, path: tuple[object, ...]) -> None:
        with suppress(SchemaNotFound):
            await self._call("DELETE", path, object)


def _format(serialized: bool) -> str | None:
    return "serialized" if serialized else None


def _body(schema: Schema) -> dict[str, Any]:
    body: dict[str, Any] = msgspec.to_builtins(schema.schema if isinstance(schema, SchemaVersion) else schema)
    return body
