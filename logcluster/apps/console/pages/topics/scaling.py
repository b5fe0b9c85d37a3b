"""Adds partitions to a topic, and changes its replication factor."""

from __future__ import annotations

from dataclasses import dataclass
from hashlib import sha256

from starlette.responses import Response

from logcluster.apps.console.context import Context, Outcome
from logcluster.apps.console.fields import Fields, InvalidInput
from logcluster.apps.console.pages.topics.lookups import contents, previewed_topic
from logcluster.apps.console.pages.topics.partitions import Contents
from logcluster.apps.console.routing import Routes
from logcluster.client.admin.descriptions import is_compacted
from logcluster.client.admin.moves import MoveFacts
from logcluster.client.admin.replica_choice import choose_replicas
from logcluster.client.metadata_cache import TopicFacts
from logcluster.model.internal_topics import SCHEMAS_TOPIC
from logcluster.model.limits import PARTITIONS_PER_TOPIC_MAX, REPLICATION_FACTOR_MAX
from logcluster.model.text import count_text
from logcluster.model.units import parse_size_bytes

_SIZE_LENGTH_MAX = 30

routes = Routes()


@routes.get("/topics/{topic}/add-partitions")
async def partitions_form(ctx: Context, topic: str) -> Response:
    return await _partitions_form(ctx, topic, Outcome())


@routes.post("/topics/{topic}/add-partitions")
async def add_partitions(ctx: Context, topic: str) -> Response:
    async def add() -> int:
        present = len((await previewed_topic(ctx, topic)).partitions)
        total = ctx.form.required_integer("partitions", low=present + 1, high=PARTITIONS_PER_TOPIC_MAX)
        await ctx.client.admin.create_partitions(topic, total)
        return total

    outcome = await ctx.attempt(add())
    if outcome.value is None:
        return await _partitions_form(ctx, topic, outcome)
    return ctx.redirect(ctx.url("topics", topic), notice=f"{topic} now has {count_text(outcome.value, 'partition')}.")


async def _partitions_form(ctx: Context, topic: str, outcome: Outcome[int]) -> Response:
    facts = await ctx.client.admin.describe_topic(topic)
    config = (await ctx.attempt(ctx.client.admin.describe_config(topic))).value
    return ctx.render(
        "topics/add_partitions.html",
        status=outcome.status,
        error=outcome.error,
        topic=topic,
        facts=facts,
        is_registry=topic == SCHEMAS_TOPIC,
        is_compacted=config is not None and is_compacted(config),
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class _Plan:
    factor: int
    throttle_bytes_per_second: int | None
    moves: list[MoveFacts]

    @property
    def token(self) -> str:
        """Differs if any replica would be added or removed elsewhere."""
        return sha256(repr([(one.partition, one.original, one.target) for one in self.moves]).encode()).hexdigest()

    def replicas(self, held: Contents, *, adding: bool) -> tuple[int, int | None]:
        """The number of replicas that are added or removed, and their size if it is known."""
        counts = {one.partition: len(one.adding if adding else one.removing) for one in self.moves}
        sizes = (counts.get(row.facts.partition, 0) * row.log.size_bytes for row in held.rows if row.log is not None)
        return sum(counts.values()), None if held.unknown_count else sum(sizes)


@routes.get("/topics/{topic}/replication")
async def replication_form(ctx: Context, topic: str) -> Response:
    return await _replication_form(ctx, topic, Outcome())


@routes.post("/topics/{topic}/replication")
async def change_replication(ctx: Context, topic: str) -> Response:
    outcome = await ctx.attempt(_start_moves(ctx, topic))
    if outcome.value is None:
        return await _replication_form(ctx, topic, outcome)
    return ctx.redirect(ctx.url("topics", topic), notice=outcome.value)


async def _replication_form(ctx: Context, topic: str, outcome: Outcome[str]) -> Response:
    facts = await ctx.client.admin.describe_topic(topic)
    planned: Outcome[_Plan] = await ctx.attempt(_plan(ctx, facts, ctx.query)) if "factor" in ctx.query else Outcome()
    config = (await ctx.attempt(ctx.client.admin.describe_config(topic))).value
    return ctx.render(
        "topics/replication.html",
        status=outcome.status if outcome.error else planned.status,
        error=outcome.error or planned.error,
        topic=topic,
        facts=facts,
        plan=planned.value,
        contents=None if planned.value is None else await contents(ctx, facts),
        min_in_sync=None if config is None else int(config["min.insync.replicas"].value),
    )


async def _plan(ctx: Context, topic: TopicFacts, fields: Fields) -> _Plan:
    factor = fields.required_integer("factor", low=1, high=REPLICATION_FACTOR_MAX)
    throttle = None
    if text := fields.text("throttle"):
        try:
            throttle = parse_size_bytes(text.removesuffix("/s"))
        except ValueError as error:
            raise InvalidInput(str(error), field="throttle") from None
    # `Admin.set_replication_factor` would list all topics to weigh the brokers' load. The monitor has them already.
    topics = (await ctx.monitor.latest()).snapshot.topics.values()
    targets = choose_replicas(topic, factor, brokers=await ctx.client.admin.list_brokers(), topics=topics)
    moves = await ctx.client.admin.move_partitions(targets, throttle_bytes_per_second=throttle, validate_only=True)
    for move in moves:
        if move.error is not None:
            raise move.error
    return _Plan(factor=factor, throttle_bytes_per_second=throttle, moves=moves)


async def _start_moves(ctx: Context, topic: str) -> str:
    plan = await _plan(ctx, await previewed_topic(ctx, topic), ctx.query)
    if plan.token != ctx.form.text("reviewed"):
        raise InvalidInput(
            "the replicas have changed since the preview, so nothing was moved", hint="review the new plan", status=409
        )
    results = await ctx.client.admin.move_partitions(
        {(topic, move.partition): move.target for move in plan.moves},
        throttle_bytes_per_second=plan.throttle_bytes_per_second,
    )
    if refusals := [move.error for move in results if move.error is not None]:
        raise InvalidInput(
            f"only {len(results) - len(refusals):,} of {count_text(len(results), 'move')} started: "
            f"{refusals[0].message}",
            hint=refusals[0].hint,
            status=409,
        )
    return f"Changing the replication factor of {count_text(len(results), 'partition')} to {plan.factor}."
