"""Topics with many partitions are made in pieces, and added at once as if their records had been replayed."""

from __future__ import annotations

import pytest
from support.core.controller_bench import Bench

from logcluster.core.controller.requests import CreatePartitions, CreateTopics, DeleteTopics, NewTopic
from logcluster.core.controller.state import PARTITIONS_PER_STEP
from logcluster.core.controller.user_shares import UserShare
from logcluster.core.metadata.records import PartitionRecord
from logcluster.model.errors import LimitExceeded, TopicAlreadyExists
from logcluster.model.invariants import InvariantViolation
from logcluster.model.limits import PARTITIONS_PER_TOPIC_MAX
from logcluster.model.steps import run_all


def request(*topics, **options):
    return CreateTopics(topics=tuple(NewTopic(name=name, **fields) for name, fields in topics), **options)


MANY = request(("a", {"partitions": 700, "config": {"retention.ms": "5"}}), ("b", {"partitions": 3}))


def test_what_was_prepared_makes_the_same_state_as_its_records():
    made, replayed = Bench(5), Bench(5)
    for bench in (made, replayed):
        bench.topic("c")
        bench.fence(4)
    prepared = run_all(made.controller.preparing(MANY))
    delta = made.controller.add_topics(prepared, index=99, term=2)
    expected = replayed.controller.replay(prepared.result.records, index=99, term=2)
    assert made.image == replayed.image
    assert delta == expected
    made.controller.check()


def test_no_piece_is_large():
    bench = Bench(5)
    pieces = bench.controller.preparing(request(("a", {"partitions": 2_000})))
    costs = list(pieces)
    assert max(costs) <= PARTITIONS_PER_STEP
    assert sum(costs) >= 3 * 2_000, "a place, a record and its application for each"


def test_the_largest_topic_is_possible():
    (result,) = Bench(3).do(request(("a", {"partitions": PARTITIONS_PER_TOPIC_MAX})))
    assert result.error is None
    assert result.partitions == PARTITIONS_PER_TOPIC_MAX


@pytest.mark.parametrize("change", ["fence", "topic"])
def test_what_was_prepared_for_another_state_is_not_added(change):
    bench = Bench(4)
    prepared = run_all(bench.controller.preparing(MANY))
    assert prepared.is_current(bench.controller.state)
    bench.topic("other")
    assert prepared.is_current(bench.controller.state)
    bench.fence(1) if change == "fence" else bench.topic("a")
    assert not prepared.is_current(bench.controller.state)
    with pytest.raises(InvariantViolation):
        bench.controller.add_topics(prepared, index=99, term=2)
    again = run_all(bench.controller.preparing(MANY))
    assert isinstance(again.result.response[0].error, TopicAlreadyExists) == (change == "topic")


def test_a_topic_grows_in_entries_of_bounded_size_and_stays_balanced():
    bench = Bench(4, changes_per_entry_max=10)
    bench.do(request(("a", {"partitions": 3, "replication_factor": 2})))
    first = len(bench.log)
    result = bench.do(CreatePartitions(topic="a", partitions=36))
    assert result.partitions == 36
    added = [sum(isinstance(record, PartitionRecord) for record in records) for _, records in bench.log[first:]]
    assert added == [10, 10, 10, 3]
    assert [bench.controller.state.preferred_count(broker_id) for broker_id in range(4)] == [9] * 4
    assignments = tuple((index % 4, (index + 1) % 4) for index in range(25))
    bench.do(CreatePartitions(topic="a", partitions=61, assignments=assignments))
    parts = bench.image.topic_by_name("a").partitions
    assert tuple(parts[36 + index].replicas for index in range(25)) == assignments


def test_topics_with_many_partitions_are_deleted_one_after_another():
    bench = Bench(3, changes_per_entry_max=2)
    names = tuple(f"t{number}" for number in range(5))
    for name in names:
        bench.do(request((name, {"partitions": 12})))
    first = len(bench.log)
    results = bench.do(DeleteTopics(names=(*names, "unknown", "t0")))
    assert [result.name for result in results] == [*names, "unknown", "t0"]
    assert [result.error is None for result in results] == [True] * 5 + [False] * 2
    assert [len(records) for _, records in bench.log[first:]] == [2, 2, 1]
    assert bench.controller.state.hosted_count(0) == 0


@pytest.mark.parametrize("size", [{"partitions": 6}, {"config": {"retention.ms": "10000".ljust(3_000_000)}}])
def test_topics_that_are_created_together_or_meanwhile_count_toward_the_share(size):
    bench, share = Bench(3), UserShare("ann", 10)
    prepared = run_all(bench.controller.preparing(request(("a", size), share=share)))
    first, second = bench.do(request(("b", size), ("c", size), share=share))
    assert first.error is None and isinstance(second.error, LimitExceeded)
    assert not prepared.is_current(bench.controller.state)
