"""SQS clients: histories that each rule must report, and similar ones that it must allow."""

from __future__ import annotations

from typing import Any
from unittest.mock import patch

import pytest

from chaos.workloads.sqs.queues import content_of, message_of
from logcluster_sim.check import sqs_rules
from logcluster_sim.check.checker import check
from logcluster_sim.check.history import Event
from logcluster_sim.check.sqs_checks import Message

FIFO = "q.fifo"


class History:
    """Of one queue. A message's ID is its number unless `copy` is given, and leases are numbered from 0."""

    def __init__(self, queue: str = "q", receives_max: int = 0) -> None:
        self.events: list[Event] = []
        self.queue, self.receives_max = queue, receives_max
        self.now_ms = self.lease_count = 0

    def add(self, process: str, kind: Any, f: str, value: Any, **meta: Any) -> int:
        self.now_ms += 1
        error = None if kind in ("invoke", "ok") else "error"
        self.events.append(Event(len(self.events), self.now_ms * 10**6, process, "c", kind, f, value, error, meta))
        return len(self.events) - 1

    def begin(self, f: str, value: Any, **meta: Any) -> int:
        return self.add(f"c/{len(self.events)}", "invoke", f, value, **meta)

    def finish(self, invoked: int, outcome: str, value: Any = None, **meta: Any) -> History:
        start = self.events[invoked]
        self.add(start.process, outcome, start.f, start.value if value is None else value, invoked=invoked, **meta)
        return self

    def wait(self, seconds: float) -> History:
        self.now_ms += round(seconds * 1_000)
        return self

    def send(self, *numbers: int, outcome: str = "ok", delay_s: int = 0, copy: str = "", group: str = "g") -> History:
        invoked = self.begin("sqs_send", [[self.queue, group, number] for number in numbers], delay_s=delay_s)
        return self.finish(invoked, outcome, ids=[f"{group}{number}{copy}" for number in numbers])

    def ask(self, visibility_s: int = 10, queue: str = "", source: str = "") -> int:
        limits = {"source": source or self.queue, "receives_max": 0 if queue else self.receives_max}
        return self.begin("sqs_receive", queue or self.queue, visibility_s=visibility_s, **limits)

    def receive(self, *numbers: int, copy: str = "", group: str = "g", asked: int | None = None, **how: Any) -> History:
        first, self.lease_count = self.lease_count, self.lease_count + len(numbers)
        leases = [[str(at), f"{group}{one}{copy}", [self.queue, group, one]] for at, one in enumerate(numbers, first)]
        return self.finish(self.ask(**how) if asked is None else asked, "ok", leases)

    def change(self, lease: int, visibility_s: int, outcome: str = "ok") -> History:
        return self.finish(self.begin("sqs_change", str(lease), visibility_s=visibility_s), outcome)

    def delete(self, *leases: int, outcome: str = "ok") -> History:
        for lease in leases:
            self.finish(self.begin("sqs_delete", str(lease)), outcome)
        return self

    def found(self) -> list[str]:
        return [anomaly.name for anomaly in check(self.events).anomalies]

    def end(self, remaining: int = 0, deliveries_min: int = 0) -> list[str]:
        self.add("end", "ok", "sqs_end", {self.queue: remaining}, deliveries_min=deliveries_min, pause_ms_max=5_000)
        return self.found()


def held(queue: str = "q", receives_max: int = 0) -> History:
    """Message 1 is hidden for 10 s by lease 0."""
    return History(queue, receives_max).send(1).receive(1)


def test_correct_sqs_traffic_is_counted() -> None:
    history = History().send(1, outcome="info").send(1).send(2, delay_s=1).wait(1).receive(1, 2)
    assert history.delete(0).change(1, 0).receive(2).delete(2).end(deliveries_min=3) == []
    counts = {"confirmed": 2, "resent": 1, "delayed": 1, "received": 2, "deliveries": 3, "redelivered": 1}
    assert check(history.events).metrics["messages"] == {"q": counts | {"changed": 1, "deleted": 2}}


def test_an_acknowledged_sqs_message_must_be_delivered_until_it_is_deleted() -> None:
    assert History().send(1).end() == ["sqs-lost"]
    assert held().end() == ["sqs-lost"]
    assert held().wait(11).delete(0, outcome="fail").end() == ["sqs-lost"]
    assert held().delete(0, outcome="info").end() == []
    assert held().wait(11).receive(1, queue="dead").delete(1).end() == []
    assert History().send(1).found() == []


def test_another_copy_does_not_stand_in_for_the_acknowledged_one() -> None:
    assert History().send(1, outcome="info").send(1).receive(1, copy="b").delete(0).end() == ["sqs-lost"]


def test_only_sent_sqs_messages_may_be_delivered() -> None:
    assert History().receive(1).found() == ["sqs-phantom"]
    assert History().receive(1).send(1).found() == ["sqs-phantom"]
    assert History().send(1).receive(1, queue="other", source="other").found() == ["sqs-phantom"]
    assert History().send(1, outcome="info").receive(1).found() == []


@pytest.mark.parametrize(("wait_s", "expected"), [(4.9, ["sqs-early"]), (5, [])])
def test_a_delayed_sqs_message_must_wait(wait_s: float, expected: list[str]) -> None:
    assert History().send(1, delay_s=5).wait(wait_s).receive(1).found() == expected


@pytest.mark.parametrize("queue", ["", "dead"])
@pytest.mark.parametrize(("wait_s", "expected"), [(9.9, ["sqs-early"]), (10, [])])
def test_a_hidden_sqs_message_must_wait(queue: str, wait_s: float, expected: list[str]) -> None:
    assert held().wait(wait_s).receive(1, queue=queue).found() == expected


@pytest.mark.parametrize(
    ("changed_at_s", "visibility_s", "outcome", "received_at_s", "is_early"),
    [
        (5, 20, "ok", 24, True),
        (5, 20, "ok", 25, False),
        (5, 20, "info", 9, True),
        (5, 20, "info", 10, False),
        (11, 20, "ok", 12, True),
        (11, 20, "fail", 12, False),
        (1, 2, "ok", 2, True),
        (1, 2, "ok", 3, False),
        (1, 2, "info", 3, False),
    ],
)
def test_a_visibility_change_counts_as_far_as_it_is_certain(
    changed_at_s: int, visibility_s: int, outcome: str, received_at_s: int, is_early: bool
) -> None:
    history = held().wait(changed_at_s).change(0, visibility_s, outcome).wait(received_at_s - changed_at_s)
    assert history.receive(1).found() == ["sqs-early"] * is_early


def test_a_slow_response_may_be_that_of_an_earlier_lease() -> None:
    history = History().send(1)
    slow = history.ask()
    assert history.wait(10).receive(1).delete(0).receive(1, asked=slow).found() == []


def test_a_message_that_was_deleted_in_time_must_not_return() -> None:
    assert held().delete(0).wait(11).receive(1).found() == ["sqs-undeleted"]
    assert held().change(0, 20).wait(15).delete(0).wait(6).receive(1, queue="dead").found() == ["sqs-undeleted"]
    assert held().delete(0, outcome="info").wait(11).receive(1).found() == []
    assert held().wait(10).delete(0).receive(1).found() == ["sqs-undeleted"]
    assert held(FIFO).wait(10).delete(0).receive(1).found() == []


def test_a_fifo_group_must_keep_its_order() -> None:
    def sent() -> History:
        return History(FIFO).send(1, 2, 3)

    assert sent().receive(2).found() == ["sqs-reordered"]
    assert sent().receive(2, 1).found() == ["sqs-reordered"]
    assert sent().receive(1, 3).found() == ["sqs-reordered"]
    assert sent().receive(1).receive(2).delete(0).found() == ["sqs-reordered"]
    assert sent().receive(1, 2).delete(1).wait(11).receive(3).found() == ["sqs-reordered"]
    assert sent().receive(1, 2).delete(1).wait(11).receive(1, 3).found() == []
    assert sent().receive(1).delete(0, outcome="info").receive(2, 3).found() == []
    assert sent().send(1, group="h").receive(1).receive(1, group="h").found() == []
    assert History().send(1, 2).receive(2, 1).found() == []


@pytest.mark.parametrize(("queue", "expected"), [(FIFO, ["sqs-duplicate"]), ("q", [])])
def test_only_a_fifo_queue_must_store_a_repeated_send_once(queue: str, expected: list[str]) -> None:
    assert History(queue).send(1).send(1, copy="b").found() == expected
    assert History(queue).send(1, outcome="info").send(1).receive(1, copy="b").found() == expected
    assert History(queue).send(1).send(1).receive(1).found() == []


def test_a_redrive_policy_limits_the_deliveries_of_its_queue() -> None:
    assert held(receives_max=1).wait(10).receive(1).found() == ["sqs-redrive"]
    assert held(receives_max=1).wait(10).receive(1, queue="dead").found() == []


def test_valid_sqs_requests_must_not_be_refused() -> None:
    assert History().send(1, outcome="fail").found() == ["sqs-refused"]
    assert held().change(0, 20, "fail").found() == ["sqs-refused"]
    assert held().delete(0, outcome="fail").found() == ["sqs-refused"]
    assert held().wait(10).change(0, 20, "fail").found() == []
    assert held().wait(10).receive(1).delete(0).change(1, 20, "fail").found() == []


def test_sqs_clients_must_make_progress() -> None:
    assert History().send(1, outcome="info").end() == ["sqs-progress"]
    assert History().send(1, outcome="info").wait(6).send(1).receive(1).delete(0).end() == ["sqs-progress"]
    assert held().delete(0).end(remaining=1) == ["sqs-progress"]
    assert held().delete(0).end(deliveries_min=2) == ["sqs-progress"]
    assert held().delete(0).wait(6).send(1).end() == []


def test_a_damaged_sqs_message_is_not_identified() -> None:
    content = content_of(message := Message("q", "g", 7))
    received = {"Body": content["MessageBody"], "MessageAttributes": content["MessageAttributes"]}
    assert message_of(received) == message
    for damage in ({"Body": "q g 8"}, {"Body": "q g"}, {"MessageAttributes": {}}):
        assert message_of(received | damage).number == -1


def test_overlapping_receives_must_not_share_a_message() -> None:
    history = History().send(1)
    slow = history.ask()
    assert history.receive(1).receive(1, asked=slow).found() == ["sqs-early"]


@pytest.mark.parametrize(("count", "expected"), [(1, ["sqs-redrive"]), (2, [])])
def test_recorded_receive_counts_must_grow(count: int, expected: list[str]) -> None:
    history = held()
    history.events[-1].meta["counts"] = [1]
    history.wait(10).receive(1).events[-1].meta["counts"] = [count]
    assert history.found() == expected


def test_a_fifo_group_must_wait_for_its_messages_in_flight() -> None:
    assert History(FIFO).send(1, 2).receive(1, 2).change(0, 0).receive(1).found() == ["sqs-reordered"]


def test_neither_a_late_receive_nor_a_missing_acknowledgement_excuses_a_fifo_queue() -> None:
    assert History(FIFO).send(1).wait(400).receive(1, copy="b").found() == ["sqs-duplicate"]
    assert History(FIFO).send(1, 2, outcome="info").receive(2).found() == ["sqs-reordered"]


def test_a_fifo_group_is_checked_in_linear_time() -> None:
    history = History(FIFO)
    for lease in range(200):
        history.send(lease + 1).receive(lease + 1).delete(lease)
    with patch.object(sqs_rules, "may_be_removed", wraps=sqs_rules.may_be_removed) as step:
        assert history.found() == []
    assert 200 < step.call_count < 1_000
