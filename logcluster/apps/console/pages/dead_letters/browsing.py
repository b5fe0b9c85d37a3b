"""The dead letters of all groups, those of one group by error, and a single dead letter."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from starlette.responses import Response

from logcluster.apps.console.context import Context
from logcluster.apps.console.pages.dead_letters.counts import counts_of
from logcluster.apps.console.pages.dead_letters.index import ERROR_GROUPS_MAX, OTHER_KEY, ErrorGroup, LetterIndex
from logcluster.apps.console.pages.dead_letters.reading import read_excerpts, read_letter
from logcluster.apps.console.pages.dead_letters.user_state import find_source, missing_rights, state_of
from logcluster.apps.console.paging import Page, listing, page_of
from logcluster.apps.console.routing import Routes
from logcluster.record.dead_letters import redriven_headers

LETTERS_PER_PAGE: Final = 20
ERRORS_PER_PAGE: Final = 10
LISTED_MAX: Final = 5_000
"""How far a list can be paged from either end."""
JOBS_SHOWN_MAX: Final = 10

routes: Final = Routes()


@dataclass(frozen=True, slots=True)
class ErrorRow:
    """An error group with the times of its first and last dead letter."""

    error: ErrorGroup
    first_ms: int
    last_ms: int


@routes.get("/dead-letters")
async def all_groups(ctx: Context) -> Response:
    """List the groups that have dead letters, and the user's jobs."""
    observation = await ctx.monitor.latest()
    counts, ctx.visit.queue_names = counts_of(observation), observation.snapshot.queue_directory.names
    page = listing(
        counts.listings,
        ctx.query,
        text=lambda row: f"{row.title} {row.group} {row.topic}",
        columns={
            "group": lambda row: row.title,
            "count": lambda row: row.undecided_count,
            "oldest": lambda row: row.oldest_ms,
        },
        default_sort="-count",
    )
    return ctx.render(
        "dead_letters/list.html",
        observation=observation,
        counts=counts,
        page=page,
        queues={queue.group for queue in observation.view.queues},
        consumer_groups={one.group for one in observation.snapshot.groups},
        jobs=state_of(ctx).jobs.newest_first()[:JOBS_SHOWN_MAX],
    )


@routes.get("/queues/{group}/dead-letters")
async def of_group(ctx: Context, group: str) -> Response:
    """Show a group's dead letters by error, or those of the error that the query names."""
    key = ctx.query.text("error")
    is_newest_first = ctx.query.choice("order", ["newest", "oldest"]) == "newest"
    number = ctx.query.integer("page", low=1) or 1
    source = await ctx.attempt(find_source(ctx, group))
    values: dict[str, Any] = {"group": group, "source": source, "key": key, "kind": await kind_of(ctx, group)}
    scan = None if source.value is None else source.value.scan
    if source.value is None or scan is None:
        return ctx.render("dead_letters/group.html", status=source.status, scan=None, **values)
    may_redrive = not await missing_rights(ctx, source.value, to_purge=False)
    may_purge = may_redrive and not await missing_rights(ctx, source.value, to_purge=True)
    index = scan.index
    error = index.errors.get(key)
    count = index.count if not key else 0 if error is None else error.count
    total = min(count, LISTED_MAX)
    number = min(number, max(1, -(-total // LETTERS_PER_PAGE)))
    start = (number - 1) * LETTERS_PER_PAGE
    entries = index.entries(error, start, LETTERS_PER_PAGE, newest_first=is_newest_first) if count else []
    times_ms = _times_ms(index, error) if count else None
    errors = None if key else _error_rows(ctx, index)
    letters = await ctx.attempt(read_excerpts(ctx.client, scan, entries))
    await ctx.decode(letter.record for letter in letters.value or ())
    return ctx.render(
        "dead_letters/group.html",
        scan=scan,
        error=error,
        count=count,
        times_ms=times_ms,
        errors=errors,
        has_other_errors=OTHER_KEY in index.errors,
        errors_max=ERROR_GROUPS_MAX,
        letters=Page(letters.value or (), number, LETTERS_PER_PAGE, total),
        letters_error=letters.error,
        is_newest_first=is_newest_first,
        may_redrive=may_redrive,
        may_purge=may_purge,
        jobs=state_of(ctx).running(group),
        **values,
    )


def _times_ms(index: LetterIndex, error: ErrorGroup | None) -> tuple[int, int]:
    [first], [last] = (index.entries(error, 0, 1, newest_first=newest_first) for newest_first in (False, True))
    return first.time_ms, last.time_ms


def _error_rows(ctx: Context, index: LetterIndex) -> Page[ErrorRow]:
    errors = sorted(index.errors.values(), key=lambda error: (error.key == OTHER_KEY, -error.count, error.key))
    page = page_of(errors, ctx.query, size=ERRORS_PER_PAGE, parameter="errors")
    rows = [ErrorRow(error, *_times_ms(index, error)) for error in page.rows]
    return Page(rows, page.number, page.size, page.total, page.parameter)


async def kind_of(ctx: Context, group: str) -> str:
    """`queue`, `group` for a consumer group, or an empty string if the monitor knows neither by this name."""
    observation = (await ctx.attempt(ctx.monitor.latest())).value
    if observation is None:
        return ""
    if group in observation.snapshot.queue_directory.names:
        return "queue"
    return "group" if any(other.group == group for other in observation.snapshot.groups) else ""


@routes.get("/queues/{group}/dead-letters/{partition:int}/{offset:int}")
async def one_letter(ctx: Context, group: str, partition: int, offset: int) -> Response:
    """Show a dead letter with the history of its record."""
    source = await find_source(ctx, group)
    letter = await read_letter(ctx.client, source.scan, partition, offset)
    assert source.scan is not None
    index = source.scan.index
    redrives = index.redrives(letter.history)
    own = next((one for one in redrives if (one.partition, one.offset) == (partition, offset)), None)
    may_redrive = not await missing_rights(ctx, source, to_purge=False)
    await ctx.decode([letter.record], is_list=False)
    return ctx.render(
        "dead_letters/letter.html",
        group=group,
        letter=letter,
        is_in_queue=source.holder is not None,
        original=letter.record
        if source.holder
        else letter.record._replace(headers=redriven_headers(letter.record.headers)[:-1]),
        is_undecided=index.is_undecided(partition, offset) if source.scan.is_ready else None,
        is_discarded=index.is_discarded(partition, offset),
        redriven_ms=own and own.time_ms,
        earlier=[one for one in redrives if one is not own and one.time_ms <= letter.record.timestamp_ms],
        may_redrive=may_redrive,
        may_purge=may_redrive and not await missing_rights(ctx, source, to_purge=True),
    )
