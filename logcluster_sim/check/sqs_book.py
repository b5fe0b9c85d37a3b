"""What the SQS clients did and saw. `sqs_rules` judges it.

Times are milliseconds of one clock that no fault changes. A request takes effect between its start and its end.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

ANOMALIES: Final = {
    "sqs-lost": "an acknowledged message is delivered until it is deleted or purged, in its queue or as a dead letter",
    "sqs-early": "a message is not delivered while an acknowledged visibility timeout lasts",
    "sqs-delay": "a message is not delivered before its delay has ended",
    "sqs-deleted-returns": "a message is not delivered after an acknowledged delete",
    "sqs-purged-returns": "a message is not delivered after an acknowledged purge",
    "sqs-receive-count": "the receive count grows with each delivery, and does not exceed maxReceiveCount",
    "sqs-dead-letter-twice": "a message reaches the dead-letter queue once, and then leaves its source",
    "sqs-order": "a FIFO group is stored in the order of sending, and no message overtakes an unfinished one",
    "sqs-group-overlap": "nothing of a FIFO group is delivered while one of its messages is in flight",
    "sqs-stored-twice": "a FIFO queue stores a de-duplication ID once within five minutes",
    "sqs-attempt": "a receive with the same ReceiveRequestAttemptId returns the same receipt handles",
    "sqs-forged-receipt": "an altered receipt handle, or one of another queue, is refused",
    "sqs-not-woken": "a waiting poll returns as soon as a message becomes visible",
    "sqs-protocol": "a valid request is not refused, and a delivery is a message that was sent to the queue",
    "sqs-stuck": "after the faults, every request succeeds, move tasks end, and all queues become empty",
}
"""The rule that each finding violates."""
NEVER: Final = math.inf


class Call(NamedTuple):
    """A request, or one entry of a batch. If its outcome is unknown, it can take effect at any later time."""

    start_ms: float
    end_ms: float = NEVER
    is_acknowledged: bool = False

    def precedes(self, other: Call) -> bool:
        return self.end_ms <= other.start_ms


class Write(NamedTuple):
    """A call that sets a number, such as a visibility timeout."""

    call: Call
    value: int


def possibly_last(writes: Sequence[Write], during: Call) -> list[Write]:
    """Return the writes that may have been the latest at some time of a call."""
    done = [one.call for one in writes if one.call.is_acknowledged and one.call.precedes(during)]
    replaced_ms = max((call.start_ms for call in done), default=-NEVER)
    return [one for one in writes if one.call.start_ms < during.end_ms and one.call.end_ms > replaced_ms]


@dataclass(slots=True, eq=False)
class Queue:
    """A queue and the history of its attributes.

    Attributes:
        is_moved: move tasks take or add messages, which may repeat them. Only their loss is judged.
        is_resent: senders repeat each message until it is acknowledged, all within the de-duplication interval. A FIFO
            queue then has no excuse for a gap or a second copy.
        attributes: the writes of each numeric attribute.
    """

    name: str
    dead_letters: Queue | None = None
    is_moved: bool = False
    is_resent: bool = False
    attributes: dict[str, list[Write]] = field(default_factory=dict)
    purges: list[Call] = field(default_factory=list)

    @property
    def is_fifo(self) -> bool:
        return self.name.endswith(".fifo")

    def values(self, attribute: str, during: Call) -> list[int]:
        """Return the values that the attribute may have had."""
        return [one.value for one in possibly_last(self.attributes.get(attribute, ()), during)]


class Send(NamedTuple):
    """An attempt to send. `identity` is None unless it was acknowledged."""

    call: Call
    identity: str | None = None


@dataclass(slots=True, eq=False)
class Delivery:
    """One lease of a stored message.

    Attributes:
        identity: distinguishes the stored copies of a message. It is the message ID, which a dead letter keeps. In
            a FIFO queue it may be the sequence number, whose order is then checked too.
        count: the receive count, or 0 if it is unknown.
        batch: the deliveries of the response, in order.
        timeouts: the receive and every later call that sets the visibility timeout, in seconds.
        omissions: the repeats of the receive attempt that did not return it.
    """

    message: Message
    queue: Queue
    identity: str
    receipt: str
    count: int
    call: Call
    batch: list[Delivery]
    timeouts: list[Write]
    deletes: list[Call] = field(default_factory=list)
    omissions: list[Call] = field(default_factory=list)

    def __str__(self) -> str:
        return f"delivery {self.count} of {self.message} from {self.queue.name} at {self.call.end_ms:.0f} ms"


@dataclass(slots=True, eq=False)
class Message:
    """A message, whose number is its body and its de-duplication ID. A group is sent in the order of the numbers."""

    number: int
    queue: Queue
    group: str | None = None
    delay_s: int | None = None
    sends: list[Send] = field(default_factory=list)
    deliveries: list[Delivery] = field(default_factory=list)

    @property
    def first_sent_ms(self) -> float:
        return self.sends[0].call.start_ms

    @property
    def acknowledged(self) -> list[Send]:
        return [send for send in self.sends if send.call.is_acknowledged]

    def __str__(self) -> str:
        return f"message {self.number}" + ("" if self.group is None else f" of group {self.group}")
