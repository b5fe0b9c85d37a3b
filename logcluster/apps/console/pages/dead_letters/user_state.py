"""What the console keeps about dead letters for each user, and how a page finds those of its group."""

from __future__ import annotations

from collections import OrderedDict
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final
from weakref import WeakKeyDictionary

from logcluster.apps.console.jobs import Job, Jobs
from logcluster.apps.console.pages.dead_letters.plans import Plan, Settlement
from logcluster.apps.console.pages.dead_letters.scans import Scan, Scans
from logcluster.apps.console.pages.queue_names import name_of
from logcluster.client.redrive.letter_queues import LetterQueue
from logcluster.client.redrive.locations import NO_DEAD_LETTER_QUEUE, locate_all, topic_of
from logcluster.model.errors import GroupAuthorizationFailed, InvalidRequest, TopicAuthorizationFailed
from logcluster.model.names import check_topic_name
from logcluster.model.rights import AclOperation, ResourceType
from logcluster.record.dead_letters import SETTLED_HEADER
from logcluster.runtime.entropy import SystemEntropy

if TYPE_CHECKING:
    from logcluster.apps.console.context import Context

PLANS_MAX: Final = 50
SCAN_WAIT_MS: Final = 150


class UserState:
    """One user's scans, previews and jobs. It must not refer to the viewer, which is its weak key."""

    def __init__(self, ctx: Context, claims: set[str]) -> None:
        self.scans = Scans(ctx.client, ctx.jobs, ctx.clock)
        self.jobs = Jobs[Settlement](ctx.jobs, ctx.clock, claims)
        self.plans: OrderedDict[str, Plan] = OrderedDict()

    def keep(self, plan: Plan) -> str:
        """Remember a preview. Returns its ID, which will also be that of its job."""
        plan_id = SystemEntropy().random_id().hex()
        self.plans[plan_id] = plan
        if len(self.plans) > PLANS_MAX:
            self.plans.popitem(last=False)
        return plan_id

    def running(self, group: str) -> list[Job[Settlement]]:
        """The running jobs on a group's dead letters."""
        jobs = self.jobs.newest_first()
        return [job for job in jobs if job.state == "running" and job.subject.plan.choice.group == group]


_states: Final[WeakKeyDictionary[object, UserState]] = WeakKeyDictionary()
_claims: Final[WeakKeyDictionary[object, set[str]]] = WeakKeyDictionary()


def state_of(ctx: Context) -> UserState:
    """The state of the request's user."""
    if ctx.viewer not in _states:
        _states[ctx.viewer] = UserState(ctx, _claims.setdefault(ctx.request.app, set()))
    return _states[ctx.viewer]


@dataclass(frozen=True, slots=True)
class Source:
    """Where a group's dead letters are. `scan` is None if that topic does not exist."""

    topic: str
    scan: Scan | None
    absence: InvalidRequest | None = None
    """Why an AMQP or SQS queue keeps none."""

    @property
    def holder(self) -> LetterQueue | None:
        """The AMQP or SQS queue that the topic belongs to."""
        return None if self.scan is None else self.scan.holder


async def find_source(ctx: Context, group: str, *, wait_ms: int = SCAN_WAIT_MS) -> Source:
    """Find the dead letters of a group, in the topic that the query names or else where its settings send them."""
    if named := ctx.query.text("topic"):
        check_topic_name(named)
    await name_of(ctx, group)
    try:
        found = await _first_with_letters(ctx, group, named or None)
    except InvalidRequest as error:
        if error.facts.get("reason") != NO_DEAD_LETTER_QUEUE:
            raise
        return Source("", None, error)
    holder, topic = (found, found.topic) if isinstance(found, LetterQueue) else (None, found)
    # The index holds error texts, and may have been built before the permission was revoked.
    for kind in (ResourceType.TOPIC, *([ResourceType.GROUP] if holder else ())):
        if not await ctx.viewer.may(AclOperation.READ, kind, topic):
            noun = kind.name.lower()
            raise TopicAuthorizationFailed(
                f"you may not read {noun} {topic!r}, so any dead letters of this group are hidden from you",
                hint=f"ask an administrator for the read permission on that {noun}",
            )
    return Source(topic, await state_of(ctx).scans.current(group, topic, holder, wait_ms=wait_ms))


async def _first_with_letters(ctx: Context, group: str, topic: str | None) -> str | LetterQueue:
    places = await locate_all(ctx.client.admin, group, topic, is_source=True)
    if len(places) > 1:
        with suppress(TopicAuthorizationFailed, GroupAuthorizationFailed):
            listings = await ctx.client.dead_letters.groups(topics=[topic_of(place) for place in places])
            filled = {one.topic for one in listings if one.undecided_count and one.group in (group, one.topic)}
            return next((place for place in places if topic_of(place) in filled), places[0])
    return places[0]


async def missing_rights(ctx: Context, source: Source, *, to_purge: bool) -> list[str]:
    """The permissions that the user lacks for settling any dead letter of a topic."""
    topic = source.topic
    needed = [
        (AclOperation.WRITE, ResourceType.TOPIC, topic, "write on topic"),
        (AclOperation.WRITE, ResourceType.TRANSACTIONAL_ID, f"{SETTLED_HEADER}:{topic}", "write on transactional ID"),
    ]
    if to_purge:
        needed.append((AclOperation.DELETE, ResourceType.TOPIC, topic, "delete on topic"))
    if source.holder is not None:
        needed = [(AclOperation.ALTER_CONFIGS, ResourceType.GROUP, topic, "alter-configs on group")]
    return [f"{text} `{name}`" for operation, kind, name, text in needed if not await ctx.may(operation, kind, name)]
