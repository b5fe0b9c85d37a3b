"""Judges the history of the SQS clients. A rule reports only what no order of the overlapping calls can explain."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import combinations, pairwise, permutations, product
from typing import Final

from logcluster_sim.check.sqs_book import NEVER, Call, Delivery, Message, Queue, Write, possibly_last

DEDUPLICATION_MS: Final = 300_000
ROUNDING_MS: Final = 2
"""Brokers count whole milliseconds, on two clocks."""

Violations = Iterator[tuple[str, str, Message]]
"""The name of each anomaly, its description, and the message that it concerns."""


class Judge:
    """Applies the rules of `sqs_book.ANOMALIES` that need the whole history.

    Args:
        clock_spread_ms: how far the brokers' clocks disagreed or jumped between two times.
    """

    def __init__(self, messages: Sequence[Message], clock_spread_ms: Callable[[float, float], int]) -> None:
        self._messages = [message for message in messages if message.sends]
        self._clock_spread_ms = clock_spread_ms

    def violations(self) -> Violations:
        """Yield everything that has happened but must not."""
        groups: dict[tuple[Queue, str], list[Message]] = defaultdict(list)
        for message in self._messages:
            if message.queue.is_moved:
                continue
            yield from self._delay(message)
            yield from _purges(message)
            if message.queue.is_fifo and len(_identities(message)) > 1:
                yield from self._deduplication(message)
                continue
            for deliveries in _copies(message.deliveries):
                yield from self._leases(deliveries)
                yield from _counts(deliveries)
            yield from self._dead_letters(message)
            if message.queue.is_fifo and message.group is not None:
                groups[message.queue, message.group].append(message)
        for group in groups.values():
            yield from _order(group)
            yield from self._overlaps(group)

    def losses(self) -> Violations:
        """Yield the acknowledged messages that nothing has removed. All queues must be empty."""
        for message in self._messages:
            deleted = {one.identity for one in message.deliveries if one.deletes}
            is_renamed = message.queue.is_fifo or message.queue.is_moved
            sends = [send for send in message.acknowledged if send.identity not in deleted]
            if sends and not (is_renamed and deleted) and not _purges_after(message):
                last = f"after {message.deliveries[-1]}" if message.deliveries else "without a delivery"
                yield (
                    "sqs-lost",
                    f"{message}, acknowledged by {message.queue.name} as {sends[0]}, is gone {last}",
                    message,
                )

    def _slack_ms(self, start_ms: float, end_ms: float) -> int:
        return self._clock_spread_ms(min(start_ms, end_ms), max(start_ms, end_ms)) + ROUNDING_MS

    def is_hidden(self, delivery: Delivery, at_ms: float) -> bool:
        """Whether the lease certainly had not ended.

        An acknowledged change proves that the lease lasted until then, unless it only asked for the end.
        """
        timeouts = [one if one.value else Write(Call(*one.call[:2]), 0) for one in delivery.timeouts]
        until_ms = min(one.call.start_ms + one.value * 1000 for one in possibly_last(timeouts, Call(NEVER)))
        return at_ms < until_ms and at_ms < until_ms - self._slack_ms(delivery.call.start_ms, at_ms)

    def _is_in_flight(self, delivery: Delivery, at_ms: float) -> bool:
        return not may_be_removed(delivery.message, at_ms) and self.is_hidden(delivery, at_ms)

    def _delay(self, message: Message) -> Violations:
        def visible_ms(call: Call) -> float:
            # A FIFO queue's delay is retroactive, so that of the first receive applies. Its response may be lost.
            received_ms = min((one.call.end_ms for one in message.deliveries), default=call.end_ms)
            during = call._replace(end_ms=max(call.end_ms, received_ms)) if message.queue.is_fifo else call
            defaults = message.queue.values("DelaySeconds", during)
            return call.start_ms + 1000 * (min(defaults, default=0) if message.delay_s is None else message.delay_s)

        until_ms = min(visible_ms(send.call) for send in message.sends)
        for delivery in message.deliveries:
            if delivery.call.end_ms < until_ms - self._slack_ms(message.first_sent_ms, delivery.call.end_ms):
                yield "sqs-delay", f"{delivery} precedes the end of its delay at {until_ms:.0f} ms", message

    def _deduplication(self, message: Message) -> Violations:
        first_ms = message.first_sent_ms
        calls = [one.call for one in message.acknowledged] + [one.call for one in _own_deliveries([message])]
        last_ms = max(call.end_ms for call in calls)
        if message.queue.is_resent or last_ms - first_ms + self._slack_ms(first_ms, last_ms) < DEDUPLICATION_MS:
            yield "sqs-stored-twice", f"{message} is stored as {sorted(_identities(message))}", message

    def _leases(self, deliveries: Sequence[Delivery]) -> Violations:
        for earlier, later in permutations(deliveries, 2):
            # Without receive counts, overlapping calls have a known order only if the reverse is impossible.
            is_first = earlier.count < later.count if earlier.count else self.is_hidden(later, earlier.call.end_ms)
            if is_first or earlier.call.precedes(later.call):
                yield from self._succession(earlier, later)
        for delivery in deliveries:
            for call in delivery.omissions:
                if self._is_in_flight(delivery, call.end_ms):
                    yield (
                        "sqs-attempt",
                        f"the repeat at {call.end_ms:.0f} ms did not return {delivery}",
                        delivery.message,
                    )

    def _succession(self, earlier: Delivery, later: Delivery) -> Violations:
        """A delete during the lease is final. A later one may miss a dead letter, or a FIFO message in flight."""
        is_always_final = later.queue is earlier.queue and not earlier.queue.is_fifo
        for delete in earlier.deletes:
            is_final = self.is_hidden(earlier, delete.end_ms) or (is_always_final and delete.precedes(later.call))
            if delete.is_acknowledged and is_final:
                detail = f"{later} follows {earlier}, which was deleted at {delete.end_ms:.0f} ms"
                yield "sqs-deleted-returns", detail, later.message
                return
        if self.is_hidden(earlier, later.call.end_ms):
            yield "sqs-early", f"{later} is within the lease of {earlier}: {earlier.timeouts}", later.message

    def _dead_letters(self, message: Message) -> Violations:
        originals = [one for one in message.deliveries if one.queue is message.queue]
        letters = [one for one in message.deliveries if one.queue is not message.queue]
        for one, other in combinations(letters, 2):
            is_repeated = one.identity == other.identity and 0 < one.count == other.count
            if is_repeated or (message.queue.is_fifo and one.identity != other.identity):
                yield "sqs-dead-letter-twice", f"{one} and {other} are different dead letters", message
        for letter in letters[:1]:
            limits = message.queue.values("maxReceiveCount", Call(message.first_sent_ms, letter.call.end_ms))
            if 0 < letter.count <= min(limits, default=0):
                yield "sqs-receive-count", f"{letter} left its queue before maxReceiveCount {min(limits)}", message
        for original, letter in product(originals, letters):
            if not message.queue.is_fifo and original.identity != letter.identity:
                continue
            if letter.call.precedes(original.call):
                yield "sqs-dead-letter-twice", f"{original} follows {letter}", message
            else:
                yield from self._succession(original, letter)

    def _overlaps(self, group: Sequence[Message]) -> Violations:
        in_flight: list[Delivery] = []
        for other in sorted(_own_deliveries(group), key=lambda one: one.call.start_ms):
            in_flight = [one for one in in_flight if self._is_in_flight(one, other.call.start_ms)]
            for one in in_flight:
                if one.batch is other.batch or one.message is other.message:
                    continue
                if not self._may_follow(one, other) and not self._may_follow(other, one):
                    yield "sqs-group-overlap", f"{one} and {other} were in flight together", other.message
            in_flight.append(other)

    def _may_follow(self, earlier: Delivery, later: Delivery) -> bool:
        return not later.call.precedes(earlier.call) and not self._is_in_flight(earlier, later.call.end_ms)


def _own_deliveries(messages: Iterable[Message]) -> list[Delivery]:
    """The deliveries other than those of dead letters."""
    return [one for message in messages for one in message.deliveries if one.queue is message.queue]


def _identities(message: Message) -> set[str]:
    """The copies that the message's own queue is known to have stored."""
    delivered = {one.identity for one in message.deliveries if one.queue is message.queue}
    return delivered | {send.identity for send in message.sends if send.identity is not None}


def _copies(deliveries: Iterable[Delivery]) -> Iterable[list[Delivery]]:
    copies: dict[tuple[Queue, str], list[Delivery]] = defaultdict(list)
    for delivery in deliveries:
        copies[delivery.queue, delivery.identity].append(delivery)
    return copies.values()


def may_be_removed(message: Message, at_ms: float) -> bool:
    """Whether a delete or a purge of the message had begun."""
    deletes = [call for one in message.deliveries for call in one.deletes]
    return any(call.start_ms < at_ms for call in (*deletes, *_purges_after(message)))


def _purges_after(message: Message) -> list[Call]:
    """The purges that may have removed the message."""
    return [purge for purge in message.queue.purges if purge.end_ms > message.first_sent_ms]


def _purges(message: Message) -> Violations:
    for delivery in message.deliveries:
        stored = [one.call for one in message.acknowledged if one.identity == delivery.identity]
        stored += [one.call for one in message.deliveries if one.identity == delivery.identity]
        for purge in delivery.queue.purges:
            if purge.is_acknowledged and purge.precedes(delivery.call) and any(one.precedes(purge) for one in stored):
                yield "sqs-purged-returns", f"{delivery} follows the purge at {purge.end_ms:.0f} ms", message
                return


def _counts(deliveries: Sequence[Delivery]) -> Violations:
    deliveries = sorted(deliveries, key=lambda delivery: delivery.call.end_ms)
    for one, other in combinations(deliveries, 2):
        if 0 < one.count == other.count or (one.call.precedes(other.call) and one.count > other.count):
            yield "sqs-receive-count", f"{other} follows {one}", one.message
    for rank, delivery in enumerate(deliveries, 1):
        limits = delivery.queue.values("maxReceiveCount", Call(delivery.message.first_sent_ms, delivery.call.end_ms))
        if limits and (delivery.count or rank) > max(limits):
            yield "sqs-receive-count", f"{delivery} exceeds maxReceiveCount {max(limits)}", delivery.message


def _order(group: Sequence[Message]) -> Violations:
    for earlier, later in pairwise(message for message in group if message.acknowledged):
        first, second = min(_identities(earlier)), min(_identities(later))
        if first.isdecimal() and second.isdecimal() and int(first) >= int(second):
            yield "sqs-order", f"{later} was stored before {earlier}", later
    stored = [message for message in group if message.acknowledged or message.queue.is_resent]
    # Nobody knows when a dead letter left its group.
    waiting = deque(message for message in stored if all(one.queue is message.queue for one in message.deliveries))
    for delivery in sorted(_own_deliveries(stored), key=lambda one: one.call.end_ms):
        while waiting and may_be_removed(waiting[0], delivery.call.end_ms):
            waiting.popleft()
        given = [one.message for one in delivery.batch[: delivery.batch.index(delivery)]]
        for earlier in waiting:
            if earlier.number >= delivery.message.number:
                break
            if earlier not in given and not may_be_removed(earlier, delivery.call.end_ms):
                yield "sqs-order", f"{delivery} overtakes {earlier}", delivery.message
                break
