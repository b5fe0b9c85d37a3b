"""The pure parts of the pages of groups: the form and plan of a reset, trend badges, and earlier samples."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from logcluster.apps.console.fields import Fields, InvalidInput
from logcluster.apps.console.pages.groups.labels import trend_badge
from logcluster.apps.console.pages.groups.reset_forms import (
    decode_plan,
    effect_of,
    encode_plan,
    reset_partitions,
    target_text,
)
from logcluster.apps.overview.lag_samples import PARTITIONS_MAX, RecentSamples, observed_samples
from logcluster.apps.overview.rows import GroupRow
from logcluster.apps.overview.snapshot import GroupSnapshot
from logcluster.apps.overview.view import _group_row
from logcluster.client.admin.group_descriptions import OffsetChange, Shift
from logcluster.client.admin.lag import LagSample, LagTotal, LagTrend, PartitionLag

FACTS: Any = SimpleNamespace(members=(), offsets=[SimpleNamespace(topic=topic, partition=1) for topic in "ab"])
LAG = PartitionLag(topic="t", partition=0, committed=5, log_start_offset=0, end_offset=9, records=4, seconds=1)


def change(before: int | None, after: int, **others: Any) -> OffsetChange:
    values = {"topic": "a.b-c", "partition": 0, "log_start_offset": 10, "end_offset": 50}
    return OffsetChange(before=before, after=after, **values | others)


@pytest.mark.parametrize(
    ("before", "after", "effect"),
    [(20, 25, (5, 0)), (20, 10, (0, 10)), (3, 10, (0, 0)), (3, 12, (2, 0)), (90, 48, (0, 2)), (None, 50, (0, 0))],
)
def test_effect_counts_only_offsets_within_the_log(before: int | None, after: int, effect: tuple[int, int]) -> None:
    assert effect_of(change(before, after)) == effect


def test_plan_survives_the_form() -> None:
    changes = [change(None, 1, topic_id=b"\x01" * 16), change(-1, 0, topic="z"), change(0, 7, topic="z", partition=3)]
    decoded = decode_plan(encode_plan(changes))
    assert [(one, one.topic_id) for one in decoded] == [(one, one.topic_id) for one in changes]


@pytest.mark.parametrize("values", [[], ["t:"], ["t 0:1:2"], ["t:f 0:1:2"], ["t: 0:1:-2"], ["t: 0:1:" + "9" * 19]])
def test_malformed_plan_is_refused(values: list[str]) -> None:
    with pytest.raises(InvalidInput, match="valid plan"):
        decode_plan(values)


def test_partitions_of_a_reset() -> None:
    assert reset_partitions(Fields(), FACTS, "end") == {"a": None, "b": None}
    assert reset_partitions(Fields.parse(b"topic=b"), FACTS, Shift(1)) == {"b": [1]}
    assert reset_partitions(Fields.parse(b"topic=a&partitions=0, 3-5"), FACTS, "end") == {"a": [0, 3, 4, 5]}
    with pytest.raises(InvalidInput, match="choose the topic"):
        reset_partitions(Fields.parse(b"partitions=0"), FACTS, "end")


@pytest.mark.parametrize("text", ["x", ",", "5-3", "-1", "0-999999999", "٣"])
def test_malformed_partitions_are_refused(text: str) -> None:
    with pytest.raises(InvalidInput, match="not a valid partition"):
        reset_partitions(Fields([("topic", "a"), ("partitions", text)]), FACTS, "end")


@pytest.mark.parametrize(
    ("records", "seconds", "members", "direction", "badge"),
    [
        (None, None, 1, "unknown", ("Unknown", "")),
        (0, 0, 0, "none", ("Caught up", "ok")),
        (1, None, 1, "stalled", ("Behind", "")),
        (90, 3, 1, "growing", ("Keeping up", "ok")),
        (90, 99, 1, "growing", ("Growing", "warning")),
        (90, 99, 1, "stalled", ("Stalled", "danger")),
        (90, 99, 0, "stalled", ("Not running", "warning")),
        (90, 99, 0, "shrinking", ("Catching up", "info")),
    ],
)
def test_trend_badge(records: int, seconds: float, members: int, direction: Any, badge: tuple[str, str]) -> None:
    total = LagTotal(records=records, seconds=seconds, unknown_count=0)
    row = GroupRow(group="g", state="stable", members=members, total=total, trend=LagTrend(direction=direction))
    assert trend_badge(row) == badge


@pytest.mark.parametrize(
    ("records", "partitions", "label"),
    [(0, 1, "Caught up"), (0, 2, "Partly unknown"), (1, 1, "Nearly caught up"), (2, 1, "Not running")],
)
def test_list_allows_for_unused_partitions_and_markers(records: int, partitions: int, label: str) -> None:
    lags = (replace(LAG, records=records, seconds=None),)
    topics: Any = {"t": SimpleNamespace(partitions=range(partitions))}
    row = _group_row(None, GroupSnapshot(group="g", state="empty", member_count=0, at_ms=1, lags=lags), topics)
    assert trend_badge(row)[0] == label


def test_target_of_a_reset_in_words() -> None:
    queries = b"to=beginning", b"to=end", b"to=offset&offset=7", b"to=shift&shift=-3", b"to=shift&shift=3"
    texts = [target_text(Fields.parse(query)) for query in queries]
    assert texts == ["to the beginning", "to the end", "to offset 7", "back by 3", "forward by 3"]


def test_group_without_offsets_needs_a_topic() -> None:
    facts: Any = SimpleNamespace(members=(), offsets=())
    assert reset_partitions(Fields.parse(b"topic=a"), facts, "end") == {"a": None}
    with pytest.raises(InvalidInput, match="name the topic"):
        reset_partitions(Fields(), facts, "end")


def test_recent_samples_are_spaced_and_expire() -> None:
    recent = RecentSamples()
    for at_ms in range(0, 100_001, 1_000):
        earlier = recent.add("g", LagSample(at_ms=at_ms, lags=(LAG,)))
    assert [sample.at_ms for sample in earlier] == list(range(30_000, 100_000, 10_000))


def test_recent_samples_forget_the_oldest_group_when_full() -> None:
    recent, large = RecentSamples(), LagSample(at_ms=0, lags=(LAG,) * (PARTITIONS_MAX // 2))
    for group in "abc":
        recent.add(group, large)
    assert (len(recent.add("c", large)), len(recent.add("a", large))) == (1, 0)


def test_history_without_progress_extends_the_monitors_readings() -> None:
    before, now = (GroupSnapshot(group="g", state="", member_count=1, at_ms=at, lags=(LAG,)) for at in (80, 100))
    observation: Any = SimpleNamespace(
        snapshot=SimpleNamespace(at_ms=100, time_ms=1_100, groups=(now,)), earlier_groups=(before,)
    )

    def samples(*rates: float | None) -> list[tuple[int, int | None]]:
        found = observed_samples(observation, "g", list(zip((900, 1_000, 1_100), rates, strict=True)))
        return [(sample.at_ms, sample.lags[0].end_offset) for sample in found]

    assert samples(3, 0, 0) == [(1_000, None), (1_080, 9), (1_100, 9)]
    assert samples(0, 0, 3) == samples(0, None, 0) == [(1_080, 9), (1_100, 9)]
