"""Queues: each record ends exactly one way, one worker has it at a time, and nothing is forgotten."""

from __future__ import annotations

import pytest
from hand_made import KEY, HandMade, HandMadeQueue


def queue(count: int = 3) -> HandMadeQueue:
    return HandMadeQueue(count)


# -- sound histories --------------------------------------------------------------------------------------------------


def test_a_queue_at_work() -> None:
    made = queue(5).done(0)
    made.give("a", 1).say("a", "release", 1)
    made.give("b", 1, 2, failures=1).say("b", "return", 1, 2)
    made.give("b", 1, 3, failures=1).say("b", "renew", 1, 3).say("b", "accept", 1, 3)
    made.give("a", 2).say("a", "reject", 2)
    for number in range(3):
        made.give("a", 3, number + 1, failures=number).say("a", "release", 3, number + 1)
    made.done(4)
    report = made.over((2, "rejected", 1), (3, "failed", 3)).report()
    assert report.names == []
    counts = {"jobs": 5, "deliveries": 9, "accepted": 3, "rejected": 1, "failed": 2, "given_up": 2}
    assert report.metrics["queues"] == {"g": counts}


def test_what_was_in_flight_when_the_leader_died_comes_again_with_the_same_count() -> None:
    made = queue(1).give("a", 0).give("b", 0, epoch=2)
    # Nobody else has it after that, so the late accept counts, and the other one is no news.
    assert made.say("b", "return", 0, epoch=2).say("a", "accept", 0, epoch=2).over().names() == []


def test_a_leader_that_does_not_know_its_successor_may_hand_out_what_is_accepted() -> None:
    made = queue(1).give("a", 0, epoch=2).say("a", "accept", 0, epoch=2)
    assert made.give("b", 0, epoch=1).over().names() == []


def test_an_answer_that_is_late_proves_nothing() -> None:
    made = queue(1)
    asked_ms = made.now_ms
    made.say("a", "accept", 0)
    assert made.give("b", 0, 2, asked_ms=asked_ms).over().names() == []


def test_an_accept_of_unknown_outcome_may_have_finished_the_record_or_not() -> None:
    assert queue(1).give("a", 0).say("a", "accept", 0, outcome="info").over().names() == []
    made = queue(1).give("a", 0).say("a", "accept", 0, outcome="info")
    assert made.give("b", 0, 2).say("b", "accept", 0, 2).over().names() == []


# -- ends -------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("kind", "name"), [("accept", "acked-redelivered"), ("reject", "rejected-redelivered")])
def test_a_finished_record_comes_again(kind: str, name: str) -> None:
    assert queue(1).give("a", 0).say("a", kind, 0).give("b", 0, 2).names() == [name]
    # Whatever was answered before a leader began, it knows: however late anybody heard of either.
    made = queue(1)
    made.give("b", 0, epoch=2).say("a", kind, 0, epoch=1)
    assert made.names() == [name]


def test_a_record_ends_twice() -> None:
    made = queue(1).give("a", 0).say("a", "accept", 0)
    assert made.say("b", "reject", 0).names() == ["ended-twice"]
    made = queue(1).give("a", 0).say("a", "release", 0).say("b", "accept", 0)
    assert made.over((0, "failed", 3)).names() == ["ended-twice"]
    made = queue(1).give("a", 0).say("a", "reject", 0)
    assert made.over((0, "rejected", 1), (0, "rejected", 1)).names() == ["ended-twice"]


def test_an_accept_overrules_the_release_of_its_delivery() -> None:
    assert queue(1).give("a", 0).say("a", "release", 0).say("a", "accept", 0).names() == ["ended-twice"]
    made = queue(1).give("a", 0).say("a", "release", 0).give("b", 0, 2, failures=1).say("b", "accept", 0, 2)
    assert made.say("a", "accept", 0).names() == []


def test_a_queue_forgets_after_some_hundred_records_that_they_were_not_accepted() -> None:
    made = queue(202)
    for offset in range(202):
        made.give("a", offset).say("a", "reject", offset)
    assert made.say("b", "accept", 0).names() == []


# -- who has it -------------------------------------------------------------------------------------------------------


def test_two_workers_have_the_same_delivery() -> None:
    assert queue(1).give("a", 0).give("b", 0).names() == ["double-acquire"]


@pytest.mark.parametrize("kind", ["release", "return", "reject", "renew"])
def test_a_delivery_is_settled_after_another_one_has_begun(kind: str) -> None:
    made = queue(1).give("a", 0).give("b", 0, 2).say("a", kind, 0).say("b", "accept", 0, 2)
    assert "non-holder-settled" in made.names()
    made = queue(1).give("a", 0).give("b", 0, 2).say("a", kind, 0, outcome="fail").say("b", "accept", 0, 2)
    assert made.names() == []


def test_deliveries_and_failures_are_counted() -> None:
    assert queue(1).give("a", 0, 2).give("b", 0, 1, epoch=2).names() == ["delivery-count"]
    assert queue(1).give("a", 0, 2).give("b", 0, 1).names() == ["delivery-count"]
    assert queue(1).give("a", 0, 3, failures=2).give("b", 0, 4, failures=1).names() == ["delivery-count"]
    assert queue(1).give("a", 0, 4, failures=3).say("a", "accept", 0, 4).over(limit=3).names() == ["delivery-count"]
    # What one leader has counted, the next one knows.
    made = queue(1).give("a", 0).say("a", "release", 0)
    assert made.give("b", 0, 1, epoch=2).names() == ["delivery-count"]


# -- order by key -----------------------------------------------------------------------------------------------------


def test_records_of_one_key_come_one_after_the_other() -> None:
    made = queue(3).give("a", 0, record_key="k").give("b", 1, record_key="other")
    made.say("a", "accept", 0).give("c", 2, record_key="k").say("c", "accept", 2).say("b", "accept", 1)
    assert made.over().names() == []


def test_two_records_of_one_key_are_in_flight() -> None:
    made = queue(2).give("a", 0, record_key="k").give("b", 1, record_key="k")
    assert made.say("a", "accept", 0).say("b", "accept", 1).names() == ["key-order"]


def test_an_earlier_record_comes_after_its_successor() -> None:
    made = queue(2).give("a", 0, record_key="k").say("a", "release", 0).give("b", 1, record_key="k")
    assert made.give("c", 0, 2, failures=1, record_key="k").names() == ["key-order"]
    assert queue(2).give("b", 1, record_key="k").give("c", 0, epoch=2, record_key="k").names() == ["key-order"]
    # The older leader does not know what is finished by now.
    made = queue(2).give("a", 0, record_key="k", epoch=2).say("a", "accept", 0, epoch=2)
    assert made.give("b", 1, record_key="k", epoch=2).give("c", 0, record_key="k").names() == []


# -- what is given ----------------------------------------------------------------------------------------------------


def test_a_worker_is_given_what_is_not_there() -> None:
    made = queue(0).txn(("send", [KEY, 0, "x"]), outcome="fail")
    assert isinstance(made, HandMadeQueue)
    assert made.give("a", 0, value="x").names() == ["aborted-delivery"]
    assert queue(1).give("a", 1, value="never").names() == ["aborted-delivery"]
    assert queue(2).give("a", 0, value="v1").say("a", "accept", 0).done(1).over().names() == ["aborted-delivery"]


# -- the end ----------------------------------------------------------------------------------------------------------


def test_a_queue_forgets_a_record() -> None:
    assert queue(3).done(0, 2).over().names() == ["lost-job"]
    made = queue(1).give("a", 0).say("a", "accept", 0, outcome="fail")
    assert made.over().names() == ["lost-job"]
    assert queue(3).done(0, 2).over((1, "expired", 0)).names() == []


def test_a_queue_gives_a_record_up_too_early() -> None:
    made = queue(1).give("a", 0).say("a", "release", 0)
    assert made.over((0, "failed", 1)).names() == ["early-end"]
    assert queue(1).give("a", 0).over((0, "rejected", 1)).names() == ["early-end"]


def test_something_is_left_at_the_end() -> None:
    assert queue(3).done(0, 1).over(left=(2,)).names() == ["queue-stuck"]


def test_a_history_of_queues_that_says_too_little() -> None:
    made = HandMade().do("deliver", {KEY: [[0, "x"]]}, group="g")
    assert made.names() == ["malformed-history"]
    assert HandMade().do("settle", {KEY: [0]}).names() == ["malformed-history"]
