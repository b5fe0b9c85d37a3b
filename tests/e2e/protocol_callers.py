"""Single requests to a real broker over the lane, gRPC and Kafka's protocol, without a client's retries."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from struct import Struct
from typing import Any, NamedTuple
from uuid import UUID

from google.protobuf import symbol_database
from google.protobuf.json_format import MessageToDict
from grpc.aio import AioRpcError

import logcluster
from logcluster.node.services.operations import OPERATIONS
from logcluster.protocols.kafka.codec.messages import MessageApi
from logcluster.testing import SyncCluster
from logcluster.wire.status import error_from_rpc

PROTOCOLS = ("lane", "grpc", "kafka")
PASSWORD = "a password for tests"
TIMEOUT_S = 60
_SIZE = Struct(">i")
_HEADER = Struct(">hhih")
_STUBS = {"Group": "groups", "Queue": "queues", "Schedule": "schedules", "Transaction": "transactions"}


class Call(NamedTuple):
    """A request; `version` is Kafka's."""

    name: str
    fields: dict[str, Any]
    version: int = 0


class Reply(NamedTuple):
    """A response as nested dicts, and every error code in it."""

    codes: set[int]
    content: dict[str, Any]

    def values(self, *keys: str) -> list[Any]:
        """The values of these fields, at any depth."""
        return list(_values(self.content, keys))


def _values(value: Any, keys: tuple[str, ...]) -> Iterator[Any]:
    if isinstance(value, dict):
        for key, part in value.items():
            yield from (part,) if key in keys else _values(part, keys)
    elif isinstance(value, list):
        for part in value:
            yield from _values(part, keys)


class NativeCaller:
    def __init__(self, client: logcluster.Client) -> None:
        self._stubs = client._open().connections.stubs(0)
        self._streams: list[Any] = []

    async def ask(self, call: Call) -> Reply:
        """A stream stays open after its first message."""
        service = next(path for path in OPERATIONS if path.endswith(f"/{call.name}")).split("/")[1]
        method = symbol_database.Default().pool.FindServiceByName(service).methods_by_name[call.name]
        subject = service.rpartition(".")[2].removesuffix("Service")
        stub = getattr(self._stubs, _STUBS.get(subject, subject.lower()))
        started = getattr(stub, call.name)(method.input_type._concrete_class(**call.fields), timeout=TIMEOUT_S)
        try:
            if method.server_streaming:
                self._streams.append(started)
            response = await (started.read() if method.server_streaming else started)
        except AioRpcError as failure:
            error = error_from_rpc(failure)
            return Reply({error.code}, {"message": error.message})
        content = MessageToDict(response, preserving_proto_field_name=True)
        return Reply(set(_values(content, ("code",))), content)

    def close(self) -> None:
        for stream in self._streams:
            stream.cancel()


class KafkaCaller:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer

    async def ask(self, call: Call) -> Reply:
        api = MessageApi(call.name, (call.version, call.version))
        tags = b"\x00" if call.version >= api.api.flexible_from else b""
        body = _built(api.request, call.fields).encode(version=call.version)
        frame = _HEADER.pack(api.api.key, call.version, 1, 0) + tags + body
        self._writer.write(_SIZE.pack(len(frame)) + frame)
        async with asyncio.timeout(TIMEOUT_S):
            (size,) = _SIZE.unpack(await self._reader.readexactly(_SIZE.size))
            response = await self._reader.readexactly(size)
        content = _plain(api.response.decode(response[_SIZE.size + len(tags) :], version=call.version))
        codes = _values(content, ("error_code", "partition_error_code", "acknowledge_error_code"))
        return Reply(set(codes) - {0}, content)


def _built(kind: Any, fields: dict[str, Any]) -> Any:
    def built(name: str, value: Any) -> Any:
        if isinstance(value, list) and value and isinstance(value[0], dict):
            return [_built(kind.fields[name].data_class, item) for item in value]
        return value

    return kind(**{name: built(name, value) for name, value in fields.items()})


def _plain(value: Any) -> Any:
    if isinstance(value, list):
        return [_plain(item) for item in value]
    if hasattr(value, "fields") and not isinstance(value, UUID):
        return {name: _plain(getattr(value, name)) for name in value.fields}
    return value


@asynccontextmanager
async def connected(cluster: SyncCluster, protocol: str, user: str, **options: Any) -> AsyncIterator[Any]:
    """A new connection of this user; `options` are for native clients."""
    if protocol == "kafka":
        host, _, port = cluster.kafka_bootstrap.rpartition(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        try:
            kafka = KafkaCaller(reader, writer)
            assert not (await kafka.ask(Call("SaslHandshake", {"mechanism": "PLAIN"}, 1))).codes
            proof = {"auth_bytes": f"\0{user}\0{PASSWORD}".encode()}
            assert not (await kafka.ask(Call("SaslAuthenticate", proof, 1))).codes
            yield kafka
        finally:
            writer.transport.abort()
        return
    transport: Any = protocol
    async with logcluster.connect(
        cluster.bootstrap, transport=transport, user=user, password=PASSWORD, **options
    ) as client:
        native = NativeCaller(client)
        try:
            yield native
        finally:
            native.close()
