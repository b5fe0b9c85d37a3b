"""Rates over a sequence of snapshots, and their history."""

from __future__ import annotations

from dataclasses import replace

import pytest
from support.snapshots import EPOCH_MS, snapshot, topic

from logcluster.apps.overview import history as histories
from logcluster.apps.overview.baseline import Baseline
from logcluster.apps.overview.history import History
from logcluster.apps.overview.snapshot import GroupSnapshot, LogState, Rights
from logcluster.apps.overview.steps import ITEMS_PER_STEP, at_once
from logcluster.apps.overview.view import compare_in_steps, compare_snapshots
from logcluster.model.ids import TopicPartition


class Recorder:
    """Evaluates snapshots as the monitor does."""

    def __init__(self):
        self.baseline, self.history = Baseline(window_ms=4_000), History()

    def add(self, *arguments, **fields):
        now = snapshot(*arguments, **fields)
        view = compare_snapshots(at_once(self.baseline.advance(now)), now)
        at_once(self.history.record(now, view))
        return view.topics[0]

    def values(self, kind="topic", name="orders", measure="records_in"):
        return [value for _, value in self.history.series(kind, name, measure)]


def test_a_reading_that_is_carried_over_keeps_its_rate():
    recorder = Recorder()
    recorder.add(0, ends={"orders": 0})
    assert recorder.add(10_000, ends={"orders": 100}).records_per_second == 10
    assert recorder.add(15_000, ends={"orders": 100}, read_ms=10_000).records_per_second == 10
    assert recorder.add(20_000, ends={"orders": 300}).records_per_second == 20


def test_a_sample_right_after_another_is_compared_with_an_older_one():
    recorder = Recorder()
    recorder.add(0, ends={"orders": 0})
    assert recorder.add(100, ends={"orders": 0}).records_per_second is None
    recorder.add(5_000, ends={"orders": 51})
    assert recorder.add(5_100, ends={"orders": 51}).records_per_second == 10


def test_a_topic_that_becomes_visible_to_a_limited_user_is_not_counted_from_zero():
    recorder, rights = Recorder(), Rights(sees_all=False)
    recorder.add(0, topics=[topic("other")], rights=rights)
    assert recorder.add(5_000, ends={"orders": 10**9}, rights=rights).records_per_second is None


@pytest.mark.parametrize(
    ("later", "rate"),
    [
        (LogState(b"1", 1, 0, 20, 600, 5_000), 100),
        (LogState(b"1", 1, 5, 20, 600, 5_000), None),
        (LogState(b"1", 1, 0, 20, 50, 5_000), None),
        (LogState(b"1", 2, 0, 20, 600, 5_000), None),
    ],
    ids=["grown", "retention", "compaction", "another leader"],
)
def test_without_metrics_the_byte_rate_is_the_growth_of_the_log(later, rate):
    recorder, name = Recorder(), TopicPartition("orders", 0)
    recorder.add(0, logs={name: LogState(b"1", 1, 0, 10, 100, 0)})
    assert recorder.add(5_000, logs={name: later}).bytes_per_second == rate


def test_unknown_values_failed_samples_and_long_pauses_are_gaps():
    recorder = Recorder()
    for at_ms, end in ((0, 0), (5_000, 5), (10_000, None), (15_000, 15), (20_000, 20)):
        recorder.add(at_ms, ends=None if end is None else {"orders": end})
    recorder.history.record_gap(25_000)
    recorder.add(30_000, ends={"orders": 30})
    recorder.add(630_000, ends={"orders": 630})
    assert recorder.values() == [1, None, None, 1, None, 1, None, 1]


def test_a_recreated_topic_starts_afresh():
    recorder = Recorder()
    for at_ms in (0, 5_000, 10_000):
        recorder.add(at_ms, ends={"orders": at_ms // 1_000})
    for at_ms in (15_000, 20_000):
        recorder.add(at_ms, topics=[topic(topic_id=b"2")], ends={"orders": (at_ms - 10_000) // 100})
    assert recorder.values() == [10, 10]


def test_another_cluster_at_the_same_address_starts_afresh():
    recorder = Recorder()
    for at_ms in (0, 5_000):
        recorder.add(at_ms, ends={"orders": 0})
    assert recorder.add(10_000, ends={"orders": 500}, cluster_id="other").records_per_second is None
    assert recorder.values() == []


def test_a_missing_subject_has_a_gap_and_is_later_forgotten():
    recorder = Recorder()
    recorder.add(0, ends={"orders": 0})
    recorder.add(5_000, ends={"orders": 0})
    recorder.add(10_000, topics=[topic("other")])
    assert recorder.values() == [0, None]
    recorder.add(10_000 + histories.ABSENCE_MS_MAX, topics=[topic("other")])
    assert recorder.values() == []


def test_only_the_last_hour_is_kept_and_an_idle_topic_costs_one_point():
    recorder = Recorder()
    for number in range(300):
        recorder.add(number * 30_000, topics=[topic(), topic("idle")], ends={"orders": number**2, "idle": 0})
    points = recorder.history.series("topic", "orders", "records_in")
    assert (len(points), points[-1][0] - points[0][0]) == (121, histories.SPAN_MS)
    assert recorder.values(name="idle") == [0] * 121
    assert recorder.history.point_count < 2 * 125, "the busy topic and the cluster's total"


def test_many_busy_topics_are_recorded_less_often(monkeypatch):
    monkeypatch.setattr(histories, "POINTS_MAX", 600)
    recorder, topics = Recorder(), [topic(f"t{number}") for number in range(10)]
    for number in range(300):
        recorder.add(number * 15_000, topics=topics, ends={one.name: number**2 for one in topics})
    assert 300 <= recorder.history.point_count <= 600


def test_times_stay_in_order_when_the_wall_clock_is_set_back():
    recorder = Recorder()
    recorder.add(0)
    recorder.add(5_000, time_ms=EPOCH_MS - 60_000)
    assert [time_ms - EPOCH_MS for time_ms, _ in recorder.history.series("cluster", "", "lag")] == [-65_000, -60_000]


def test_an_unknown_lag_is_not_a_total_of_zero():
    recorder = Recorder()
    recorder.add(0)
    recorder.add(5_000, groups=(GroupSnapshot(group="g", state="stable", member_count=1, at_ms=0),))
    assert recorder.values("cluster", "", "lag") == [0, None]


def test_a_misspelled_measure_is_an_error():
    with pytest.raises(ValueError, match="no measure 'records'"):
        History().series("topic", "orders", "records")


def test_many_topics_are_evaluated_in_many_steps():
    topics = [topic(f"t{number}") for number in range(10 * ITEMS_PER_STEP)]
    now = snapshot(topics=topics, ends={one.name: 0 for one in topics})
    for steps in (
        Baseline().advance(now),
        compare_in_steps(now, now),
        History().record(now, compare_snapshots(now, now)),
    ):
        assert len(list(steps)) >= 10


def test_topics_with_many_partitions_are_evaluated_in_many_steps():
    partitions = tuple(replace(topic().partitions[0], partition=number) for number in range(ITEMS_PER_STEP))
    now = snapshot(topics=[replace(topic(f"t{number}"), partitions=partitions) for number in range(10)])
    assert len(list(compare_in_steps(now, now))) >= 10
