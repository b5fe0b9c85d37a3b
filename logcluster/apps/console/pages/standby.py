"""The page of a standby cluster: whom it follows, and how far it is behind."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from logcluster.apps.console.routing import Routes
from logcluster.apps.overview.cluster_checks import Check, not_checked
from logcluster.apps.standby import read_status
from logcluster.apps.standby.checking import CHECK_NAME, check_standby

if TYPE_CHECKING:
    from starlette.responses import Response

    from logcluster.apps.console.context import Context, Outcome
    from logcluster.apps.overview.rows import View
    from logcluster.apps.standby.values import Status

TOPICS_SHOWN: Final = 50
_TONES: Final = {"following": "ok", "promoted": "ok", "stalled": "warning", "stopped": "danger", "diverged": "danger"}

routes = Routes()


def _read_only_count(view: View) -> int:
    return sum(topic.read_only for topic in view.topics)


def _checks(status: Outcome[Status], view: View) -> list[Check]:
    if status.is_denied or not (topic_count := _read_only_count(view)):
        return []
    if status.value is None:
        return [not_checked(CHECK_NAME, "" if status.error is None else status.error.message)]
    return [check_standby(status.value, topic_count)]


async def standby_checks(ctx: Context, view: View) -> list[Check]:
    """Return the check of the standby. It costs a cluster without read-only topics no request."""
    return _checks(await ctx.attempt(read_status(ctx.client)), view) if _read_only_count(view) else []


@routes.get("/standby")
async def standby(ctx: Context) -> Response:
    observation = await ctx.monitor.latest()
    outcome = await ctx.attempt(read_status(ctx.client))
    status = outcome.value
    topics = sorted(() if status is None else status.topics, key=lambda topic: (-topic.lag_records, topic.name))
    return ctx.render(
        "standby/page.html",
        observation=observation,
        standby=status,
        error=outcome.error,
        tone="" if status is None else _TONES.get(status.state, "info"),
        warnings=[check for check in _checks(outcome, observation.view) if status is not None and check.next_step],
        read_only_count=_read_only_count(observation.view),
        topics=topics[:TOPICS_SHOWN],
    )
