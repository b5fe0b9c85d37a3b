"""The rules of the SQS workload report what is wrong, and excuse only what SQS does not promise."""

from __future__ import annotations

import pytest

from logcluster_sim.check.sqs_book import Call, Delivery, Message, Queue, Send, Write
from logcluster_sim.check.sqs_rules import Judge
from logcluster_sim.workload.sqs.clocks import ClockErrors
from logcluster_sim.world import World

CALL_MS = 10


class Story:
    """One queue with a dead-letter queue. Each call happens after the previous one."""

    def __init__(self, name: str = "jobs", *, clock_spread_ms: int = 0) -> None:
        self.dead = Queue(f"dead-{name}")
        self.queue = Queue(name, self.dead)
        self.messages: list[Message] = []
        self.now_ms = 0
        self._clock_spread_ms = clock_spread_ms

    def call(self, *, answered: bool = True) -> Call:
        self.now_ms += CALL_MS
        return Call(self.now_ms - CALL_MS, self.now_ms, True) if answered else Call(self.now_ms - CALL_MS)

    def set(self, attribute: str, value: int, *, answered: bool = True) -> None:
        self.queue.attributes.setdefault(attribute, []).append(Write(self.call(answered=answered), value))

    def send(self, group: str = "a", *, delay_s: int | None = None, answered: bool = True) -> Message:
        message = Message(len(self.messages), self.queue, group if self.queue.is_fifo else None, delay_s)
        message.sends.append(Send(self.call(answered=answered), str(message.number) if answered else None))
        self.messages.append(message)
        return message

    def receive(self, *messages: Message, count: int | None = None, is_letter: bool = False) -> Delivery:
        """Lease messages for a second, and return the first delivery."""
        call, queue = self.call(), self.dead if is_letter else self.queue
        batch: list[Delivery] = []
        for message in messages:
            identity = str(message.number)
            number = count or 1 + sum(one.identity == identity for one in message.deliveries)
            batch.append(Delivery(message, queue, identity, "", number, call, batch, [Write(call, 1)]))
            message.deliveries.append(batch[-1])
        return batch[0]

    def change(self, delivery: Delivery, timeout_s: int, *, answered: bool = True) -> None:
        delivery.timeouts.append(Write(self.call(answered=answered), timeout_s))

    def delete(self, delivery: Delivery, *, answered: bool = True) -> None:
        delivery.deletes.append(self.call(answered=answered))

    def _judge(self) -> Judge:
        return Judge(self.messages, lambda _start_ms, _end_ms: self._clock_spread_ms)

    def verdict(self) -> set[str]:
        return {name for name, *_ in self._judge().violations()}

    def has_lost(self) -> bool:
        return any(name == "sqs-lost" for name, *_ in self._judge().losses())


def test_an_sqs_message_is_lost_until_somebody_tries_to_delete_it() -> None:
    story = Story()
    story.send(answered=False)
    assert not story.has_lost()
    message = story.send()
    assert story.has_lost()
    delivery = story.receive(message)
    assert story.has_lost()
    story.delete(delivery, answered=False)
    assert not story.has_lost()


def test_an_sqs_dead_letter_must_not_be_lost_either() -> None:
    story = Story()
    letter = story.receive(story.send(), is_letter=True)
    assert story.has_lost()
    story.delete(letter)
    assert not story.has_lost()


@pytest.mark.parametrize("answered", [True, False])
def test_a_purge_excuses_only_the_messages_that_it_may_have_followed(answered: bool) -> None:
    story = Story()
    story.send()
    story.queue.purges.append(story.call(answered=answered))
    assert not story.has_lost()
    story.send()
    assert story.has_lost() == answered


@pytest.mark.parametrize(
    ("changes", "after_ms", "spread_ms", "expected"),
    [
        ([], 900, 0, {"sqs-early"}),
        ([], 1_000, 0, set()),
        ([], 900, 100, set()),
        ([], 800, 100, {"sqs-early"}),
        ([(5, True)], 4_900, 0, {"sqs-early"}),
        ([(5, False)], 1_000, 0, set()),
        ([(0, True)], 0, 0, set()),
        ([(0, True), (5, True)], 0, 0, {"sqs-early"}),
        ([(0, False), (5, True)], 0, 0, set()),
    ],
)
def test_a_message_stays_hidden_for_its_last_certain_timeout(
    changes: list[tuple[int, bool]], after_ms: int, spread_ms: int, expected: set[str]
) -> None:
    story = Story(clock_spread_ms=spread_ms)
    delivery = story.receive(story.send())
    for timeout_s, answered in changes:
        story.change(delivery, timeout_s, answered=answered)
    story.now_ms += after_ms
    story.receive(delivery.message)
    assert story.verdict() == expected


@pytest.mark.parametrize(("timeout_s", "expected"), [(5, {"sqs-early"}), (0, set())])
def test_an_old_receipt_must_not_extend_a_lease(timeout_s: int, expected: set[str]) -> None:
    story = Story()
    first = story.receive(story.send())
    story.now_ms += 2_000
    story.receive(first.message)
    story.change(first, timeout_s)
    assert story.verdict() == expected


@pytest.mark.parametrize(
    ("delay_s", "change", "after_ms", "expected"),
    [
        (None, None, 900, {"sqs-delay"}),
        (None, None, 1_000, set()),
        (None, True, 0, set()),
        (None, False, 0, set()),
        (0, None, 0, set()),
        (3, True, 2_900, {"sqs-delay"}),
    ],
)
def test_a_message_waits_for_its_own_delay_or_that_of_its_queue(
    delay_s: int | None, change: bool | None, after_ms: int, expected: set[str]
) -> None:
    story = Story()
    story.set("DelaySeconds", 0)
    story.set("DelaySeconds", 1)
    if change is not None:
        story.set("DelaySeconds", 0, answered=change)
    message = story.send(delay_s=delay_s)
    story.now_ms += after_ms
    story.receive(message)
    assert story.verdict() == expected


@pytest.mark.parametrize(
    ("name", "after_ms", "answered", "is_letter", "is_wrong"),
    [
        ("orders.fifo", 0, True, False, True),
        ("orders.fifo", 0, False, False, False),
        ("orders.fifo", 1_000, True, False, False),
        ("jobs", 1_000, True, False, True),
        ("jobs", 0, True, True, True),
        ("jobs", 1_000, True, True, False),
    ],
)
def test_an_acknowledged_delete_is_final_unless_it_is_too_late(
    name: str, after_ms: int, answered: bool, is_letter: bool, is_wrong: bool
) -> None:
    story = Story(name)
    delivery = story.receive(story.send())
    story.now_ms += after_ms
    story.delete(delivery, answered=answered)
    story.now_ms += 1_000
    story.receive(delivery.message, is_letter=is_letter)
    assert story.verdict() == ({"sqs-deleted-returns"} if is_wrong else set())


@pytest.mark.parametrize(("answered", "expected"), [(True, {"sqs-purged-returns"}), (False, set())])
def test_an_acknowledged_purge_removes_earlier_messages(answered: bool, expected: set[str]) -> None:
    story = Story()
    earlier, doubtful = story.send(), story.send(answered=False)
    story.queue.purges.append(story.call(answered=answered))
    story.receive(story.send(), doubtful)
    assert story.verdict() == set()
    story.receive(earlier)
    assert story.verdict() == expected


@pytest.mark.parametrize(
    ("counts", "is_wrong"), [((1, 2, 3), False), ((1, 3), False), ((1, 1), True), ((2, 1), True), ((4,), True)]
)
def test_receive_counts_grow_up_to_the_limit(counts: tuple[int, ...], is_wrong: bool) -> None:
    story = Story()
    story.set("maxReceiveCount", 9)
    story.set("maxReceiveCount", 3)
    message = story.send()
    for count in counts:
        story.receive(message, count=count)
        story.now_ms += 1_000
    assert ("sqs-receive-count" in story.verdict()) == is_wrong


@pytest.mark.parametrize(
    ("name", "identity", "count", "is_wrong"),
    [("jobs", "0", 1, True), ("jobs", "0", 2, False), ("jobs", "7", 1, False), ("orders.fifo", "7", 2, True)],
)
def test_each_stored_copy_becomes_one_dead_letter(name: str, identity: str, count: int, is_wrong: bool) -> None:
    story = Story(name)
    message = story.receive(story.send(), is_letter=True).message
    story.now_ms += 1_000
    story.receive(message, count=count, is_letter=True).identity = identity
    assert ("sqs-dead-letter-twice" in story.verdict()) == is_wrong


@pytest.mark.parametrize(("count", "expected"), [(2, {"sqs-receive-count"}), (3, set())])
def test_a_dead_letter_has_used_up_its_receives(count: int, expected: set[str]) -> None:
    story = Story()
    story.set("maxReceiveCount", 2)
    story.receive(story.send(), count=count, is_letter=True)
    assert story.verdict() == expected


def test_a_dead_letter_has_left_its_source() -> None:
    story = Story()
    story.receive(story.receive(story.send(), is_letter=True).message)
    assert story.verdict() == {"sqs-dead-letter-twice"}


def test_a_fifo_message_does_not_overtake_an_unfinished_one() -> None:
    story = Story("orders.fifo")
    first, second, other = story.send(), story.send(), story.send("b")
    story.receive(other)
    story.receive(first, second)
    assert story.verdict() == set()
    story.now_ms += 1_000
    story.receive(second)
    assert story.verdict() == {"sqs-order"}


def test_a_fifo_response_is_in_order() -> None:
    story = Story("orders.fifo")
    first, second = story.send(), story.send()
    story.receive(second, first)
    assert story.verdict() == {"sqs-order"}


def test_sequence_numbers_follow_the_order_of_sending() -> None:
    story = Story("orders.fifo")
    first = story.send()
    first.sends[0] = first.sends[0]._replace(identity="7")
    story.send()
    assert story.verdict() == {"sqs-order"}


@pytest.mark.parametrize(("after_ms", "expected"), [(0, {"sqs-group-overlap"}), (1_000, set())])
def test_a_fifo_group_waits_for_all_its_messages_in_flight(after_ms: int, expected: set[str]) -> None:
    story = Story("orders.fifo")
    first = story.receive(story.send(), story.send())
    story.change(first, 0)
    story.now_ms += after_ms
    story.receive(first.message)
    assert story.verdict() == expected


def test_a_fifo_group_continues_after_a_delete_that_may_have_happened() -> None:
    story = Story("orders.fifo")
    story.delete(story.receive(story.send()), answered=False)
    story.receive(story.send())
    assert story.verdict() == set()


@pytest.mark.parametrize(
    ("identity", "after_ms", "spread_ms", "expected"),
    [("0", 0, 0, set()), ("1", 290_000, 0, {"sqs-stored-twice"}), ("1", 300_000, 0, set()), ("1", 0, 300_000, set())],
)
def test_a_deduplication_id_is_stored_once_in_five_minutes(
    identity: str, after_ms: int, spread_ms: int, expected: set[str]
) -> None:
    story = Story("orders.fifo", clock_spread_ms=spread_ms)
    message = story.send()
    story.delete(story.receive(message))
    story.now_ms += after_ms
    message.sends.append(Send(story.call(), identity))
    assert story.verdict() == expected


@pytest.mark.parametrize(("after_ms", "expected"), [(0, {"sqs-attempt"}), (1_000, set())])
def test_a_repeated_attempt_returns_the_leases_that_last(after_ms: int, expected: set[str]) -> None:
    story = Story("orders.fifo")
    delivery = story.receive(story.send())
    story.now_ms += after_ms
    delivery.omissions.append(story.call())
    assert story.verdict() == expected


def test_clock_errors_count_only_while_they_last() -> None:
    world = World(1)
    errors = ClockErrors(world)
    world.observers.append(errors)

    async def skew() -> None:
        for skew_ms in (0, 0, -700, 0, 0):
            world.nodes[1].clock.skew_ms = skew_ms
            await world.sleep_ms(1_000)

    world.run(skew)
    spreads = [errors.spread_ms(start_ms, start_ms + 600) for start_ms in (100, 1_500, 2_200, 2_900, 4_000)]
    assert spreads == [0, 700, 700, 700, 0]


def test_clock_errors_count_until_the_cluster_time_has_returned() -> None:
    world = World(1)
    errors = ClockErrors(world)
    world.observers.append(errors)

    async def skew() -> int:
        await world.start()
        for skew_ms, duration_ms in ((400_000, 15_300), (0, 0)):
            for node in world.nodes.values():
                node.clock.skew_ms = skew_ms
            await world.sleep_ms(duration_ms)
        for _ in range(5):
            await world.sleep_ms(10)
        return errors.spread_ms(world.now_ms - 10, world.now_ms)

    assert world.run(skew) > 399_000
