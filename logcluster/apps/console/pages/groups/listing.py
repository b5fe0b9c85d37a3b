"""The list of consumer groups."""

from __future__ import annotations

from typing import Final

from starlette.responses import Response

from logcluster.apps.console.context import Context
from logcluster.apps.console.pages.groups.labels import state_badge, trend_badge
from logcluster.apps.console.paging import listing
from logcluster.apps.console.routing import Routes
from logcluster.model.rights import AclOperation, ResourceType

STATES: Final = {"": "All states", "stable": "Running", "rebalancing": "Rebalancing", "empty": "Empty"}
routes = Routes()


@routes.get("/groups")
async def groups(ctx: Context) -> Response:
    state = ctx.query.choice("state", list(STATES))
    observation = await ctx.monitor.latest()
    rows = observation.view.groups
    page = listing(
        (row for row in rows if not state or state_badge(row.state)[0] == STATES[state]),
        ctx.query,
        text=lambda row: "\n".join((row.group, *row.topics)),
        columns={
            "name": lambda row: row.group,
            "state": lambda row: row.state,
            "members": lambda row: row.members,
            "lag": lambda row: row.total.records,
            "behind": lambda row: row.total.seconds,
        },
        default_sort="-behind",
    )
    return ctx.render(
        "groups/list.html",
        observation=observation,
        page=page,
        state=state,
        states=STATES,
        has_groups=bool(rows),
        sees_all=await ctx.may(AclOperation.DESCRIBE, ResourceType.GROUP, "*"),
        state_badge=state_badge,
        trend_badge=trend_badge,
        lag_series=lambda group: ctx.history.series("group", group, "lag"),
    )
