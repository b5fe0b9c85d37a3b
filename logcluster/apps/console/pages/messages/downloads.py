"""Downloads of one record or of many. Each is an attachment whose type and name never come from a record."""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Final

from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from logcluster.apps.console.context import Context
from logcluster.apps.console.fields import InvalidInput
from logcluster.apps.console.pages.messages.gates import gates_of
from logcluster.apps.console.pages.messages.record import require_record
from logcluster.apps.console.pages.messages.selection import Selection, open_view
from logcluster.apps.console.records.exports import FORMATS, ExportFormat, export
from logcluster.apps.console.routing import Routes
from logcluster.model.errors import LogClusterError
from logcluster.model.printable import printable
from logcluster.runtime.scope import TaskScope

STALL_MS_MAX: Final = 120_000
"""A browser that accepts nothing for this long loses its place to other downloads."""

log = logging.getLogger("logcluster.console")
routes = Routes()


def attachment(*parts: object, extension: str) -> dict[str, str]:
    """The header that makes a browser save the response."""
    name = "-".join(re.sub(r"[^A-Za-z0-9_-]", "_", str(part))[:120] for part in parts)
    return {"Content-Disposition": f'attachment; filename="{name}.{extension}"'}


@routes.get("/topics/{topic}/{partition:int}/{offset:int}/download")
async def download_record(ctx: Context, topic: str, partition: int, offset: int) -> Response:
    part = ctx.query.choice("part", ["value", "key", "record"])
    record = await require_record(ctx, topic, partition, offset)
    if part == "record":
        kind, headers = FORMATS["jsonl"], attachment(topic, partition, offset, extension="jsonl")
        return Response(kind.line(record), media_type=kind.media_type, headers=headers)
    data = record.key if part == "key" else record.value
    if data is None:
        raise InvalidInput(f"this record has no {part}", status=404)
    headers = attachment(topic, partition, offset, part, extension="bin")
    return Response(data, media_type="application/octet-stream", headers=headers)


@routes.get("/topics/{topic}/messages/download")
async def download_records(ctx: Context, topic: str) -> Response:
    extension = ctx.query.choice("format", list(FORMATS))
    kind = FORMATS[extension]
    lines = _lines(ctx, topic, Selection.parse(ctx.query), kind)
    # Everything that can be refused is refused here, while an error page is still possible.
    head = await anext(lines)
    return Download(head, lines, kind, attachment(topic, extension=extension))


async def _lines(ctx: Context, topic: str, selection: Selection, kind: ExportFormat) -> AsyncGenerator[bytes]:
    async with gates_of(ctx).downloads.enter():
        view = await open_view(ctx, topic, selection.partition, with_uncommitted=selection.wanted.with_aborted)
        after, before = ctx.query.text("after"), ctx.query.text("before")
        start = "oldest" if selection.start == "newest" else selection.start
        low = view.decode(after) if after else await view.cursor_at(start)
        ranges = view.between(low, view.decode(before) if before else None)
        for partition, error in view.unread.items():
            raise InvalidInput(
                f"the download would be incomplete, because partition {partition} cannot be read: {error.message}",
                hint="download the other partitions one at a time, or try again later",
                status=503,
            )
        yield kind.head
        async with aclosing(export(view.reader, ranges, selection.wanted, kind.line, clock=ctx.clock)) as lines:
            async for part in lines:
                yield part


class Download(Response):
    """Streams a file until the browser leaves.

    After a failure, the connection is closed without the final chunk, so that the browser reports a failed download.
    """

    def __init__(self, head: bytes, lines: AsyncGenerator[bytes], kind: ExportFormat, headers: dict[str, str]) -> None:
        self.status_code = 200
        self.media_type = kind.media_type
        self.init_headers(headers)
        self._head = head
        self._lines = lines
        self._failure = kind.failure

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async with aclosing(self._lines), TaskScope("console/download") as tasks:
            writing = tasks.spawn(self._write(scope, send), name="write")
            leaving = tasks.spawn(_disconnect(receive), name="disconnect")
            await asyncio.wait([writing, leaving], return_when=asyncio.FIRST_COMPLETED)

    async def _write(self, scope: Scope, send: Send) -> None:
        async def write(body: bytes) -> None:
            async with asyncio.timeout(STALL_MS_MAX / 1000):
                await send({"type": "http.response.body", "body": body, "more_body": True})

        await send({"type": "http.response.start", "status": self.status_code, "headers": self.raw_headers})
        try:
            try:
                if scope["method"] != "HEAD":
                    await write(self._head)
                    async for part in self._lines:
                        await write(part)
            except LogClusterError as error:
                log.warning("the download %s failed: %s", printable(scope["path"]), printable(error.message))
                await write(self._failure)
            else:
                await send({"type": "http.response.body", "body": b""})
        except TimeoutError, OSError:
            log.info("the browser abandoned the download %s", printable(scope["path"]))


async def _disconnect(receive: Receive) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass
