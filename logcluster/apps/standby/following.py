"""Follows a source: copies cut after cut, starts over after errors, and reports through the journal."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final, TypeVar

from logcluster.apps.backup.cut import CutTopic
from logcluster.apps.backup.omissions import omissions_in
from logcluster.apps.standby.copier import Copier, SourceFailed
from logcluster.apps.standby.handover import note_following
from logcluster.apps.standby.head import Head, check_may_follow, status_of
from logcluster.apps.standby.journal import Journal, claim_journal, read_head
from logcluster.apps.standby.plans import Recopy
from logcluster.apps.standby.preflight import check_first_follow
from logcluster.apps.standby.source import Source
from logcluster.apps.standby.topics import survey
from logcluster.apps.standby.values import FollowOptions, Problem, ProblemKind, Status
from logcluster.apps.standby.way_back import first_links
from logcluster.client.client import Client
from logcluster.core.metadata.standby_topics import PROMOTION_MARKS
from logcluster.model import errors
from logcluster.model.errors import InvalidRequest, LogClusterError, StandbyDiverged, StandbyFenced, StandbyRefused
from logcluster.rpc.credentials import is_refused_password
from logcluster.runtime.scope import TaskScope

Result = TypeVar("Result")
OnStatus = Callable[[Status], None]

TIMEOUT_MS_DEFAULT: Final = 60_000
REPORT_MS: Final = 2_000
RETRY_MS: Final = 500
LOG_INTERVAL_MS: Final = 5_000
FAREWELL_MS: Final = 2_000
CUT_SHARE: Final = 4
"""The source spends at most one part in this many on cuts."""
CUT_WAIT_MS: Final = 250
"""This much of a cut does not count: its ten round trips take that long on a busy source, and cost it little."""
_DENIALS: Final = (
    errors.AuthenticationFailed,
    errors.ClusterAuthorizationFailed,
    errors.GroupAuthorizationFailed,
    errors.TopicAuthorizationFailed,
    errors.TransactionalIdAuthorizationFailed,
)

logger = logging.getLogger("logcluster.standby")


async def follow(
    client: Client,
    source: Source,
    options: FollowOptions | None = None,
    *,
    once: bool = False,
    recopy: Iterable[str] = (),
    timeout_ms: int = TIMEOUT_MS_DEFAULT,
    on_status: OnStatus | None = None,
) -> Status:
    """Keep a cluster up to date with a source, until the call is cancelled. It fences any other follower.

    Args:
        client: An open client of the standby.
        source: The cluster to follow.
        options: What to follow. Defaults to the whole cluster.
        once: Return as soon as everything that the source had at the call is copied.
        recopy: Names or shell patterns of topics that are deleted and copied again if they have diverged.
        timeout_ms: With `once`, how long errors are retried, in milliseconds.
        on_status: Called after each cut, and every few seconds.

    Raises:
        StandbyRefused: The cluster follows another source, or is promoted.
        StandbyDiverged: A topic cannot be continued.
        StandbyFenced: Another follower, or a promotion, has taken over.
    """
    chosen, patterns, clock = options or FollowOptions(), tuple(recopy), client._open().clock
    if patterns and not once:
        raise InvalidRequest(
            "recopying deletes topics, so a follower that may be restarted must not do it",
            hint="add --once, and then follow without --recopy",
        )
    try:
        source_id = await source.cluster_id()
    except LogClusterError as error:
        facts = {**error.facts, "waiting_for": "source"}  # no request is in doubt
        raise type(error)(f"source: {error.message}", hint=error.hint, **facts) from error
    if source_id == client.cluster_id:
        raise StandbyRefused(
            "a cluster cannot follow itself",
            hint="the global --bootstrap or --profile names the standby, and --source the primary",
        )
    newest = await read_head(client)
    if newest is None and source_id.endswith(PROMOTION_MARKS):
        raise StandbyRefused(
            f"cluster {source_id!r} cannot be followed, because a promotion marks topics with the end of that ID",
            hint=f"restore a backup into a cluster whose `cluster.id` ends in none of {', '.join(PROMOTION_MARKS)}",
        )
    is_demoted = bool(patterns) or await _is_demoted(client, newest, source_id)
    is_first = newest is None or newest.stage == "promoted"
    links = await first_links(client, source, source_id, chosen) if is_first else {}

    def start(head: Head | None) -> Head:
        check_may_follow(head, source_id, clock.now_ms())
        if head is not None and head.stage == "promoted" and not is_demoted:
            raise StandbyRefused(
                "this cluster has been promoted",
                hint="stop this follower, and follow in the other direction; only if the other cluster is the primary "
                "now, add `--once --recopy '*'`, which deletes the records that only this cluster has",
            )
        if head is None or head.stage == "promoted":
            owned = head.owned if head is not None and head.source_id == source_id else ()
            return Head(source_id=source_id, options=chosen, links=links, owned=owned)
        return replace(head, source_id=source_id, stage="following", options=chosen, problem=None)

    if is_first:
        await check_first_follow(client, source, start(newest), Recopy(patterns), is_new=newest is None, once=once)
    async with claim_journal(client, start) as journal:
        await note_following(client, source_id)
        follower = Follower(client, source, journal, recopy=patterns, on_status=on_status)
        await follower.attend(follower.copy_cut(timeout_ms) if once else follower.run())
        return status_of(replace(journal.head, is_stopped=False), clock.now_ms())


async def _is_demoted(client: Client, head: Head | None, source_id: str) -> bool:
    """Whether this cluster was promoted, and a planned promotion of the source has made it a standby again."""
    if head is None or head.stage != "promoted":
        return False
    topics = await survey(client)
    names = [name for name in head.links if name in topics] or list(topics)
    return any(topics[name].standby_source == source_id for name in names)


def problem_of(error: LogClusterError, *, is_of_source: bool) -> Problem:
    """Classify an error that keeps the standby from advancing."""
    kind: ProblemKind = "source_unreachable" if is_of_source else "standby_unavailable"
    if isinstance(error, StandbyDiverged):
        return Problem(kind="diverged", message=error.message, hint=error.hint)
    if isinstance(error, _DENIALS) or is_refused_password(error):
        kind = "denied"
    elif isinstance(error, StandbyRefused) or not (error.retriable or is_of_source):
        kind = "refused"
    return Problem(kind=kind, message=f"{'source' if is_of_source else 'standby'}: {error.message}", hint=error.hint)


class Follower:
    """The holder of the journal. A forced promotion has no source, and only uses `attend`."""

    def __init__(
        self,
        client: Client,
        source: Source | None,
        journal: Journal,
        *,
        recopy: tuple[str, ...] = (),
        on_status: OnStatus | None = None,
    ) -> None:
        self._client = client
        self._clock = client._open().clock
        self._source = source
        self._journal = journal
        self._recopy = Recopy(recopy)
        self._on_status = on_status
        self._copier: Copier | None = None
        self._has_copied = False
        self._problem: Problem | None = None
        self.omissions: tuple[str, ...] = ()
        """What the source has left out of the last copied cut."""

    async def attend(self, work: Coroutine[Any, Any, Result]) -> Result:
        """Do the work while reporting to the journal, and record its end there. A fence cancels it."""
        try:
            return await _first(work, self._run_reports)
        finally:
            statuses = self._statuses()
            await self.stop_copying()
            stage = "following" if self._journal.head.is_following else self._journal.head.stage
            farewell = self._journal.write(is_stopped=True, stage=stage, problem=self._problem, **statuses)
            with suppress(LogClusterError):
                await _first(farewell, lambda: self._clock.sleep_ms(FAREWELL_MS))

    async def run(self) -> None:
        """Copy cuts until an error occurs that waiting cannot cure."""
        while True:
            started_ms = self._clock.monotonic_ms()
            await self.copy_cut(None)
            assert self._copier is not None
            interval_ms = max(self._journal.head.options.interval_ms, CUT_SHARE * (self._copier.cut_ms - CUT_WAIT_MS))
            await self._clock.sleep_ms(max(0, started_ms + interval_ms - self._clock.monotonic_ms()))

    async def copy_cut(self, timeout_ms: int | None) -> tuple[CutTopic, ...]:
        """Copy a new cut, and return its followed topics. Errors are retried for `timeout_ms`; None is forever."""
        assert self._source is not None
        failed_ms: int | None = None
        logged, quiet_until_ms = "", 0
        while True:
            if self._journal.was_rolled_back:  # a new copier finds out where the logs end now
                self._journal.was_rolled_back = False
                await self.stop_copying()
            self._copier = self._copier or Copier(self._client, self._source, self._journal, self._recopy)
            try:
                topics = await self._copier.copy_cut()
            except SourceFailed as failure:
                error, is_of_source = failure.error, True
            except LogClusterError as failure:
                error, is_of_source = failure, False
                await self.stop_copying()
            else:
                self._has_copied, self._problem = True, None
                self.omissions = omissions_in(self._copier.source_warnings)
                self._announce()
                return topics
            if isinstance(error, StandbyDiverged) and await self._will_recopy(error):
                continue
            self._problem = problem = problem_of(error, is_of_source=is_of_source)
            failed_ms = self._clock.monotonic_ms() if failed_ms is None else failed_ms
            is_overdue = timeout_ms is not None and self._clock.monotonic_ms() - failed_ms >= timeout_ms
            # A mistake in the setup is reported at once. A follower that has worked waits for the repair.
            is_mistake = not self._has_copied and (problem.kind == "denied" or isinstance(error, errors.InvalidConfig))
            if is_overdue or is_mistake or isinstance(error, StandbyDiverged | StandbyFenced | StandbyRefused):
                raise type(error)(problem.message if is_of_source else error.message, hint=error.hint, **error.facts)
            if problem.message != logged and self._clock.monotonic_ms() >= quiet_until_ms:
                logged, quiet_until_ms = problem.message, self._clock.monotonic_ms() + LOG_INTERVAL_MS
                logger.warning("the standby is not advancing: %s", problem.message)
            await self._clock.sleep_ms(RETRY_MS)

    async def stop_copying(self) -> None:
        """End the stream. The next cut starts another."""
        copier, self._copier = self._copier, None
        if copier is not None:
            await copier.close()

    async def _will_recopy(self, error: StandbyDiverged) -> bool:
        """Record a divergence, because the source may soon delete the evidence."""
        name, links = str(error.facts["topic"]), self._journal.head.links
        if name not in links or links[name].divergence:
            return False
        await self._journal.write(links={**links, name: links[name]._replace(divergence=str(error.facts["reason"]))})
        return self._recopy.allows(name)

    async def _run_reports(self) -> Any:
        journal = self._journal
        while True:
            await self._clock.sleep_ms(REPORT_MS // 4)
            is_due = abs(self._clock.now_ms() - journal.head.reported_ms) >= REPORT_MS
            if is_due or self._problem not in {None, journal.head.problem}:
                try:
                    await journal.write(problem=self._problem, **self._statuses())
                except StandbyFenced:
                    raise
                except LogClusterError as error:
                    self._problem = problem_of(error, is_of_source=False)
                self._announce()

    def _statuses(self) -> dict[str, Any]:
        statuses = () if self._copier is None else self._copier.topic_statuses()
        return {"topics": statuses} if statuses else {}

    def _announce(self) -> None:
        if self._on_status is not None:
            self._on_status(status_of(replace(self._journal.head, problem=self._problem), self._clock.now_ms()))


async def _first[Result](work: Coroutine[Any, Any, Result], other: Callable[[], Coroutine[Any, Any, Any]]) -> Result:
    """Return the outcome of whichever ends first, and cancel the other."""
    async with TaskScope("standby", on_fault=lambda _name, _error: None) as scope:
        tasks = scope.spawn(work, name="work"), scope.spawn(other(), name="other")
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        result: Result = next(task for task in tasks if task.done()).result()
        return result
