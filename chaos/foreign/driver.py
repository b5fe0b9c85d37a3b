"""Calls a library through its driver process. The protocol is in tests/e2e/grpc_clients/drivers/README.md."""

from __future__ import annotations

import asyncio
import json
from base64 import b64decode, b64encode
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from itertools import count
from typing import Any, Final

from logcluster.client.records import ConsumerRecord

LINE_BYTES_MAX: Final = 32 << 20


class LibraryError(Exception):
    """The library has reported an error, which `fields` describes."""

    def __init__(self, fields: dict[str, Any]) -> None:
        super().__init__(fields)
        self.fields = fields


class Driver:
    """Matches a driver's responses with their requests."""

    def __init__(self, requests: asyncio.StreamWriter) -> None:
        self._requests = requests
        self._ids = count(1)
        self._pending: dict[int, asyncio.Future[dict[str, Any] | None]] = {}

    def start(self, do: str, **fields: Any) -> Call:
        """Send a request. Bytes are encoded as Base64."""
        if self._requests.is_closing():
            raise RuntimeError("the driver has exited")
        number = next(self._ids)
        response = self._pending[number] = asyncio.get_running_loop().create_future()
        line = json.dumps({"id": number, "do": do, **fields}, default=lambda data: b64encode(data).decode())
        self._requests.write(line.encode() + b"\n")
        return Call(self, number, response)

    async def read(self, responses: asyncio.StreamReader) -> None:
        """Deliver responses until the driver exits."""
        try:
            async for line in responses:
                response = json.loads(line)
                self._pending.pop(response["id"]).set_result(response)
        finally:
            self._requests.close()
            for waiting in self._pending.values():
                waiting.set_result(None)


class Call:
    """A request, and the object that it opens."""

    def __init__(self, driver: Driver, number: int, response: asyncio.Future[dict[str, Any] | None]) -> None:
        self.id = number
        self.response = response
        self._driver = driver

    async def result(self) -> Any:
        """Wait for the result, or raise `LibraryError`. Cancellation leaves the request running."""
        response = await asyncio.shield(self.response)
        if response is None:
            raise RuntimeError("the driver has exited")
        if "error" in response:
            raise LibraryError(response["error"])
        return response.get("ok")

    def start(self, do: str, **fields: Any) -> Call:
        """Send a request on this object."""
        return self._driver.start(do, on=self.id, **fields)

    async def ask(self, do: str, **fields: Any) -> Any:
        """Return the result of a request on this object."""
        return await self.start(do, **fields).result()

    async def open(self, do: str, **fields: Any) -> Call:
        """Return the object that a request on this object opens."""
        call = self.start(do, **fields)
        await call.result()
        return call


@asynccontextmanager
async def run_driver(command: Sequence[str]) -> AsyncIterator[Driver]:
    """Start a driver, and kill it at the end of the block."""
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe, limit=LINE_BYTES_MAX)
    assert process.stdin is not None and process.stdout is not None
    driver = Driver(process.stdin)
    reading = asyncio.create_task(driver.read(process.stdout))
    try:
        yield driver
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await reading
        await process.wait()


def record_of(fields: dict[str, Any]) -> ConsumerRecord:
    """Decode a record that a driver has read with the bytes codec."""
    place = fields["topic"], fields["partition"], fields["offset"]
    headers = tuple((header["name"], _bytes(header, "value")) for header in fields.get("headers") or ())
    return ConsumerRecord(*place, fields["timestamp_ms"], _bytes(fields, "key"), _bytes(fields, "value"), headers)


def _bytes(fields: dict[str, Any], name: str) -> bytes | None:
    return None if fields.get(name) is None else b64decode(fields[name])
