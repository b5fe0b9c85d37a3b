"""The list of a topic's records, and the requests with which its script continues a search or a live tail."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from starlette.responses import JSONResponse, Response

from logcluster.apps.console.context import Context
from logcluster.apps.console.failures import Failure, status_of
from logcluster.apps.console.fields import InvalidInput
from logcluster.apps.console.pages.messages.gates import Gate, gates_of
from logcluster.apps.console.pages.messages.selection import PLACES, Selection, open_view
from logcluster.apps.console.records.browsing import TopicView
from logcluster.apps.console.records.cursors import Cursor
from logcluster.apps.console.records.filters import RecordFilter
from logcluster.apps.console.records.scans import SCAN_MS_MAX, ScanResult
from logcluster.apps.console.routing import Routes
from logcluster.model.errors import LogClusterError
from logcluster.model.rights import AclOperation, ResourceType

PAGE_SIZE: Final = 50
TAIL_SIZE: Final = 25
"""The most records that one request of a live tail adds."""
FIRST_SEARCH_MS: Final = 80
"""The page appears after this much searching, and its script then continues in steps."""
STEP_MS: Final = 400

routes = Routes()


@dataclass(frozen=True, slots=True, kw_only=True)
class Listing:
    """A page of records, and the places before and after it."""

    view: TopicView
    result: ScanResult
    low: Cursor
    high: Cursor
    is_backward: bool

    @property
    def onward(self) -> dict[str, str]:
        """The parameter that continues in the direction of the scan."""
        return {"before" if self.is_backward else "after": self.view.encode(self.result.cursor)}


def _gate(ctx: Context, selection: Selection) -> Gate:
    return gates_of(ctx).searches if selection.wanted.is_search else gates_of(ctx).pages


async def _read(ctx: Context, topic: str, selection: Selection, *, limit: int, search_ms: int) -> Listing:
    async with _gate(ctx, selection).enter():
        view = await open_view(ctx, topic, selection.partition, with_uncommitted=selection.wanted.with_aborted)
        before, after = ctx.query.text("before"), ctx.query.text("after")
        is_backward = bool(before) or (not after and selection.start == "newest")
        origin = view.decode(before or after) if before or after else await view.cursor_at(selection.start)
        duration_ms = search_ms if selection.wanted.is_search else SCAN_MS_MAX
        result = await view.page(
            origin, selection.wanted, is_backward=is_backward, limit=limit, duration_ms=duration_ms
        )
    await ctx.decode(result.rows)
    low, high = (result.cursor, origin) if is_backward else (origin, result.cursor)
    return Listing(view=view, result=result, low=low, high=high, is_backward=is_backward)


@routes.get("/topics/{topic}/messages")
async def messages(ctx: Context, topic: str) -> Response:
    selection = Selection(wanted=RecordFilter())
    error: Failure | None = None
    values: dict[str, object] = {"listing": None}
    is_live = ctx.query.flag("live")
    try:
        selection = Selection.parse(ctx.query)
        if "start" in ctx.query:
            return ctx.redirect(ctx.url("topics", topic, "messages", **selection.parameters, live=is_live))
        # A live search shows only new records: a part of the old matches would look like all of them.
        limit = 0 if is_live and selection.wanted.is_search else PAGE_SIZE
        listing = await _read(ctx, topic, selection, limit=limit, search_ms=FIRST_SEARCH_MS)
        is_live = is_live and selection.start == "newest"
        values = _page_values(ctx, topic, selection, listing, is_live=is_live)
    except (InvalidInput, LogClusterError) as failure:
        if status_of(failure) == 404 and "topic" in getattr(failure, "facts", {}):
            raise
        error = failure
    return ctx.render(
        "messages/list.html",
        status=200 if error is None else status_of(error),
        topic=topic,
        selection=selection,
        places=PLACES,
        page_size=PAGE_SIZE,
        error=error,
        is_live=is_live,
        has_registry=ctx.client.registry_url is not None,
        may_write=await ctx.may(AclOperation.WRITE, ResourceType.TOPIC, topic),
        **values,
    )


def _page_values(
    ctx: Context, topic: str, selection: Selection, listing: Listing, *, is_live: bool
) -> dict[str, object]:
    view, result = listing.view, listing.result

    def link(*segments: str, **more: object) -> str:
        return ctx.url("topics", topic, "messages", *segments, **{**selection.parameters, **more})

    low, high = view.encode(listing.low), view.encode(listing.high)
    is_newest_first = listing.is_backward if selection.wanted.is_search else selection.start == "newest"
    return {
        "listing": listing,
        "rows": result.rows if is_newest_first == listing.is_backward else result.rows[::-1],
        "is_newest_first": is_newest_first,
        "is_topic_empty": not result.unread and not view.count_between(None, None),
        "link": link,
        "older": link(before=low) if view.count_between(None, listing.low) else "",
        "newer": link(after=high) if view.count_between(listing.high, None) else "",
        "bounds": {"after": low, "before": high},
        "next_step": link("tail", after=high) if is_live else link("more", **listing.onward),
        "now_ms": ctx.clock.now_ms(),
    }


@routes.get("/topics/{topic}/messages/more")
async def more(ctx: Context, topic: str) -> Response:
    """The next step of a search."""
    selection = Selection.parse(ctx.query)
    limit = ctx.query.integer("limit", low=1, high=PAGE_SIZE) or PAGE_SIZE
    listing = await _read(ctx, topic, selection, limit=limit, search_ms=STEP_MS)
    parameters = {**selection.parameters, **listing.onward}
    return _step(
        ctx,
        topic,
        selection,
        listing.result,
        next=ctx.url("topics", topic, "messages", "more", **parameters),
        page=ctx.url("topics", topic, "messages", **parameters),
    )


@routes.get("/topics/{topic}/messages/tail")
async def tail(ctx: Context, topic: str) -> Response:
    """The next step of a live tail. It does not wait for records, so no tab holds one of the browser's connections."""
    selection = Selection.parse(ctx.query)
    async with _gate(ctx, selection).enter():
        view = await open_view(ctx, topic, selection.partition, with_uncommitted=selection.wanted.with_aborted)
        cursor = view.decode(ctx.query.required("after"))
        result = await view.tail(cursor, selection.wanted, limit=TAIL_SIZE, duration_ms=STEP_MS)
    await ctx.decode(result.rows)
    return _step(
        ctx,
        topic,
        selection,
        result,
        next=ctx.url("topics", topic, "messages", "tail", **selection.parameters, after=view.encode(result.cursor)),
        # Each request costs the brokers two lookups per partition.
        pause_ms=min(max(1_000, 5 * len(view.partitions)), 10_000),
    )


def _step(ctx: Context, topic: str, selection: Selection, result: ScanResult, **more: object) -> Response:
    html = ctx.fragment(
        "messages/step.html", topic=topic, selection=selection, result=result, now_ms=ctx.clock.now_ms()
    )
    counts = {"scanned": result.scanned_count, "left": result.left_count, "unread": len(result.unread)}
    return JSONResponse({"html": html, **counts, **more})
