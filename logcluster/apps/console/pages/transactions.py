"""The pages that list open and prepared transactions, and end one."""

from __future__ import annotations

from collections import Counter
from typing import Final

from starlette.responses import Response

from logcluster.apps.console.context import Context, Outcome
from logcluster.apps.console.fields import InvalidInput
from logcluster.apps.console.paging import page_of
from logcluster.apps.console.routing import Routes
from logcluster.apps.overview.coordinators import offline_coordinators
from logcluster.client.admin.transactions import TransactionFacts, TransactionListing
from logcluster.model.errors import (
    GroupAuthorizationFailed,
    TopicAuthorizationFailed,
    TransactionalIdAuthorizationFailed,
)
from logcluster.model.rights import AclOperation, ResourceType
from logcluster.runtime.fan_out import fan_out

OPEN_STATES: Final = ("ongoing", "committing", "aborting")
ROWS_PER_PAGE: Final = 20
"""Each row costs a request."""
RECORDS_SHOWN_MAX: Final = 10
_AT_A_TIME: Final = 8

routes = Routes()


@routes.get("/transactions")
async def transactions(ctx: Context) -> Response:
    admin, wanted = ctx.client.admin.transactions, ctx.query.text("q").casefold()
    # The lists may be partial only if the page can say so.
    topics = (await ctx.attempt(ctx.client.admin.list_topics(include_internal=True))).value or {}
    offline = offline_coordinators(topics.values()).get("transactions")
    async with ctx.sections() as scope:
        preparing = scope.spawn(ctx.attempt(admin.prepared(allow_partial=bool(offline))), name="prepared")
        listed = await ctx.attempt(admin.list(states=OPEN_STATES, allow_partial=bool(offline)))
        prepared = await preparing
    matching = [one for one in listed.value or () if wanted in one.transactional_id.casefold()]
    page = page_of(sorted(matching, key=lambda one: -(one.open_ms or 0)), ctx.query, size=ROWS_PER_PAGE)
    undecided = [one for one in prepared.value or () if wanted in one.token.casefold()]
    prepared_page = page_of(undecided, ctx.query, size=ROWS_PER_PAGE, parameter="prepared")
    described: dict[str, Outcome[list[TransactionFacts]]] = {}

    async def describe(one: TransactionListing) -> None:
        described[one.transactional_id] = await ctx.attempt(admin.describe(one.transactional_id))

    await ctx.attempt(fan_out(describe, page.rows, limit=_AT_A_TIME))
    tokens = [one.token for one in prepared_page.rows]
    allowed = await fan_out(lambda token: _may_decide(ctx, token), tokens, limit=ROWS_PER_PAGE)
    return ctx.render(
        "transactions/list.html",
        page=page,
        error=listed.error,
        offline=offline,
        described=described,
        prepared=prepared_page,
        prepared_error=prepared.error,
        now_ms=ctx.clock.now_ms(),
        may_abort=await ctx.may(AclOperation.ALTER, ResourceType.CLUSTER),
        may_decide=dict(zip(tokens, allowed, strict=True)),
    )


@routes.get("/transactions/{transactional_id}")
async def transaction(ctx: Context, transactional_id: str) -> Response:
    return await _open_page(ctx, transactional_id, Outcome())


@routes.post("/transactions/{transactional_id}")
async def abort(ctx: Context, transactional_id: str) -> Response:
    outcome = await ctx.attempt(_abort(ctx, transactional_id))
    if outcome.error is not None:
        return await _open_page(ctx, transactional_id, outcome)
    return ctx.redirect(ctx.url("transactions"), notice=f"Aborted the transaction of {transactional_id}.")


async def _open_page(ctx: Context, transactional_id: str, outcome: Outcome[None]) -> Response:
    state = await _state_of(ctx, transactional_id)
    return ctx.render(
        "transactions/open.html",
        status=outcome.status,
        error=outcome.error,
        state=state,
        facts=state if isinstance(state, TransactionFacts) else None,
        may_abort=await ctx.may(AclOperation.ALTER, ResourceType.CLUSTER),
    )


async def _state_of(ctx: Context, transactional_id: str) -> TransactionFacts | TransactionListing:
    """Describe a transaction, or fall back to its listing: aborting needs no permission on its topics and groups."""
    admin = ctx.client.admin.transactions
    try:
        return (await admin.describe(transactional_id))[0]
    except TopicAuthorizationFailed, GroupAuthorizationFailed, TransactionalIdAuthorizationFailed:
        for one in await admin.list():
            if one.transactional_id == transactional_id:
                return one
        raise


async def _abort(ctx: Context, transactional_id: str) -> None:
    epoch, started_ms = ctx.form.required_integer("epoch"), ctx.form.required_integer("started_ms")
    state = await _state_of(ctx, transactional_id)
    # Some Kafka producers keep their epoch from one transaction to the next, so the start must match too.
    if (state.state, state.producer_epoch, state.started_ms) != ("ongoing", epoch, started_ms):
        raise InvalidInput("the transaction that you reviewed has ended, so nothing was aborted", status=409)
    await ctx.client.admin.transactions.abort(transactional_id, producer_epoch=epoch)


@routes.get("/transactions/{token}/{decision}")
async def review_decision(ctx: Context, token: str, decision: str) -> Response:
    return await _prepared_page(ctx, token, _checked(decision), Outcome())


@routes.post("/transactions/{token}/{decision}")
async def decide(ctx: Context, token: str, decision: str) -> Response:
    waiting, is_commit = ctx.client.resume(token), _checked(decision) == "commit"
    outcome = await ctx.attempt(waiting.commit() if is_commit else waiting.abort())
    if outcome.error is not None:
        return await _prepared_page(ctx, token, decision, outcome)
    return ctx.redirect(ctx.url("transactions"), notice=f"{'Committed' if is_commit else 'Aborted'} {token}.")


def _checked(decision: str) -> str:
    if decision not in ("commit", "abort"):
        raise InvalidInput("there is no page at this address", status=404)
    return decision


async def _may_decide(ctx: Context, token: str) -> bool:
    return await ctx.may(AclOperation.WRITE, ResourceType.TRANSACTIONAL_ID, token)


async def _prepared_page(ctx: Context, token: str, decision: str, outcome: Outcome[None]) -> Response:
    waiting = ctx.client.resume(token)
    facts = await waiting.describe()
    records = await ctx.attempt(waiting.records())
    return ctx.render(
        "transactions/prepared.html",
        status=outcome.status,
        error=outcome.error,
        facts=facts,
        decision=decision,
        records=(records.value or [])[:RECORDS_SHOWN_MAX],
        records_error=records.error,
        topic_counts=Counter(record.topic for record in records.value or ()).most_common(),
    )
