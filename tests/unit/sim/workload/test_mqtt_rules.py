"""The rules of the MQTT workload report what is wrong, and excuse only what MQTT does not promise."""

from __future__ import annotations

import pytest

from logcluster_sim.check.mqtt_book import Book, Delivery, Fate, Message, Session, Subscription
from logcluster_sim.check.mqtt_rules import Judge


class Story:
    """One publisher and one subscriber. Each call happens after the previous one."""

    def __init__(self, *, is_lasting: bool = True) -> None:
        self.book = Book(lambda name, detail: pytest.fail(f"{name}: {detail}"))
        self.publisher = self.book.session("publisher", is_lasting=True)
        self.subscriber = self.book.session("subscriber", is_lasting=is_lasting)
        self.log: list[Message] = []

    def publish(self, qos: int, *, retain: bool = False, attempts: int = 1, copies: int = 1) -> Message:
        message = self.book.message(self.publisher, b"a/1", qos, retain=retain, size_bytes=8)
        message.connections = list(range(attempts))
        if qos:
            message.acknowledged = self.book.tick()
        self.log += [message] * copies
        return message

    def subscribe(self, topic_filter: bytes = b"a/#", session: Session | None = None) -> Subscription:
        subscription = Subscription(topic_filter, 2, [self.book.tick()], self.book.tick())
        (session or self.subscriber).subscriptions.append(subscription)
        return subscription

    def deliver(self, message: Message, *, connection: int = 1, retained: bool = False, dup: bool = False) -> None:
        number, qos = message.content.number, message.content.qos
        self.subscriber.deliveries.append(Delivery(number, self.book.tick(), connection, qos, retained, dup, ()))
        self.subscriber.handled.add(number)

    def verdict(self) -> set[str]:
        return {name for name, _ in Judge(self.book, [one.content.number for one in self.log]).violations()}


@pytest.mark.parametrize(
    ("qos", "attempts", "copies", "expected"),
    [
        (0, 1, 0, set()),
        (0, 1, 2, {"mqtt-stored-twice"}),
        (1, 1, 0, {"mqtt-not-stored"}),
        (1, 1, 2, {"mqtt-stored-twice"}),
        (1, 2, 2, set()),
        (2, 2, 2, {"mqtt-stored-twice"}),
    ],
)
def test_the_log_has_as_many_copies_as_the_qos_allows(qos: int, attempts: int, copies: int, expected: set[str]) -> None:
    story = Story()
    story.publish(qos, attempts=attempts, copies=copies)
    assert story.verdict() == expected


def test_a_log_against_the_publishers_order_is_reported() -> None:
    story = Story()
    story.publish(2)
    story.publish(2)
    story.log.reverse()
    assert story.verdict() == {"mqtt-order"}


def test_a_message_of_a_replaced_connection_after_one_of_its_successor_is_reported() -> None:
    story = Story()
    story.publish(0)
    story.publish(1).connections = [1]
    assert not story.verdict()
    story.log.reverse()
    assert story.verdict() == {"mqtt-stale-write"}


def test_deliveries_against_the_logs_order_are_reported() -> None:
    story = Story()
    story.subscribe()
    for message in reversed([story.publish(2), story.publish(1)]):
        story.deliver(message)
    assert story.verdict() == {"mqtt-order"}


@pytest.mark.parametrize(
    ("is_lasting", "delivered", "expected"), [(True, 0, {"mqtt-lost"}), (False, 0, set()), (False, 1, {"mqtt-lost"})]
)
def test_a_session_that_ends_may_lose_only_its_last_messages(
    is_lasting: bool, delivered: int, expected: set[str]
) -> None:
    story = Story(is_lasting=is_lasting)
    story.subscribe()
    story.deliver([story.publish(1), story.publish(1)][delivered])
    assert story.verdict() == expected


@pytest.mark.parametrize(
    ("qos", "connection", "dup", "expected"),
    [
        (1, 2, True, set()),
        (1, 2, False, {"mqtt-unmarked-repeat"}),
        (1, 1, True, {"mqtt-repeated"}),
        (2, 2, True, {"mqtt-repeated"}),
        (0, 2, False, {"mqtt-repeated"}),
    ],
)
def test_only_qos_1_is_repeated_after_a_reconnect(qos: int, connection: int, dup: bool, expected: set[str]) -> None:
    story = Story()
    story.subscribe()
    message = story.publish(qos)
    story.deliver(message)
    story.deliver(message, connection=connection, dup=dup)
    assert story.verdict() == expected


@pytest.mark.parametrize(("attempts", "expected"), [(1, {"mqtt-before-subscribe"}), (2, set())])
def test_an_earlier_message_arrives_only_if_an_attempt_was_open(attempts: int, expected: set[str]) -> None:
    story = Story()
    message = story.publish(1, attempts=attempts)
    story.subscribe()
    story.deliver(message)
    assert story.verdict() == expected


def test_a_message_after_unsuback_is_a_stray() -> None:
    story = Story()
    subscription = story.subscribe()
    subscription.leaving = subscription.left = story.book.tick()
    story.deliver(story.publish(1))
    assert story.verdict() == {"mqtt-stray"}


@pytest.mark.parametrize(
    ("delivered", "expected"), [([1], set()), ([0], {"mqtt-retained-stale"}), ([], {"mqtt-retained-stale"})]
)
def test_a_subscription_gets_the_newest_retained_message(delivered: list[int], expected: set[str]) -> None:
    story = Story()
    messages = [story.publish(1, retain=True), story.publish(1, retain=True)]
    story.subscribe()
    for index in delivered:
        story.deliver(messages[index], retained=True)
    assert story.verdict() == expected


def test_a_retained_message_after_a_newer_live_one_is_reported() -> None:
    story = Story()
    old = story.publish(1, retain=True)
    story.subscribe()
    story.deliver(story.publish(1, retain=True))
    story.deliver(old, retained=True)
    assert story.verdict() == {"mqtt-retained-late"}


@pytest.mark.parametrize(("is_handled", "expected"), [(True, set()), (False, {"mqtt-share-lost"})])
def test_any_member_of_a_share_may_handle_a_message(is_handled: bool, expected: set[str]) -> None:
    story = Story(is_lasting=False)
    story.subscribe(b"$share/g/a/#")
    story.subscribe(b"$share/g/a/#", story.book.session("other", is_lasting=True))
    message = story.publish(1)
    if is_handled:
        story.deliver(message)
    assert story.verdict() == expected


def test_a_share_delivers_qos_0_at_most_once() -> None:
    story = Story()
    story.subscribe(b"$share/g/a/#")
    message = story.publish(0)
    story.deliver(message)
    assert story.verdict() == set()
    story.deliver(message, connection=2)
    assert story.verdict() == {"mqtt-repeated"}


@pytest.mark.parametrize(
    ("fate", "copies", "expected"),
    [
        ("published", 0, {"mqtt-will-lost"}),
        ("published", 1, set()),
        ("either", 0, set()),
        ("either", 2, {"mqtt-stored-twice"}),
        ("discarded", 1, {"mqtt-will-unfounded"}),
    ],
)
def test_a_will_meets_its_fate(fate: Fate, copies: int, expected: set[str]) -> None:
    story = Story()
    story.publish(0, attempts=0, copies=copies).fate = fate
    assert story.verdict() == expected
