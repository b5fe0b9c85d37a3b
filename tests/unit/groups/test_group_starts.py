"""The start offsets that the coordinator stores for partitions without a commit."""

from dataclasses import replace

import pytest
from support.core.group_bench import Bench

from logcluster.core.coordinators.groups.records import KnownTopic, OffsetRecord
from logcluster.core.coordinators.groups.starts import DISCOVERY_MS, Bounds
from logcluster.core.coordinators.restored import restore_offsets
from logcluster.wire.group_records import GroupRecordCodec


def prepare(bench, text, start):
    times = bench.now_ms, bench.wall_ms
    return bench.accept(bench.coordinator.prepare_starts(bench.group, sorted(bench.parts(text)), start, *times))


def store(bench, word, bounds, start):
    found = {bench.part(word): Bounds(*bounds)}
    bench.accept(bench.coordinator.store_starts(bench.group, found, start, bench.now_ms, bench.wall_ms))


def test_only_what_is_created_after_the_subscription_starts_at_zero():
    bench = Bench(t=1, log_old=1, other=1)
    bench.join("a", "t", "awaited", regex="log_.*")
    assert bench.fetch() == {}
    bench.fail_over()
    bench.topics.grow("t", 2)
    bench.topics.create("awaited", 1)
    bench.topics.create("log_new", 1)
    bench.join("b", "other")
    assert bench.fetch() == {"awaited-0": 0, "log_new-0": 0, "t-1": 0}
    bench.topics.create("other", 1)
    bench.look_at_topics()
    assert bench.fetch("other-0") == {"other-0": 0}


@pytest.mark.fails_without("added-partition-start")
@pytest.mark.parametrize("occasion", ["join", "commit", "fetch", "sweep"])
def test_a_partition_that_is_added_during_a_pause_starts_at_zero(occasion):
    bench = Bench(t=2)
    bench.commit(None, "t-0", 5)
    bench.topics.grow("t", 3)
    {
        "join": lambda: bench.join("a", "t"),
        "commit": lambda: bench.commit(None, "t-0", 5),
        "fetch": lambda: prepare(bench, "t-2", "unknown"),
        "sweep": bench.sweep,
    }[occasion]()
    assert bench.fetch() == {"t-0": 5, "t-2": 0}
    if occasion != "join":
        bench.delete_offsets(("t", None, 2))
        bench.sweep()
        assert bench.fetch() == {"t-0": 5}


def test_a_group_of_an_earlier_release_takes_its_topics_as_old():
    bench = Bench(t=2)
    bench.join("a", regex="t")
    bench.group.value = replace(bench.group.value, known_topics=None)
    bench.look_at_topics()
    assert bench.fetch() == {}


def test_neither_a_forbidden_topic_nor_a_restored_one_gets_offsets():
    bench = Bench()
    bench.join("a", regex=".*", principal="ann")
    bench.topics.forbidden.add(("ann", "secret"))
    bench.topics.create("secret", 1)
    restored = bench.topics.create("restored", 1)
    bench.topics.is_copy = lambda topic_id: topic_id == restored
    bench.look_at_topics()
    assert bench.fetch() == {}


def test_restored_offsets_do_not_make_their_topic_new():
    bench = Bench(t=2)
    bench.commit(None, "t-0", 5)
    offset = bench.group.offsets[bench.part("t-0")]
    bench.topics.create("t", 2)
    restored = OffsetRecord(group="g", partition=bench.part("t-0"), value=offset)
    sizes = {"t": KnownTopic(topic_id=restored.partition.topic_id, partitions=2)}
    bench.accept(restore_offsets(bench.group, [restored], sizes, bench.wall_ms))
    bench.join("a", "t")
    assert bench.fetch() == {"t-0": 5}


def test_a_late_start_goes_back_to_the_join_and_never_replaces_a_commit():
    bench = Bench(t=2, u=1)
    joined_ms = bench.wall_ms
    bench.join("a", "t")
    assert prepare(bench, "t-0 u-0", "latest") == {bench.part("t-0"): joined_ms}
    bench.pass_time(5_000)
    bench.fail_over()
    assert prepare(bench, "t-0", "latest") == {bench.part("t-0"): joined_ms}
    bench.commit("a", "t-1", 2)
    for word in ("t-0", "t-1"):
        store(bench, word, (0, 7, 9), "latest")
    assert bench.fetch() == {"t-0": 7, "t-1": 2}


@pytest.mark.parametrize(
    ("bounds", "stored"),
    [((0, 0, 0), 0), ((5, 5, 5), 5), ((0, 0, 9), 0), ((5, 0, 9), 5), ((0, 9, 9), None), ((5, 3, 9), None)],
)
def test_a_kafka_client_gets_a_start_only_where_its_reset_policy_makes_no_difference(bounds, stored):
    bench = Bench(t=1)
    bench.join("a", "t")
    store(bench, "t-0", bounds, "unknown")
    assert bench.fetch("t-0") == {"t-0": stored}


def test_a_group_without_members_keeps_its_last_subscription():
    bench = Bench(t=1, log_old=1)
    bench.join("a", "t", "awaited", "dropped", regex="log_.*")
    bench.leave("a")
    for name in ("awaited", "dropped", "log_new", "other"):
        bench.topics.create(name, 1)
    bench.sweep()
    bench.fail_over()
    bench.join("b", "t", "awaited", "other", regex="log_.*")
    assert bench.fetch() == {"awaited-0": 0, "log_new-0": 0}


@pytest.mark.parametrize("age_ms", [1_000, 100 * DISCOVERY_MS])
@pytest.mark.parametrize("keeps_topic", [False, True])
def test_a_topic_that_a_kafka_client_adds_is_new_only_if_a_pattern_could_have_missed_it(age_ms, keeps_topic):
    bench = Bench(t=1, u=1)
    began_ms = bench.wall_ms
    bench.join("a", "t")
    bench.pass_time(age_ms)
    bench.leave("a")
    unseen_ms = max(began_ms, bench.wall_ms - DISCOVERY_MS)
    bench.pass_time(5 * DISCOVERY_MS)
    bench.join("b", "u", *["t"] * keeps_topic)
    assert prepare(bench, "u-0", "unknown") == {bench.part("u-0"): unseen_ms if keeps_topic else bench.wall_ms}
    assert prepare(bench, "u-0", "latest") == {bench.part("u-0"): bench.wall_ms}


def test_a_new_topic_is_new_although_the_cleanup_sees_it_before_the_assignment():
    bench = Bench()
    joined_ms = bench.wall_ms
    bench.join("a", regex="t")
    bench.topics.create("t", 1)
    bench.pass_time(1_000)
    bench.sweep()
    bench.look_at_topics()
    bench.beat("a")
    assert prepare(bench, "t-0", "latest") == {bench.part("t-0"): joined_ms}


def test_a_group_whose_offsets_were_deleted_starts_anew():
    bench = Bench(t=1)
    bench.join("a", "t")
    bench.commit("a", "t-0", 5)
    bench.leave("a")
    bench.delete_offsets(("t", None, 0))
    bench.pass_time(1_000)
    bench.join("b", "t")
    for start in ("latest", "unknown"):
        assert prepare(bench, "t-0", start) == {bench.part("t-0"): bench.wall_ms}


def test_the_known_topics_are_stored():
    bench, codec = Bench(t=1), GroupRecordCodec()
    bench.join("a", "t", "missing", regex="u.*")
    for record in bench.store.values():
        assert codec.decode(*codec.encode(record)) == record
