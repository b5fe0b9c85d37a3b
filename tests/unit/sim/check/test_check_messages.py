"""Routed messages: histories that each rule must report, and similar ones that it must allow."""

from __future__ import annotations

from typing import Any

import pytest

from logcluster_sim.check.checker import check
from logcluster_sim.check.history import Event
from logcluster_sim.check.registry import CheckOptions


class History:
    def __init__(self) -> None:
        self.events: list[Event] = []
        self.now_ms = 0

    def add(self, client: str, kind: Any, f: str, value: Any, **meta: Any) -> History:
        self.events.append(Event(len(self.events), self.now_ms * 10**6, client, client, kind, f, value, None, meta))
        return self

    def publish(self, message: str, outcome: str = "ok", queues: tuple[str, ...] = ("q",)) -> History:
        self.add("publisher", "invoke", "publish", message, queues=queues)
        return self.add("publisher", outcome, "publish", message, queues=queues, invoked=len(self.events) - 1)

    def receive(self, message: str, *, redelivered: bool = False, queue: str = "q", by: str = "one") -> History:
        return self.add(by, "ok", "receive", message, queue=queue, redelivered=redelivered)

    def wait(self, duration_ms: int) -> History:
        self.now_ms += duration_ms
        return self

    def end(self, **required: int) -> dict[str, int]:
        self.add("check", "ok", "messages_end", required, pause_ms_max=1_000)
        return check(self.events).counts


def test_a_correct_history_is_counted() -> None:
    history = History().publish("a", "info").publish("a").publish("b").publish("unknown", "info")
    history.receive("a").receive("a").receive("b").receive("b", redelivered=True)
    assert history.end(q=2) == {}
    assert check(history.events).metrics["messages"] == {
        "q": {"confirmed": 2, "resent": 1, "received": 2, "deliveries": 4, "redelivered": 1}
    }


def test_a_confirmed_message_must_reach_each_of_its_queues() -> None:
    assert History().publish("a").end() == {"message-lost": 1}
    assert History().publish("a", queues=("q", "dead")).receive("a").end() == {"message-lost": 1}


def test_a_loss_is_reported_without_the_end_only_if_the_run_had_to_drain() -> None:
    events = History().publish("a").events
    assert "message-lost" not in check(events).counts
    assert "message-lost" in check(events, CheckOptions(drain_required=True)).counts


def test_a_message_must_have_been_published_to_that_queue_before() -> None:
    assert History().receive("a").end() == {"message-phantom": 1}
    assert History().receive("a").publish("a").end() == {"message-phantom": 1}
    assert History().publish("a").receive("a").receive("a", queue="other").end() == {"message-phantom": 1}
    assert History().publish("a", "info").receive("a").end() == {}


@pytest.mark.parametrize(
    ("attempt_count", "receipts", "is_allowed"),
    [
        (1, [("one", False), ("one", False)], False),
        (1, [("one", False), ("two", False)], False),
        (1, [("one", True), ("one", False)], False),
        (1, [("one", True), ("two", False)], True),
        (1, [("one", False), ("two", True), ("one", True)], True),
        (2, [("one", True), ("one", False), ("two", False)], True),
        (2, [("one", False), ("one", False), ("two", False)], False),
    ],
)
def test_each_attempt_explains_one_unflagged_delivery(
    attempt_count: int, receipts: list[tuple[str, bool]], is_allowed: bool
) -> None:
    history = History()
    for _ in range(attempt_count):
        history.publish("a")
    for client, redelivered in receipts:
        history.receive("a", redelivered=redelivered, by=client)
    assert history.end() == ({} if is_allowed else {"message-repeat-unflagged": 1})


def test_the_order_of_a_client_that_reorders_deliveries_proves_nothing() -> None:
    history = History().publish("a")
    for redelivered in (True, False):
        history.add("one", "ok", "receive", "a", queue="q", redelivered=redelivered, reordered=True)
    assert history.end() == {}
    assert history.receive("a").end() == {"message-repeat-unflagged": 1}


def test_too_few_confirms_are_too_little_progress() -> None:
    assert History().end(q=1) == {"message-progress": 1}
    assert History().publish("a").publish("b", "info").receive("a").receive("b").end(q=2) == {"message-progress": 1}


@pytest.mark.parametrize(("pause_ms", "found"), [(500, {}), (501, {"message-progress": 1})])
def test_a_consumer_that_never_resumes_is_reported_although_another_does_its_work(
    pause_ms: int, found: dict[str, int]
) -> None:
    history = History().publish("a").receive("a", by="stuck")
    for message in "bc":
        history.wait(pause_ms).publish(message).receive(message)
    assert history.end() == found


def test_a_publisher_that_gets_no_more_confirms_is_reported() -> None:
    history = History().publish("a").receive("a")
    for message in "bc":
        history.wait(600).publish(message, "info").receive(message)
    assert history.end() == {"message-progress": 1}


def test_silence_after_the_last_publication_is_allowed() -> None:
    assert History().publish("a").wait(5_000).receive("a").wait(5_000).end() == {}
