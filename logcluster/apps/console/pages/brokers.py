"""The brokers, the metadata quorum and replica moves; and one broker with its partitions and settings."""

from __future__ import annotations

from collections.abc import Sequence
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from logcluster.apps.console.fields import InvalidInput
from logcluster.apps.console.pages.findings import health_of
from logcluster.apps.console.paging import Page, page_of
from logcluster.apps.console.routing import Routes
from logcluster.apps.overview.balance_checks import balance
from logcluster.apps.overview.cluster_checks import names
from logcluster.apps.overview.steps import each_topic, with_pauses

if TYPE_CHECKING:
    from starlette.responses import Response

    from logcluster.apps.console.context import Context
    from logcluster.apps.overview.monitor import Observation
    from logcluster.apps.overview.rows import BrokerRow
    from logcluster.client.admin.moves import MoveFacts
    from logcluster.client.metadata_cache import PartitionFacts, TopicFacts

MOVES_PER_PAGE: Final = 20
STATUS_TIMEOUT_MS: Final = 1_000

routes = Routes()


class Replica(NamedTuple):
    """A partition that has a replica on a certain broker."""

    topic: str
    is_internal: bool
    facts: PartitionFacts
    role: str
    """`leader`, `follower`, `joining` (being copied by a move) or `out of sync`."""


def replicas_on(broker_id: int, topic: TopicFacts) -> list[Replica]:
    """Return a broker's replicas of one topic."""
    found = []
    for facts in topic.partitions:
        if broker_id not in facts.replicas:
            continue
        if facts.leader_id == broker_id:
            role = "leader"
        elif broker_id in facts.in_sync_replicas and facts.leader_id is not None:
            role = "follower"
        else:
            role = "joining" if facts.move is not None and broker_id in facts.move.adding else "out of sync"
        found.append(Replica(topic.name, topic.is_internal, facts, role))
    return found


def state_badge(broker: BrokerRow, observation: Observation) -> tuple[str, str]:
    """Return the text and the tone of the most important fact about a broker."""
    facts = observation.snapshot.brokers[broker.broker_id].facts
    badges = (
        (observation.error is not None, "Unknown", ""),
        (not broker.reachable, "Not responding", "danger"),
        (broker.state == "shutting-down", "Shutting down", "warning"),
        (facts.impairment, "Impaired", "danger"),
        (broker.state != "active", broker.state.capitalize(), "danger"),
        (broker.log_directory_failed, "Disk failed", "danger"),
        (facts.is_disk_full or broker.log_directory_full, "Disk full", "danger"),
        (broker.replicas_failed, "Damaged logs", "danger"),
        (facts.is_decommissioning, "Decommissioning", "info"),
        (facts.is_gateway, "Gateway", "ok"),
    )
    return next(((text, tone) for applies, text, tone in badges if applies), ("Active", "ok"))


def _moves(ctx: Context, moves: Sequence[MoveFacts]) -> Page[MoveFacts]:
    stalled_first = sorted(moves, key=lambda move: not move.stall_reason)
    return page_of(stalled_first, ctx.query, size=MOVES_PER_PAGE, parameter="moves")


@routes.get("/brokers")
async def brokers(ctx: Context) -> Response:
    observation = await ctx.monitor.latest()
    snapshot = observation.snapshot
    status = snapshot.balance
    return ctx.render(
        "brokers/list.html",
        observation=observation,
        view=observation.view,
        snapshot=snapshot,
        state_badge=state_badge,
        series=ctx.history.series,
        moves=_moves(ctx, snapshot.moves or ()),
        balance_check=None if status is None or status.is_idle else balance(status),
        voter_checks={check.subject: check for check in observation.view.checks if check.name == "quorum-voter"},
    )


def _about(ctx: Context, observation: Observation, broker_id: int) -> dict[str, Any]:
    """Return what all pages of a broker show.

    Raises:
        InvalidInput: The broker is not registered.
    """
    view = observation.view
    row = next((row for row in view.brokers if row.broker_id == broker_id), None)
    if row is None:
        known = names([str(row.broker_id) for row in view.brokers])
        raise InvalidInput(
            f"broker {broker_id} is not registered", hint=f"the brokers are {known}", status=HTTPStatus.NOT_FOUND
        )
    is_controller = row.is_controller and observation.error is None
    return {
        "observation": observation,
        "snapshot": observation.snapshot,
        "broker": row,
        "badges": [state_badge(row, observation), *[("Controller", "info")] * is_controller],
        "facts": observation.snapshot.brokers[broker_id].facts,
        "series": ctx.history.series,
    }


@routes.get("/brokers/{broker_id:int}")
async def broker(ctx: Context, broker_id: int) -> Response:
    observation = await ctx.monitor.latest()
    snapshot, about = observation.snapshot, _about(ctx, observation, broker_id)
    status, is_reachable = None, about["broker"].reachable and observation.error is None
    if snapshot.rights.describes_cluster and is_reachable:
        status = (await ctx.attempt(ctx.client.admin.node_status(broker_id), timeout_ms=STATUS_TIMEOUT_MS)).value
    own = [check for check in observation.checks if check.subject in (f"broker {broker_id}", f"node {broker_id}")]
    return ctx.render(
        "brokers/broker.html",
        **about,
        node=status,
        ports=await _protocol_ports(ctx, broker_id) if snapshot.rights.describes_settings and is_reachable else [],
        findings=health_of(own, observation.view).findings,
        moves=_moves(ctx, [move for move in snapshot.moves or () if broker_id in (*move.adding, *move.removing)]),
    )


async def _protocol_ports(ctx: Context, broker_id: int) -> list[tuple[str, int]]:
    """The ports that the metadata lacks, from the broker's settings. Those that are unknown are omitted."""
    call = ctx.client.admin.describe_settings(broker_id=broker_id)
    found = (await ctx.attempt(call, timeout_ms=STATUS_TIMEOUT_MS)).value
    settings = {} if found is None else found.settings
    return [
        (label, int(str(facts.nodes[broker_id].value)))
        for label in ("AMQP", "MQTT", "SQS")
        if (facts := settings.get(f"listeners.{label.lower()}_port")) and broker_id in facts.nodes
    ]


@routes.get("/brokers/{broker_id:int}/partitions")
async def partitions(ctx: Context, broker_id: int) -> Response:
    observation = await ctx.monitor.latest()
    about, wanted = _about(ctx, observation, broker_id), ctx.query.text("q").casefold()
    topics = (topic for name, topic in observation.snapshot.topics.items() if wanted in name.casefold())
    by_topic = await with_pauses(each_topic(topics, lambda topic: replicas_on(broker_id, topic)), ctx.clock)
    rows = [replica for replicas in by_topic for replica in replicas]
    rows.sort(key=lambda replica: (replica.role != "out of sync", replica.is_internal))
    return ctx.render("brokers/partitions.html", **about, page=page_of(rows, ctx.query))


@routes.get("/brokers/{broker_id:int}/settings")
async def settings(ctx: Context, broker_id: int) -> Response:
    observation = await ctx.monitor.latest()
    about, wanted = _about(ctx, observation, broker_id), ctx.query.text("q").casefold()
    outcome = None
    if observation.snapshot.rights.describes_settings:  # a live page would otherwise be denied again and again
        outcome = await ctx.attempt(ctx.client.admin.describe_settings(broker_id=broker_id))
    found = None if outcome is None else outcome.value
    rows = [
        (facts, facts.nodes[broker_id])
        for facts in (() if found is None else found.settings.values())
        if broker_id in facts.nodes and wanted in facts.name
    ]
    if ctx.query.flag("changed"):
        rows = [row for row in rows if row[1].source != "default"]
    rows.sort(key=lambda row: (row[1].source == "default", row[0].name))
    return ctx.render("brokers/settings.html", **about, outcome=outcome, found=found, rows=rows)
