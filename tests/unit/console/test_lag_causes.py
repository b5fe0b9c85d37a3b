"""The diagnosis of a group's lag: each cause is found, and healthy groups raise no alarm."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest

from logcluster.apps.overview.lag_causes import diagnose
from logcluster.apps.overview.lag_evidence import Place
from logcluster.apps.overview.lag_findings import Cause
from logcluster.client.admin.group_descriptions import GroupEvent, GroupFacts, MemberFacts
from logcluster.client.admin.group_progress import GroupProgress, PartitionProgress
from logcluster.client.admin.lag import LagSample, partition_lag
from logcluster.model.ids import TopicPartition

NOW_MS = 1_700_000_000_000


def ago(seconds: float) -> int:
    return NOW_MS - int(seconds * 1000)


def part(
    number: int = 0,
    committed: int | None = 10,
    end: int | None = 50,
    *,
    commit_s: float = 100,
    record_s: float | None = 100,
    owner: str | None = "m",
    start: int = 0,
    **others: Any,
) -> PartitionProgress:
    """A partition whose last commit and next record are so many seconds old."""
    record_ms = None if record_s is None or committed == end else ago(record_s)
    lag = partition_lag(
        TopicPartition("t", number),
        committed=committed,
        log_start_offset=start,
        end_offset=end,
        now_ms=NOW_MS,
        first_unread_ms=record_ms,
        member_id=owner,
    )
    values = {"stable_offset": end, "next_time_ms": record_ms, "commit_time_ms": committed and ago(commit_s)}
    return PartitionProgress(lag=lag, **values | others)


def member(name: str = "m", owned: Sequence[int] = (0,), **others: Any) -> MemberFacts:
    names = tuple(TopicPartition("t", number) for number in owned)
    found = MemberFacts(
        member_id=name,
        instance_id=None,
        client_id="",
        client_host="h",
        rack_id="",
        member_epoch=1,
        state="stable",
        topics=("t",),
        topic_regex=None,
        assignment=names,
        target=names,
        joined_ms=ago(9_000),
        silent_ms=0,
        is_connected=True,
        processing_since_ms=None,
    )
    return replace(found, **others)


def event(kind: str, seconds: float, who: str | None = "m", **others: Any) -> GroupEvent:
    found = GroupEvent(
        sequence=1,
        time_ms=ago(seconds),
        kind=kind,
        group_epoch=1,
        reason=f"member {who} {kind}",
        member_id=who,
        instance_id=None,
        client_host="h",
        partition_counts={},
        moved=0,
    )
    return replace(found, **others)


def sample(seconds: float, *parts: PartitionProgress) -> list[LagSample]:
    return [LagSample(at_ms=ago(seconds), lags=tuple(item.lag for item in parts))]


def causes(
    *parts: PartitionProgress,
    members: Sequence[MemberFacts] | None = None,
    events: Sequence[GroupEvent] = (),
    earlier: Sequence[LagSample] = (),
    **facts: Any,
) -> list[Cause]:
    members = [member(owned=[item.lag.partition for item in parts])] if members is None else members
    described = GroupFacts(
        group="g",
        state="stable" if members else "empty",
        group_epoch=1,
        assignment_epoch=1,
        assignor="uniform",
        coordinator_id=0,
        members=tuple(members),
        offsets=(),
    )
    return diagnose(GroupProgress(facts=replace(described, **facts), partitions=parts, time_ms=NOW_MS), events, earlier)


def verdict(*parts: PartitionProgress, **options: Any) -> str:
    return ", ".join(f"{cause.level} {cause.kind}" for cause in causes(*parts, **options))


def attempts(count: int, *, last_s: float = 5, kind: str = "left") -> list[GroupEvent]:
    times = [(f"m{n}", last_s + 10 * n) for n in reversed(range(count))]
    return [item for who, at in times for item in (event("joined", at + 1, who), event(kind, at, who))]


# No false alarms.


def test_idle_group_is_caught_up_however_old_its_commit() -> None:
    assert verdict(part(committed=50, commit_s=9_000)) == "ok caught-up"
    assert verdict(part(committed=50, commit_s=9_000, owner=None), members=[]) == "ok caught-up"


def test_first_record_after_a_quiet_night_is_not_stuck() -> None:
    assert verdict(part(end=11, commit_s=9_000, record_s=1)) == "ok keeping-up"


def test_backdated_record_is_not_stuck_if_a_sample_shows_that_it_is_new() -> None:
    assert "problem" not in verdict(part(end=11), earlier=sample(3, part(end=10)))


def test_record_of_unknown_age_is_stuck_only_if_a_sample_has_seen_it() -> None:
    unreadable = part(record_s=None)
    assert verdict(unreadable) == "notice waiting"
    assert verdict(unreadable, earlier=sample(50, unreadable)) == "problem stuck"


def test_single_offset_that_cannot_be_fetched_is_never_stuck() -> None:
    unreadable = part(end=11, record_s=None)
    assert verdict(unreadable, earlier=sample(50, unreadable)) == "notice waiting"


def test_transaction_markers_are_not_waiting_records() -> None:
    (cause,) = causes(part(end=11, record_s=None, next_offset=11, owner=None), members=[])
    assert (cause.level, "markers" in cause.evidence[0]) == ("ok", True)


@pytest.mark.parametrize(
    "options",
    [
        {"members": [member(joined_ms=ago(2))]},
        {"members": [member(joined_ms=0)], "events": [event("joined", 2)], "kind": "classic"},
        {"events": [event("rebalanced", 2, None, moved=1)]},
    ],
    ids=["joined", "joined-classic", "reassigned"],
)
def test_member_that_has_just_got_a_backlog_is_not_stuck(options: dict[str, Any]) -> None:
    assert verdict(part(), **options) == "notice behind"


def test_partition_that_waits_its_turn_is_not_stuck() -> None:
    assert verdict(part(0, commit_s=1), part(1)) == "notice behind"


def test_consumers_that_assign_their_own_partitions_are_running() -> None:
    fresh = part(commit_s=2, record_s=2, owner=None)
    assert verdict(fresh, members=[]) == "ok keeping-up"
    assert verdict(fresh, members=[], events=[event("reset", 2, None)]) == "warning no-members"
    assert verdict(fresh, members=[], events=[event("left", 1)]) == "warning no-members"


def test_group_that_started_at_the_end_raises_no_alarm() -> None:
    assert verdict(part(committed=None)) == "notice never-committed"
    assert verdict(part(committed=None, end=0)) == "ok idle"


@pytest.mark.parametrize(
    "options",
    [{"members": []}, {"members": [], "events": attempts(3)}, {"members": [member(owned=(), topics=("other",))]}],
    ids=["empty", "short-runs", "other-topic"],
)
def test_partition_that_the_group_never_used_is_mentioned_without_alarm(options: dict[str, Any]) -> None:
    (cause,) = causes(part(committed=50, owner=None), part(1, committed=None, owner=None), **options)
    assert (cause.level, cause.title) == ("notice", "Nothing is committed in t-1")
    assert "the 50 records there" in cause.evidence[0] and "on purpose" in cause.evidence[1]


def test_hidden_topics_are_mentioned_when_the_rest_is_healthy() -> None:
    (cause,) = causes(part(committed=50), hidden_topic_count=2)
    assert "excludes 2 topics" in cause.evidence[-1]


# Stuck.


def test_offset_that_does_not_move_is_first_a_notice_and_then_stuck() -> None:
    assert verdict(part(commit_s=20)) == "notice waiting"
    (cause,) = causes(part(next_offset=12))
    assert (cause.title, cause.records, cause.is_blocking) == ("Stuck at offset 12 of t-0", (("t", 0, 12),), True)
    assert "commits in batches" in cause.caveats[0]


def test_one_partition_is_stuck_while_the_member_keeps_up_with_another() -> None:
    (cause,) = causes(part(0, commit_s=1, record_s=1), part(1))
    assert (cause.kind, cause.records) == ("stuck", (("t", 1, 10),))


def test_member_that_reports_a_long_call_is_stuck_at_once_even_without_a_commit() -> None:
    (cause,) = causes(part(committed=None, record_s=3), members=[member(processing_since_ms=ago(2))])
    assert cause.title == "Stuck at offset 0 of t-0"
    assert "processing one record for 2 s" in cause.evidence[0]


def test_repeated_commits_of_one_offset_are_no_progress() -> None:
    (cause,) = causes(part(commit_s=1), earlier=sample(50, part()))
    assert (cause.kind, "at least 50 s" in cause.evidence[0]) == ("stuck", True)


@pytest.mark.parametrize(
    "parts",
    [
        [part(0, record_s=99), part(1, record_s=100)],
        [part(0, commit_s=500, record_s=900), part(1, record_s=800)],
        [part(0, record_s=900), part(1, is_inside_batch=True)],
        [part(0, committed=0, record_s=900, commit_time_ms=ago(100)), part(1)],
    ],
    ids=["oldest-record", "being-worked-off", "inside-a-batch", "begun"],
)
def test_the_likeliest_of_a_members_partitions_comes_first(parts: list[PartitionProgress]) -> None:
    (cause,) = causes(*parts)
    assert [place.partition for place in cause.records] == [1, 0]
    assert "most likely in t-1" in cause.caveats[0]


def test_kafka_client_may_have_committed_the_culprit() -> None:
    live = part(0, previous_time_ms=ago(103)), part(1, committed=50, previous_time_ms=ago(101))
    (cause,) = causes(*live, kind="classic")
    assert (cause.title, cause.previous) == ("Stuck at offset 10 of t-0, or offset 49 of t-1", Place("t", 1, 49))
    (cause,) = causes(live[0], replace(live[1], previous_time_ms=ago(90)), kind="classic")
    assert cause.title == "Stuck at offset 9 or 10 of t-0"
    assert causes(*live)[0].previous is None


def test_many_stuck_members_are_summarized() -> None:
    found = causes(*(part(n, owner=f"m{n}") for n in range(40)), members=[member(f"m{n}", [n]) for n in range(40)])
    assert [cause.title for cause in found[3:]] == ["37 more members without progress"]


def test_names_chosen_by_clients_are_printable() -> None:
    (cause,) = causes(part(), members=[member(client_id="a\x1b[2J\u202e\n")])
    assert cause.evidence[0].isprintable()


# Members that come and go.


def test_members_that_end_again_and_again_at_one_offset_point_at_its_record() -> None:
    parts = part(owner=None), part(1, commit_s=5, record_s=2, owner=None)
    (cause,) = causes(*parts, members=[], events=attempts(3))
    assert (cause.title, cause.records) == ("Members keep failing at offset 10 of t-0", (("t", 0, 10),))


def test_static_members_that_replace_each_other_are_a_crash_loop() -> None:
    events = [event("replaced", at, f"m{at}", instance_id="i") for at in (40, 30, 20, 10)]
    assert verdict(part(), members=[member(joined_ms=ago(10))], events=events) == "problem crash-loop"


@pytest.mark.parametrize(
    ("commit_s", "events"),
    [
        (100, attempts(2)),
        (6, attempts(5)),
        (9_000, attempts(5, last_s=1_000)),
        (100, [event(kind, at, who) for kind, at in (("joined", 50), ("left", 5)) for who in "abcd"]),
    ],
    ids=["twice", "with-progress", "long-ago", "scaled-down"],
)
def test_other_departures_are_no_crash_loop(commit_s: int, events: list[GroupEvent]) -> None:
    waiting = part(commit_s=commit_s, record_s=9_000, owner=None)
    assert verdict(waiting, members=[], events=events) == "warning no-members"


def test_evictions_are_reported_although_the_group_makes_progress() -> None:
    assert verdict(part(commit_s=1, record_s=1), events=attempts(3, kind="evicted")) == "warning evictions"


def test_rebalance_that_takes_long_names_the_member_that_holds_it_up() -> None:
    options = {"members": [member(state="revoking", target=())], "state": "reconciling"}
    fresh = part(commit_s=1, record_s=1)
    assert verdict(fresh, events=[event("rebalanced", 1)], **options) == "notice rebalance"
    (cause,) = causes(fresh, events=[event("rebalanced", 40)], **options)
    assert (cause.level, cause.evidence[1]) == ("warning", "Member m on h has yet to release t-0.")


def test_partitions_without_an_owner() -> None:
    assert verdict(part(owner=None), members=[member(owned=[])]) == "warning unassigned"
    assert verdict(part(owner=None), members=[member(owned=[], topics=("u",))]) == "warning unsubscribed"


# The log.


def test_partition_without_a_leader() -> None:
    assert verdict(part(end=None, error="t-0 has no leader")) == "problem offline"


def test_open_transaction_is_blamed_only_when_the_group_has_reached_it() -> None:
    assert verdict(part(stable_offset=10)) == "warning open-transaction"
    assert verdict(part(stable_offset=11)) == "problem stuck"
    assert verdict(part(stable_offset=10, record_s=1)) == "ok keeping-up"


def test_offsets_outside_the_log() -> None:
    (cause,) = causes(part(start=17))
    assert (cause.kind, "Up to 7 records in t-0" in cause.evidence[0]) == ("expired", True)
    assert verdict(part(committed=60)) == "warning beyond-end"


# Rates.


def test_group_that_is_slower_than_its_producers() -> None:
    (cause,) = causes(part(0, 300, 5_000, commit_s=1), earlier=sample(20, part(0, 100, 4_000)))
    assert cause.title == "Slower than the producers"
    assert "wrote 50 records a second, and the group processed 10" in cause.evidence[0]
    assert cause.step.startswith("More members do not help")


def test_time_to_catch_up_counts_the_work_on_partitions_that_are_finished() -> None:
    now = part(0, 300, 1_500, commit_s=1), part(1, 300, 300)
    (cause,) = causes(*now, earlier=sample(20, part(0, 100, 1_500), part(1, 100, 300)))
    assert cause.title == "Catching up, in about 1m 0s"


def test_rates_are_measured_from_the_first_sample_with_a_commit() -> None:
    earlier = sample(30, part(0, None, 3_500)) + sample(20, part(0, 100, 4_000))
    assert verdict(part(0, 300, 5_000, commit_s=1), earlier=earlier) == "warning slow"


def test_hot_partition() -> None:
    now = part(0, 300, 5_000, commit_s=1), part(1, 50, 50)
    assert verdict(*now, earlier=sample(20, part(0, 100, 4_000), part(1, 30, 30))) == "warning hot-partition"
    assert "t-0 has 100% of the lag." in causes(*now)[0].evidence


def test_fast_group_with_backdated_records_keeps_up() -> None:
    assert verdict(part(0, 9_000, 9_100, commit_s=1), earlier=sample(20, part(0, 100, 200))) == "ok keeping-up"


@pytest.mark.parametrize(("seconds", "events"), [(3, []), (20, [event("reset", 10, None)])], ids=["brief", "reset"])
def test_rates_are_not_measured_briefly_or_across_a_reset(seconds: int, events: list[GroupEvent]) -> None:
    before = sample(seconds, part(0, 290, 4_000))
    assert verdict(part(0, 300, 5_000, commit_s=1), earlier=before, events=events) == "notice behind"
