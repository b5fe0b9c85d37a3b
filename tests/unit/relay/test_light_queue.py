"""The rules of a light queue, and the names of reply queues."""

import pytest

from logcluster.core.relay import light_queue
from logcluster.core.relay.light_queue import DELIVERIES_PER_STEP, LightQueue
from logcluster.core.relay.message_memory import MessageMemory, memory_of
from logcluster.core.relay.reply_names import is_reply_queue, reply_name, reply_queue
from logcluster.core.rights.pools import Pool
from logcluster.model.errors import QueueFull
from logcluster.model.header_names import PRIORITY_HEADER
from logcluster.model.routing.entries import REPLY_QUEUE, QueueCounts, QueueOptions
from logcluster.model.routing.messages import Message
from logcluster.record.expiry import expiry_header


def make(memory=None, **options):
    return LightQueue(
        QueueOptions(**{"dead_letter_exchange": "dlx", **options}),
        memory or MessageMemory(Pool("pool", 1 << 30)),
        "user",
    )


def publish(queue, *bodies, now_ms=0, headers=()):
    for body in bodies:
        queue.publish([Message(None, body.encode(), headers)], now_ms)


def subscribe(queue, key, credit, **options):
    queue.consumers.add(key, **options)
    queue.consumers.grant(key, credit)


def received(queue, key):
    return "".join(delivered.message.value.decode() for delivered in queue.outgoing.pop(key, ()))


def drain(queue, now_ms=0):
    return "".join(delivered.message.value.decode() for delivered in iter(lambda: queue.get("get", now_ms), None))


def letters(queue):
    return [(message.value.decode(), reason) for message, reason in queue.letters]


def test_consumers_take_turns_within_their_credit():
    queue = make()
    subscribe(queue, 1, 1)
    subscribe(queue, 2, 3)
    publish(queue, *"abcde")
    assert (received(queue, 1), received(queue, 2)) == ("a", "bcd")
    assert queue.counts == QueueCounts(ready_count=1, unacknowledged_count=4, consumer_count=2)


def test_requeued_messages_return_to_their_places():
    queue = make()
    publish(queue, *"abcd")
    held = [queue.get(1, 0) for _ in range(3)]
    queue.requeue(1, [held[2].offset], 0)
    queue.requeue(1, [held[0].offset], 0)
    assert queue.get(2, 0)[1:] == (0, 2, True)
    assert drain(queue) == "cd"


def test_only_the_holder_settles_a_message_and_only_once():
    queue = make()
    publish(queue, "a")
    queue.get(1, 0)
    queue.acknowledge(2, [0])
    assert queue.counts.unacknowledged_count == 1
    queue.reject(1, [0, 0])
    queue.requeue(1, [0], 0)
    assert (queue.counts, letters(queue)) == (QueueCounts(), [("a", "rejected")])


@pytest.mark.parametrize(("is_keeping", "redelivered"), [(True, [(1, False)]), (False, [(0, True), (1, False)])])
def test_a_consumer_that_leaves_returns_what_it_has_not_seen_as_new(is_keeping, redelivered):
    queue = make()
    subscribe(queue, 1, 5)
    publish(queue, "a")
    received(queue, 1)
    publish(queue, "b")
    subscribe(queue, 2, 5)
    assert queue.leave(1, 0, is_keeping=is_keeping)
    assert [(delivered.offset, delivered.is_redelivered) for delivered in queue.outgoing.pop(2)] == redelivered
    assert not queue.outgoing


def test_the_delivery_limit_counts_requeues():
    queue = make(delivery_limit=1)
    publish(queue, "a")
    for is_seen in (False, False, True):
        queue.requeue(1, [queue.get(1, 0).offset], 0, is_seen=is_seen)
    assert not queue.letters
    queue.requeue(1, [queue.get(1, 0).offset], 0)
    assert (drain(queue), letters(queue)) == ("", [("a", "delivery_limit")])


@pytest.mark.parametrize(("priority_max", "order"), [(0, "abcd"), (2, "bcda"), (9, "cbda")])
def test_priorities_are_capped(priority_max, order):
    queue = make(priority_max=priority_max)
    for body, priority in zip("abcd", (b"x", b"2", b"7", b"1"), strict=True):
        publish(queue, body, headers=[(PRIORITY_HEADER, priority)])
    assert drain(queue) == order


def test_the_earlier_of_both_expiry_times_applies():
    queue = make(message_ttl_ms=100)
    publish(queue, "a", headers=[expiry_header(50)])
    publish(queue, "b", headers=[expiry_header(500)])
    queue.expire(49)
    assert (queue.next_expiry_ms, letters(queue)) == (50, [])
    queue.expire(50)
    assert (queue.next_expiry_ms, letters(queue)) == (100, [("a", "expired")])
    queue.expire(100)
    assert queue.next_expiry_ms is None


def test_an_expired_message_behind_a_live_one_is_never_delivered():
    queue = make()
    publish(queue, "a")
    publish(queue, "b", headers=[expiry_header(5)])
    publish(queue, "c")
    subscribe(queue, 1, 2)
    queue.deal(10)
    assert (received(queue, 1), letters(queue)) == ("ac", [("b", "expired")])


def test_a_held_message_expires_only_when_it_is_requeued():
    queue = make(message_ttl_ms=10)
    publish(queue, "a")
    queue.get(1, 0)
    queue.expire(20)
    assert not queue.letters
    queue.requeue(1, [0], 20)
    assert (drain(queue, 20), letters(queue)) == ("", [("a", "expired")])


@pytest.mark.parametrize(("options", "reason"), [({"message_ttl_ms": 0}, "expired"), ({"length_max": 0}, "maxlen")])
def test_a_limit_of_zero_passes_only_what_a_consumer_takes_at_once(options, reason):
    queue = make(**options)
    subscribe(queue, 1, 2)
    publish(queue, *"abc")
    queue.expire(0)
    assert (received(queue, 1), letters(queue)) == ("ab", [("c", reason)])


def test_credit_that_was_granted_in_the_same_turn_counts():
    queue = make(length_max=1)
    publish(queue, "a")
    subscribe(queue, 1, 2)
    publish(queue, "b")
    assert (received(queue, 1), letters(queue)) == ("ab", [])


@pytest.mark.parametrize("limit", [{"length_max": 2}, {"size_bytes_max": 2}])
def test_drop_head_counts_ready_messages_also_after_a_requeue(limit):
    queue = make(**limit)
    publish(queue, "a")
    queue.get(1, 0)
    publish(queue, *"bcd")
    queue.requeue(1, [0], 0)
    assert (drain(queue), letters(queue)) == ("cd", [("b", "maxlen"), ("a", "maxlen")])


@pytest.mark.parametrize("limit", [{"length_max": 2}, {"size_bytes_max": 2}])
@pytest.mark.parametrize(("overflow", "ended"), [("reject-publish", []), ("reject-publish-dlx", [("c", "maxlen")])])
def test_reject_publish_refuses_the_new_message(limit, overflow, ended):
    queue = make(overflow=overflow, **limit)
    publish(queue, *"ab")
    with pytest.raises(QueueFull, match="length limit"):
        publish(queue, "c")
    assert (drain(queue), letters(queue)) == ("ab", ended)


def test_there_are_no_letters_without_an_exchange():
    queue = make(dead_letter_exchange=None, length_max=0)
    publish(queue, "a")
    assert (queue.letters, queue.counts) == ([], QueueCounts())


def test_a_purge_spares_held_messages():
    queue = make()
    publish(queue, *"abc")
    queue.get(1, 0)
    queue.requeue(2, [queue.get(2, 0).offset], 0)
    assert queue.purge() == 2
    assert (queue.counts, queue.letters) == (QueueCounts(unacknowledged_count=1), [])


@pytest.mark.parametrize("bound", ["QUEUE_MESSAGES_MAX", "QUEUE_BYTES_MAX"])
def test_held_messages_count_towards_the_bounds_and_a_batch_is_refused_whole(monkeypatch, bound):
    message = Message(None, b"a", ())
    monkeypatch.setattr(light_queue, bound, 3 if bound == "QUEUE_MESSAGES_MAX" else 3 * memory_of(message))
    queue = make()
    publish(queue, *"ab")
    queue.get(1, 0)
    with pytest.raises(QueueFull, match="at most"):
        queue.publish([message] * 2, 0)
    queue.acknowledge(1, [0])
    queue.publish([message] * 2, 0)
    assert drain(queue) == "baa"


def test_queues_share_the_memory_of_their_user():
    memory = MessageMemory(Pool("pool", 4 * memory_of(Message(None, b"a", ()))))
    first, second = make(memory), make(memory)
    publish(first, *"ab")
    first.get(1, 0)
    with pytest.raises(QueueFull, match="share"):
        publish(second, "c")
    first.clear()
    first.acknowledge(1, [0])
    assert memory.size_bytes == 0
    publish(second, *"cd")


def test_a_stalled_queue_leaves_room_for_a_burst_in_another():
    memory = MessageMemory(Pool("pool", 2_000_000))
    stalled, working = make(memory), make(memory)
    with pytest.raises(QueueFull):
        for number in range(100):
            publish(stalled, f"{number:10000}")
    for number in range(10):
        publish(working, f"{number:10000}")
    assert working.ready_count == 10


def test_a_backlog_is_dealt_in_steps():
    queue = make()
    publish(queue, *"a" * (DELIVERIES_PER_STEP + 1))
    subscribe(queue, 1, 10**9)
    queue.deal(0)
    assert (len(received(queue, 1)), queue.can_deal) == (DELIVERIES_PER_STEP, True)


def test_a_reply_name_leads_to_its_broker():
    queue = reply_queue("shop", reply_name(12, b"i" * 16, b"\xff" * 16))
    assert (queue.virtual_host, queue.owner.broker_id, queue.owner.incarnation_id) == ("shop", 12, b"i" * 16)
    assert is_reply_queue(queue)


@pytest.mark.parametrize("rest", ["", ".", ".short", "." + "a" * 49, "." + "ä" * 48, "." + "a" * 48 + "\n"])
def test_other_names_are_not_reply_names(rest):
    assert reply_queue("/", REPLY_QUEUE + rest) is None
