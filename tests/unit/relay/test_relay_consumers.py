"""Which consumer of a queue receives each message."""

from __future__ import annotations

import random

import pytest

from logcluster.core.relay.consumers import QueueConsumers
from logcluster.model.errors import QueueInExclusiveUse


def with_credit(*, is_single_active: bool = False, **credit: int) -> QueueConsumers[str]:
    consumers: QueueConsumers[str] = QueueConsumers(is_single_active=is_single_active)
    for key, count in credit.items():
        consumers.add(key)
        consumers.grant(key, count)
    return consumers


def test_idle_consumers_alternate_within_and_across_calls() -> None:
    consumers = with_credit(a=100, b=100)
    assert consumers.deal(range(5)) == {"a": [0, 2, 4], "b": [1, 3]}
    consumers.grant("b", 1)
    assert [consumers.deal([item]) for item in (5, 6)] == [{"b": [5]}, {"a": [6]}]


def test_nobody_receives_more_than_its_credit() -> None:
    consumers = with_credit(a=1, b=3, c=5)
    consumers.withdraw("c")
    assert consumers.deal(range(10)) == {"a": [0], "b": [1, 2, 3]}
    assert consumers.credit == 0


def test_a_lower_priority_receives_only_what_the_higher_one_has_no_credit_for() -> None:
    consumers = with_credit(low=10)
    consumers.add("high", priority=5)
    consumers.grant("high", 2)
    assert consumers.deal(range(3)) == {"high": [0, 1], "low": [2]}


def test_an_exclusive_consumer_is_alone() -> None:
    consumers = with_credit(a=1)
    with pytest.raises(QueueInExclusiveUse):
        consumers.add("b", is_exclusive=True)
    consumers.remove("a")
    consumers.add("b", is_exclusive=True)
    with pytest.raises(QueueInExclusiveUse):
        consumers.add("c")
    consumers.remove("b")
    consumers.add("c")
    assert list(consumers) == ["c"]


def test_a_single_active_consumer_is_replaced_only_when_it_leaves() -> None:
    consumers = with_credit(is_single_active=True, a=1, b=5, c=5)
    assert consumers.deal(range(3)) == {"a": [0]}
    consumers.remove("a")
    assert consumers.deal(range(2)) == {"b": [0, 1]}
    consumers.activate("c")
    assert (consumers.credit, consumers.deal([7])) == (5, {"c": [7]})
    with pytest.raises(QueueInExclusiveUse):
        consumers.add("d", is_exclusive=True)


@pytest.mark.parametrize("seed", range(20))
def test_dealing_a_run_equals_dealing_one_message_at_a_time(seed: int) -> None:
    rng = random.Random(seed)
    together, singly = with_credit(), with_credit()
    for _ in range(100):
        key, count, priority = rng.choice("abcde"), rng.randrange(12), rng.randrange(2)
        for consumers in (together, singly):
            if key not in consumers:
                consumers.add(key, priority=priority)
            elif count == 0:
                consumers.remove(key)
            consumers.grant(key, count)
        items = range(rng.choice([0, 0, 1, 3, 20]))
        expected: dict[str, list[int]] = {}
        for item in items:
            for receiver in singly.deal([item]):
                expected.setdefault(receiver, []).append(item)
        assert together.deal(items) == expected
        assert together.credit == sum(together.credit_of(one) for one in together)


@pytest.mark.parametrize(
    ("priority", "is_even", "is_blocked", "count"),
    [(0, True, False, 0), (0, False, False, 5), (1, False, False, 0), (1, True, True, 5), (-1, True, False, 5)],
)
def test_who_waits_for_a_consumer_with_a_reserve(priority: int, is_even: bool, is_blocked: bool, count: int) -> None:
    consumers: QueueConsumers[str] = QueueConsumers()
    consumers.add("starved", priority=priority)
    consumers.add("other")
    consumers.set_reserve("starved", 10, is_blocked=is_blocked)
    consumers.grant("other", 5)
    assert (consumers.count_in_turn(9, is_even=is_even), consumers.room) == (count, 15)
    consumers.remove("starved")
    assert (consumers.count_in_turn(9, is_even=is_even), consumers.room) == (5, 5)
