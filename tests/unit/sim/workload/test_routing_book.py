"""The rules of the routing workload report what is wrong, and excuse only what the relay does not promise."""

from __future__ import annotations

import pytest

from logcluster.model.errors import QueueFull, RequestTimedOut
from logcluster.model.routing.entries import NamedQueue, QueueOptions
from logcluster.model.routing.messages import Delivered, Message
from logcluster_sim.workload.routing.book import Book, Stamp
from logcluster_sim.workload.routing.topology import DIRECT, PURGED

PLAIN = NamedQueue(name="plain", id=1)
RETRIED = NamedQueue(name="retried", id=2, options=QueueOptions(dead_letter_exchange="dead"))


class Bench:
    def __init__(self):
        self.found = []
        self.book = Book(lambda name, _: self.found.append(name))

    def publish(self, queue=PLAIN, error=None, publisher=1):
        copy = self.book.published(queue, next(self.book.numbers), publisher=publisher, priority=0)
        self.book.confirmed(copy, error)
        return copy

    def deliver(self, copy, offset=0, stamp=(0, 1), *, is_redelivered=False, queue=None):
        delivered = Delivered(Message(b"", b"%d " % copy.number, ()), offset, stamp[1], is_redelivered)
        self.book.delivered(queue or copy.queue, delivered, Stamp(*stamp))

    def dead_letter(self, copy):
        self.book.dead_lettered(Delivered(Message(copy.queue.name.encode(), b"%d" % copy.number, ()), 0, 1, False))

    def verdict(self):
        self.book.judge()
        return self.found


@pytest.fixture
def bench():
    return Bench()


def test_a_confirmed_message_is_missing_until_it_has_a_final_outcome(bench):
    plain, retried = bench.publish(), bench.publish(RETRIED)
    bench.publish(error=RequestTimedOut())
    bench.book.settled(plain, "requeue")
    bench.book.settled(retried, "reject")
    assert bench.book.missing(PLAIN) + bench.book.missing(RETRIED) == [plain, retried]
    bench.book.settled(plain, "reject")
    bench.dead_letter(retried)
    assert bench.book.missing(PLAIN) + bench.book.missing(RETRIED) == []


def test_a_purge_excuses_earlier_messages_and_one_without_an_outcome_excuses_all(bench):
    queue = NamedQueue(name=PURGED, id=3)
    bench.publish(queue)
    bench.book.purged(bench.book.purging())
    later = bench.publish(queue)
    assert bench.book.missing(queue) == [later]
    bench.book.purging()
    bench.book.purged(bench.book.purging())
    bench.publish(queue)
    assert bench.book.missing(queue) == []


def test_a_queue_that_was_declared_again_must_not_have_old_messages(bench):
    bench.deliver(bench.publish(), queue=NamedQueue(name="plain", id=9))
    assert bench.verdict() == ["routing-stray"]


@pytest.mark.parametrize(("error", "expected"), [(QueueFull(), ["routing-refused-stored"]), (RequestTimedOut(), [])])
def test_only_a_definite_error_rules_out_a_delivery(bench, error, expected):
    bench.deliver(bench.publish(error=error))
    assert bench.verdict() == expected


def test_a_message_has_one_offset(bench):
    copy = bench.publish()
    bench.deliver(copy, 0)
    bench.deliver(copy, 1)
    assert bench.verdict() == ["routing-stored-twice"]


@pytest.mark.parametrize(("publisher", "expected"), [(1, ["routing-order"]), (2, [])])
def test_only_the_messages_of_one_broker_have_an_order(bench, publisher, expected):
    bench.deliver(bench.publish(), 1)
    bench.deliver(bench.publish(publisher=publisher), 0)
    assert bench.verdict() == expected


@pytest.mark.parametrize(("stamp", "expected"), [((2, 1), ["routing-unmarked-repeat"]), ((0, 1), [])])
def test_only_a_late_first_delivery_may_be_unmarked(bench, stamp, expected):
    copy = bench.publish()
    bench.deliver(copy, stamp=(1, 1), is_redelivered=True)
    bench.deliver(copy, stamp=stamp)
    assert bench.verdict() == expected


@pytest.mark.parametrize(("stamp", "expected"), [((2, 1), ["routing-ack-undone"]), ((0, 3), [])])
def test_only_an_earlier_delivery_may_arrive_after_a_flushed_acknowledgement(bench, stamp, expected):
    copy = bench.publish()
    copy.acknowledged = Stamp(1, 1)
    bench.deliver(copy, stamp=stamp, is_redelivered=True)
    assert bench.verdict() == expected


def test_an_acknowledged_message_is_not_dead_lettered(bench):
    copy = bench.publish(RETRIED)
    copy.acknowledged = Stamp(0, 1)
    bench.dead_letter(copy)
    assert bench.verdict() == ["routing-ack-undone"]


@pytest.mark.parametrize(
    ("reached", "expected"),
    [(None, []), ({"plain"}, []), (set(), ["routing-stale-route"]), ({"plain", "more"}, ["routing-stale-route"])],
)
def test_a_route_is_checked_unless_it_is_being_changed(bench, reached, expected):
    bench.book.routes[DIRECT, "key"] = reached
    bench.book.routed((DIRECT, "key"), [PLAIN], 0)
    assert bench.verdict() == expected
