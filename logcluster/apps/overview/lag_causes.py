"""Says in plain words why a consumer group lags, with the evidence and the next step. Performs no I/O.

Each rule takes the partitions that it explains, and later rules see only the rest. A finding claims no more than the
brokers know: they see commits and heartbeats, but not what an application does.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Final

from logcluster.apps.overview.lag_evidence import (
    DEPARTURES,
    Backlog,
    by_suspicion,
    last_delivered,
    lives,
    restarts_since,
)
from logcluster.apps.overview.lag_findings import (
    BEHIND_MS,
    LEVELS,
    STUCK_MS,
    WAITING_MS,
    Case,
    Cause,
    Level,
    duration_text,
    event_reason,
    member_text,
    names_text,
    waiting_text,
    where_text,
)
from logcluster.apps.overview.lag_pace import pace
from logcluster.apps.overview.text import span_text
from logcluster.client.admin.lag import LagSample, PartitionLag, total_lag
from logcluster.client.admin.reset_command import reset_command
from logcluster.model.ids import TopicPartition
from logcluster.model.printable import printable
from logcluster.model.text import count_text

if TYPE_CHECKING:
    from logcluster.client.admin.group_descriptions import GroupEvent, MemberFacts
    from logcluster.client.admin.group_progress import GroupProgress

RATE_WINDOW_MS: Final = 10_000
"""Over a shorter time, the interval between commits distorts the rates."""
RESTARTS_MIN: Final = 3
RESTART_PAUSE_MS_MAX: Final = 6 * 60_000
"""Kubernetes waits up to five minutes before it restarts a container."""
SUSPECTS_MAX: Final = 5
MEMBERS_MAX: Final = 3
"""The number of members that get a finding of their own."""


def diagnose(
    progress: GroupProgress,
    events: Sequence[GroupEvent],
    earlier: Sequence[LagSample] = (),
    *,
    window_ms_min: int = RATE_WINDOW_MS,
) -> list[Cause]:
    """Return at least one finding, the most serious first.

    Args:
        events: the group's events, oldest first.
        earlier: earlier samples with wall-clock times, oldest first. Rates need one.
        window_ms_min: the shortest time over which rates are measured.
    """
    case = Case(progress, events, earlier, window_ms_min)
    rules = (_offline, _out_of_range, _crash_loop, _unused, _no_members, _processing, _rebalance, _unowned,
             _transaction, _stuck, _uncommitted, pace)  # fmt: skip
    causes = [cause for rule in rules for cause in rule(case)]
    return sorted(causes, key=lambda cause: LEVELS.index(cause.level)) or [_healthy(case)]


def _last_departure(case: Case, event: GroupEvent) -> str:
    host = f" on {printable(event.client_host)}" if event.client_host else ""
    return f"The last one ended {case.ago(event.time_ms)} ago{host}: {event_reason(event)}."


def _blocked(
    case: Case, kind: str, level: Level, verb: str, evidence: Iterable[str], step: str, items: Sequence[Backlog]
) -> Cause:
    """A finding that points at a record, with what is uncertain about that record. `items` are sorted by suspicion."""
    first, notes = items[0], []
    title = f"{verb} at {_at(first)}"
    # In a crash loop, a client that commits before processing gets past the record.
    previous = last_delivered(case.progress, first) if kind != "crash-loop" and _is_kafka_client(case, first) else None
    if len(items) > 1:
        notes.append(
            f"{len(items):,} partitions have stopped together. Judging by the commits, the cause is most likely "
            f"in {first.name}."
        )
    if previous is not None:
        name = TopicPartition(previous.topic, previous.partition)
        if name == first.name:
            title = f"{verb} at offset {previous.offset} or {first.offset} of {name}"
        else:
            title += f", or offset {previous.offset} of {name}"
        notes.append(
            "With automatic commits, librdkafka and aiokafka commit a record before it is processed. The cause is then "
            f"the last committed record, offset {previous.offset} of {name}."
        )
    if first.is_committed:
        notes.append(f"If the application commits in batches, the cause may come shortly after offset {first.offset}.")
    else:
        notes.append(f"Nothing is committed in {first.name}, so this assumes that the member started at the beginning.")
    return Cause(
        kind=kind,
        level=level,
        title=title,
        evidence=(*evidence, waiting_text(items)),
        caveats=tuple(notes),
        step=step,
        records=tuple(item.place for item in items[:SUSPECTS_MAX]),
        previous=previous,
        is_blocking=True,
    )


def _is_kafka_client(case: Case, item: Backlog) -> bool:
    """Only logcluster's own client holds a connection to the coordinator and reports its processing time."""
    owner = item.owner
    is_own = owner is None or owner.is_connected or owner.is_lost or owner.processing_since_ms is not None
    return case.facts.kind == "classic" or not is_own


def _lag_names(lags: Iterable[PartitionLag]) -> str:
    return names_text(TopicPartition(lag.topic, lag.partition) for lag in lags)


def _at(item: Backlog) -> str:
    return f"offset {item.offset} of {item.name}"


# The rules.


def _offline(case: Case) -> Iterator[Cause]:
    failed = [item for item in case.progress.partitions if item.error is not None]
    if failed:
        yield Cause(
            kind="offline",
            level="problem",
            title=f"{count_text(len(failed), 'partition')} cannot be read",
            evidence=(
                f"No leader responded for {_lag_names(item.lag for item in failed)}, so the lag there is unknown.",
                f"The first error was: {printable(failed[0].error or '')}.",
            ),
            step="Check the brokers. Members continue by themselves when the partitions have leaders again.",
        )


def _out_of_range(case: Case) -> Iterator[Cause]:
    lags = [item.lag for item in case.progress.partitions]
    if passed := [lag for lag in lags if lag.is_behind_log_start]:
        lost = sum((lag.log_start_offset or 0) - (lag.committed or 0) for lag in passed)
        if case.facts.members:
            case.take(item for item in case.open if item.progress.lag.is_behind_log_start)
        yield Cause(
            kind="expired",
            level="problem",
            title="Records were deleted before the group read them",
            evidence=(
                f"Up to {count_text(lost, 'record')} in {_lag_names(passed)} were removed by retention or deleted.",
                f"The group is at offset {passed[0].committed} of {passed[0].topic}-{passed[0].partition}, but the log "
                f"starts at {passed[0].log_start_offset}. Depending on its settings, a consumer fails or skips ahead.",
            ),
            step=f"{_reset_step(case, passed)} If retention removed the records, increase it.",
        )
    if beyond := [lag for lag in lags if lag.end_offset is not None and (lag.committed or 0) > lag.end_offset]:
        yield Cause(
            kind="beyond-end",
            level="warning",
            title=f"The group is beyond the end of {_lag_names(beyond)}",
            evidence=(
                f"It has committed offset {beyond[0].committed} of {beyond[0].topic}-{beyond[0].partition}, but the "
                f"log ends at {beyond[0].end_offset}. New records below that offset may never be read.",
            ),
            step=f"{_reset_step(case, beyond)} To read records that were written since, reset to the beginning.",
        )


def _reset_step(case: Case, lags: Iterable[PartitionLag]) -> str:
    command = reset_command(case.facts.group, [(lag.topic, lag.partition) for lag in lags])
    return f"Stop the group's consumers, and run {printable(command)}."


def _crash_loop(case: Case) -> Iterator[Cause]:
    ended = lives(case.events)
    if not ended or case.now_ms - ended[-1].end.time_ms > RESTART_PAUSE_MS_MAX:
        return
    # A series counts for a partition only if all of it began after the partition stopped.
    series = {since_ms: restarts_since(ended, since_ms) for since_ms in {item.since_ms for item in case.open}}
    unused = {item.name for item in _never_read(case)}
    looping = [
        item
        for item in case.open
        if len(series[item.since_ms]) >= RESTARTS_MIN
        and item.is_certain
        and not item.is_in_open_transaction
        and item.name not in unused
    ]
    if not any(item.is_committed for item in looping) and any(item.commit_time_ms for item in case.progress.partitions):
        # Members that do commit may have started these partitions at the end.
        recent = restarts_since(ended, max(item.commit_time_ms or 0 for item in case.progress.partitions))
        looping = looping if len(recent) >= RESTARTS_MIN else []
    if looping:
        items = by_suspicion(case.take(looping))
        if not case.facts.members:  # between two attempts
            case.take(case.open)
        restarts = series[items[0].since_ms]
        lasted_ms = sorted(life.end.time_ms - life.joined_ms for life in restarts)[len(restarts) // 2]
        evidence = (
            f"{len(restarts)} members in a row joined and were gone after about {span_text(lasted_ms)}, without "
            "getting past this offset. This is typical of a record that crashes the application.",
            _last_departure(case, restarts[-1].end),
        )
        step = "Look at the record and the application's log. Fix the handler, or stop the members and skip it."
        yield _blocked(case, "crash-loop", "problem", "Members keep failing", evidence, step, items)
        return
    restarts = restarts_since(ended, case.now_ms - RESTART_PAUSE_MS_MAX)
    evicted = [life for life in restarts if life.end.kind == "evicted"]
    if len(evicted) >= RESTARTS_MIN and case.now_ms - evicted[-1].end.time_ms < 2 * STUCK_MS:
        yield Cause(
            kind="evictions",
            level="warning",
            title="Members are evicted again and again",
            evidence=(
                f"{len(evicted)} members in a row were evicted in the last {case.ago(evicted[0].joined_ms)}. Records "
                "that they had not committed are processed again.",
                _last_departure(case, evicted[-1].end),
            ),
            step="Check the application's log for crashes, memory limits and long pauses.",
        )


def _never_read(case: Case) -> list[Backlog]:
    """The partitions with records in which the group has neither an offset nor a member that could read them."""
    subscribed = {topic for member in case.facts.members for topic in member.topics}
    return [item for item in case.open if not (item.is_committed or item.owner or item.name.topic in subscribed)]


def _unused(case: Case) -> Iterator[Cause]:
    if items := by_suspicion(case.take(_never_read(case))):
        yield Cause(
            kind="never-committed",
            level="notice",
            title=f"Nothing is committed in {where_text(items)}",
            evidence=(
                f"The group may never have read the {count_text(sum(item.count for item in items), 'record')} there. "
                "The lag counts only partitions with a committed offset.",
                "This is harmless if the group uses only some partitions on purpose, or started at the end.",
            ),
            step="If it should process these records, reset these partitions to the beginning and start a consumer.",
            records=tuple(item.place for item in items[:SUSPECTS_MAX]),
        )


_POLL_TIMEOUT: Final = "A Kafka client also leaves the group if its application hangs beyond max.poll.interval.ms."


def _no_members(case: Case) -> Iterator[Cause]:
    if case.facts.members or case.is_committing_without_members or not case.open:
        return
    items = by_suspicion(case.take(case.open))
    departures = [event for event in case.events if event.kind in DEPARTURES]
    yield Cause(
        kind="no-members",
        level="warning",
        title="No consumer is running",
        evidence=(
            f"The group has no members. {waiting_text(items)}",
            _last_departure(case, departures[-1]).replace("last one", "last membership", 1)
            if departures
            else "No member has joined recently. Consumers that assign their own partitions are not members.",
        ),
        step=f"Start the application. If it stopped with an error, look at its next record, {_at(items[0])}.",
        caveats=(_POLL_TIMEOUT,) if departures and case.facts.kind == "classic" else (),
        records=tuple(item.place for item in items[:SUSPECTS_MAX]),
    )


def _by_owner(items: Iterable[Backlog]) -> list[tuple[MemberFacts, list[Backlog]]]:
    owned: dict[str, tuple[MemberFacts, list[Backlog]]] = {}
    for item in items:
        if item.owner is not None:
            owned.setdefault(item.owner.member_id, (item.owner, []))[1].append(item)
    return list(owned.values())


_FIX_OR_SKIP: Final = "Look at the record and the member's log. Fix the handler, or stop the members and skip it."


def _processing(case: Case) -> Iterator[Cause]:
    """Members that report themselves that the application does not return."""
    causes = []
    for member, owned in _by_owner(case.open):
        if member.processing_since_ms is None:
            continue
        # The record in the handler is older than the call, and its partition cannot have moved far since.
        held = [item for item in owned if item.since_ms <= member.processing_since_ms + WAITING_MS] or owned
        items = by_suspicion(case.take(held))
        evidence = [
            f"Member {member_text(member)} has been processing one record for {case.ago(member.processing_since_ms)}."
        ]
        if member.state == "revoking":
            evidence.append("It also holds up a rebalance, and is evicted when its rebalance timeout ends.")
        case.take(owned)
        causes.append(_blocked(case, "stuck", "problem", "Stuck", evidence, _FIX_OR_SKIP, items))
    yield from _first_few(causes)


def _first_few(causes: list[Cause]) -> Iterator[Cause]:
    causes.sort(key=lambda cause: LEVELS.index(cause.level))
    yield from causes[:MEMBERS_MAX]
    if rest := causes[MEMBERS_MAX:]:
        yield Cause(
            kind=rest[0].kind,
            level=rest[0].level,
            title=f"{count_text(len(rest), 'more member')} without progress",
            step="When many members stop together, check what they share, such as a database.",
            records=tuple(cause.records[0] for cause in rest[:SUSPECTS_MAX]),
        )


def _rebalance(case: Case) -> Iterator[Cause]:
    if case.facts.state not in {"assigning", "reconciling"}:
        return
    event = next((item for item in reversed(case.events) if item.kind not in {"settled", "reset", "expired"}), None)
    # A classic group records a new member only when the rebalance is over, so its last event may be an old one.
    is_dated = event is not None and (case.facts.kind != "classic" or event.kind in DEPARTURES)
    evidence = [f"It began {case.ago(event.time_ms)} ago: {event_reason(event)}."] if event and is_dated else []
    slow = [member for member in case.facts.members if member.state == "revoking"]
    for member in slow[:MEMBERS_MAX]:
        held = set(member.assignment) - set(member.target)
        evidence.append(
            f"Member {member_text(member)} has yet to release {names_text(held) if held else 'partitions'}."
        )
    if case.facts.kind == "classic":
        evidence.append("In a classic group, the rebalance waits until every member has called poll again.")
    # A member of a classic group that is stuck is what holds the rebalance up, so it stays for the later rules.
    case.take(item for item in case.open if item.owner is None or item.waited_ms < STUCK_MS)
    is_long = event is not None and is_dated and case.now_ms - event.time_ms >= BEHIND_MS
    yield Cause(
        kind="rebalance",
        level="warning" if is_long else "notice",
        title="A rebalance is taking long" if is_long else "A rebalance is in progress",
        evidence=tuple(evidence),
        step="Partitions that move are not read until it ends. A member that does not respond in time is evicted.",
    )


def _unowned(case: Case) -> Iterator[Cause]:
    members = case.facts.members
    if not members or any(member.protocol_assignment for member in members):
        return
    subscribed = {topic for member in members for topic in member.topics}
    items = case.take(item for item in case.open if item.owner is None)
    if missed := [item for item in items if item.name.topic in subscribed]:
        yield Cause(
            kind="unassigned",
            level="warning",
            title=f"No member is assigned {where_text(missed)}",
            evidence=("Members subscribe to the topic, but none of them reads there.", waiting_text(missed)),
            step="Check that the members may read the topic. Kafka clients notice added partitions only when they "
            "refresh their metadata, by default after five minutes.",
            records=(missed[0].place,),
        )
    if dropped := [item for item in items if item.name.topic not in subscribed]:
        yield Cause(
            kind="unsubscribed",
            level="warning",
            title=f"No member subscribes to {where_text(dropped)}",
            evidence=("The group has offsets there from earlier members, which count as lag.", waiting_text(dropped)),
            step="Start the consumers of that topic. If it is no longer needed, this lag is harmless.",
            records=(dropped[0].place,),
        )


def _transaction(case: Case) -> Iterator[Cause]:
    held = case.take(item for item in case.open if item.is_in_open_transaction)
    items = sorted((item for item in held if item.waited_ms >= WAITING_MS), key=lambda item: -item.waited_ms)
    if items:
        yield Cause(
            kind="open-transaction",
            level="warning" if items[0].waited_ms >= STUCK_MS and items[0].is_certain else "notice",
            title=f"An open transaction holds back {where_text(items)}",
            evidence=(
                f"The group has read up to offset {items[0].progress.stable_offset} of {items[0].name}, where an open "
                "transaction starts. Consumers with read_committed cannot read further until it ends.",
                waiting_text(items),
            ),
            step="Have its producer commit, or abort the transaction. It is also aborted when its timeout ends.",
        )


def _stuck(case: Case) -> Iterator[Cause]:
    """Partitions whose committed offset does not move although their owner is alive."""
    causes = []
    for member, owned in _by_owner(case.open):
        if any(item.is_committed and item.waited_ms < WAITING_MS and _is_old(case, item) for item in owned):
            continue  # it is working off one partition, and the others wait their turn
        stopped = [item for item in owned if item.waited_ms >= WAITING_MS]
        if not any(item.is_committed for item in stopped):
            continue
        items = by_suspicion(case.take(stopped))
        first = items[0]
        waited = (
            f"{'at least ' if first.moved_ms != first.progress.commit_time_ms else ''}{duration_text(first.waited_ms)}"
        )
        evidence = [f"Member {member_text(member)} has committed nothing there for {waited}."]
        if member.is_lost or member.silent_ms >= WAITING_MS:
            evidence.append(f"Its last heartbeat was {duration_text(member.silent_ms)} ago, so it may have crashed.")
        if first.waited_ms >= STUCK_MS and first.is_certain:
            causes.append(_blocked(case, "stuck", "problem", "Stuck", evidence, _FIX_OR_SKIP, items))
        else:
            step = "Wait a moment: the member may only be slow, or commit rarely."
            if not first.is_certain:
                step = "Look at the next record. It may have just arrived, or be a transaction marker."
            causes.append(_blocked(case, "waiting", "notice", "No progress", evidence, step, items))
    yield from _first_few(causes)


def _is_old(case: Case, item: Backlog) -> bool:
    """Whether the next record has been in the log for longer than commits take, or its age is unknown."""
    return item.progress.next_time_ms is None or case.now_ms - item.progress.next_time_ms >= WAITING_MS


def _uncommitted(case: Case) -> Iterator[Cause]:
    fresh = case.take(item for item in case.open if not item.is_committed)
    busy = {item.progress.lag.member_id for item in case.open if _is_old(case, item)}
    items = by_suspicion([i for i in fresh if i.waited_ms >= WAITING_MS and i.progress.lag.member_id not in busy])
    if items:
        yield Cause(
            kind="never-committed",
            level="notice",
            title=f"Nothing is committed in {where_text(items)}",
            evidence=(
                "The lag there is unknown. A consumer that started at the end commits only after a new record arrives.",
                "Otherwise, the application does not commit, or it is stuck at one of the first records.",
            ),
            step="If records should have been processed, look at the first one, and check for commits.",
            records=tuple(item.place for item in items[:SUSPECTS_MAX]),
        )


def _healthy(case: Case) -> Cause:
    total = total_lag(item.lag for item in case.progress.partitions)
    is_running = bool(case.facts.members) or case.is_committing_without_members
    evidence = []
    if case.is_committing_without_members:
        evidence.append("Its consumers assign their own partitions, so they are not listed as members.")
    if case.facts.hidden_topic_count:
        evidence.append(
            f"This excludes {count_text(case.facts.hidden_topic_count, 'topic')} that you may not describe."
        )
    if any(item.is_committed for item in case.all):
        kind, title = "keeping-up", "Keeping up"
        evidence.insert(0, waiting_text([item for item in case.all if item.is_committed]))
    elif total.records is None:
        kind, title = "idle", "Nothing committed yet"
        evidence.insert(0, "The lag is known once the group has committed an offset.")
    else:
        kind, title = "caught-up", "Caught up" if is_running else "Caught up, with no members"
        markers = "The remaining lag consists of transaction markers and aborted records, which are not delivered."
        evidence.insert(0, markers if total.records else "No records are waiting.")
    return Cause(kind=kind, level="ok", title=title, evidence=tuple(evidence))
