"""MQTT sessions: histories that each rule must report, and similar ones that it must allow."""

from __future__ import annotations

from typing import Any

import pytest

from chaos.workloads.mqtt.devices import message_of, payload_of
from logcluster_sim.check.checker import check
from logcluster_sim.check.history import Event
from logcluster_sim.check.registry import CheckOptions


class History:
    """Starts with a subscriber named `one`."""

    def __init__(self, qos: int = 2, *, shared: bool = False) -> None:
        self.events: list[Event] = []
        self.now_ms = 0
        self.subscribe("one", qos, shared=shared)

    def add(self, kind: Any, f: str, value: Any, **meta: Any) -> History:
        self.now_ms += 1
        self.events.append(Event(len(self.events), self.now_ms * 10**6, "c", "c", kind, f, value, None, meta))
        return self

    def call(self, f: str, value: Any, outcome: str = "ok", taking_ms: int = 0, **meta: Any) -> History:
        self.add("invoke", f, value, **meta).wait(taking_ms)
        return self.add(outcome, f, value, invoked=len(self.events) - 1, **meta)

    def subscribe(self, reader: str, qos: int = 2, outcome: str = "ok", *, shared: bool = False) -> History:
        return self.call("mqtt_subscribe", reader, outcome, qos=qos, shared=shared)

    def publish(self, *numbers: int, qos: int = 2, topic: str = "t", **how: Any) -> History:
        for number in numbers:
            self.call("mqtt_publish", [topic, number], qos=qos, **how)
        return self

    def receive(self, *numbers: int, by: tuple[str, ...] = ("one", "log"), topic: str = "t") -> History:
        for reader in by:
            for number in numbers:
                self.add("ok", "mqtt_receive", [topic, number], reader=reader)
        return self

    def connect(self, client_id: str, *, present: bool) -> History:
        return self.add("ok", "mqtt_connect", client_id, session_present=present)

    def wait(self, duration_ms: int) -> History:
        self.now_ms += duration_ms
        return self

    def end(self, acknowledged_min: int = 0) -> list[tuple[str, str]]:
        self.add("ok", "mqtt_end", acknowledged_min, pause_ms_max=1_000)
        return [(anomaly.name, anomaly.key) for anomaly in check(self.events).anomalies]


READERS = pytest.mark.parametrize(("wrong", "right"), [("one", "log"), ("log", "one")])


def test_correct_mqtt_traffic_is_counted() -> None:
    history = History().publish(1, 2).publish(1, qos=1, topic="u").receive(1, 1, topic="u").receive(1, 2)
    assert history.end(acknowledged_min=1) == []
    counts = {"confirmed": 3, "received": 3, "deliveries": 4, "redelivered": 1}
    assert check(history.events).metrics["messages"] == {"one": counts, "log": counts}


@READERS
@pytest.mark.parametrize("qos", [1, 2])
def test_an_acknowledged_message_must_reach_each_reader(wrong: str, right: str, qos: int) -> None:
    assert History().publish(1, qos=qos).receive(1, by=(right,)).end() == [("mqtt-lost", wrong)]


def test_a_shared_subscription_is_owed_messages_from_its_first_member_on() -> None:
    history = History(1, shared=True).publish(1).subscribe("one", 1, shared=True).receive(1, by=("log",))
    assert history.end() == [("mqtt-lost", "one")]


def test_a_subscription_is_not_owed_earlier_messages() -> None:
    assert History().publish(1).subscribe("late").receive(1).end() == []


def test_an_mqtt_loss_is_reported_without_the_end_only_if_the_run_had_to_drain() -> None:
    events = History().publish(1).events
    assert "mqtt-lost" not in check(events).counts
    assert "mqtt-lost" in check(events, CheckOptions(drain_required=True)).counts


@READERS
def test_a_qos_2_message_must_not_be_repeated(wrong: str, right: str) -> None:
    history = History().publish(1).receive(1, by=(right,)).receive(1, 1, by=(wrong,))
    assert history.end() == [("mqtt-repeated", wrong)]


def test_a_qos_1_subscription_may_repeat_a_qos_2_message() -> None:
    assert History(1).publish(1).receive(1).receive(1, by=("one",)).end() == []


@READERS
@pytest.mark.parametrize("qos", [1, 2])
def test_messages_must_first_arrive_in_order(wrong: str, right: str, qos: int) -> None:
    history = History().publish(1, 2, qos=qos).receive(1, 2, by=(right,)).receive(2, 1, by=(wrong,))
    assert history.end() == [("mqtt-reordered", wrong)]


def test_repeats_and_shared_subscriptions_need_no_order() -> None:
    assert History().publish(1, 2, qos=1).receive(1, 2, 1, 2).end() == []
    assert History(1, shared=True).publish(1, 2).receive(2, 1, by=("one",)).receive(1, 2, by=("log",)).end() == []


def test_a_delivered_message_must_have_been_published_before() -> None:
    assert History().receive(1, by=("one",)).end() == [("mqtt-phantom", "one")]
    assert History().receive(1, by=("one",)).publish(1).receive(1, by=("log",)).end() == [("mqtt-phantom", "one")]


def test_a_damaged_or_misrouted_payload_names_no_message() -> None:
    whole = payload_of("t", 7, 100)
    assert message_of("t", whole) == ("t", 7)
    assert [message_of("t", payload) for payload in (payload_of("u", 7, 0), whole[:-1], b"", b"\xff")] == [
        ("t", -1)
    ] * 4


def test_a_session_must_be_present_after_its_first_connection() -> None:
    history = History().connect("a", present=False).connect("b", present=False).connect("a", present=True)
    assert history.connect("b", present=False).end() == [("mqtt-session-lost", "b")]


def test_a_stalled_publisher_or_subscriber_is_reported() -> None:
    assert History().publish(1, outcome="info").end() == [("mqtt-progress", "t")]
    assert History().publish(1, taking_ms=2_000).receive(1).end() == [("mqtt-progress", "t")]
    assert History().publish(1).wait(2_000).receive(1).end() == [("mqtt-progress", "one")]


def test_a_run_needs_messages_of_each_qos_for_each_reader() -> None:
    assert History().publish(1).receive(1).end(1) == [("mqtt-progress", "one"), ("mqtt-progress", "log")]
    history = History().subscribe("refused", outcome="info").publish(1).publish(1, qos=1, topic="u")
    assert history.receive(1).receive(1, topic="u").end(1) == [("mqtt-progress", "refused")]


@pytest.mark.parametrize(
    ("connection", "dup", "copies", "shared", "expected"),
    [
        (2, True, 1, False, []),
        (1, True, 1, False, ["mqtt-repeated"]),
        (2, False, 1, False, ["mqtt-unmarked-repeat"]),
        (1, False, 2, False, []),
        (1, False, 1, True, []),
    ],
)
def test_a_qos_1_repeat_needs_a_reconnect_and_the_dup_flag(
    connection: int, dup: bool, copies: int, shared: bool, expected: list[str]
) -> None:
    history = History(shared=shared).publish(1, qos=1)
    history.add("ok", "mqtt_receive", ["t", 1], reader="one", connection=1, dup=False)
    history.add("ok", "mqtt_receive", ["t", 1], reader="one", connection=connection, dup=dup)
    assert check(history.events).passed
    assert [name for name, _ in history.receive(*[1] * copies, by=("log",)).end()] == expected
