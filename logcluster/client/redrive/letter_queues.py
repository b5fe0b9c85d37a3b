"""Reads, counts and removes the dead letters that are messages of an AMQP or SQS queue.

A dead-letter topic keeps its records and has marks for the settled ones. The clients of a queue would receive such
marks, so a dead letter in a queue is undecided while it is unfinished, and is settled by dropping it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncGenerator, Sequence
from typing import Final

from logcluster.client.admin.cluster import Admin
from logcluster.client.admin.queue_descriptions import QueuedRecord, QueueFacts, QueuePartitionFacts
from logcluster.client.records import ConsumerRecord
from logcluster.client.redrive import held
from logcluster.client.redrive.values import DeadLetter
from logcluster.model.errors import GroupAuthorizationFailed, InvalidRecordState, InvalidRequest
from logcluster.model.queue_names import QueueName
from logcluster.model.rights import AclOperation, ResourceType
from logcluster.record.dead_letters import LetterHistory

_RECORDS_PER_PEEK: Final = 500


class LetterQueue:
    """A queue that holds dead letters, as it was when it was opened."""

    def __init__(self, admin: Admin, name: QueueName, topic_id: bytes, facts: QueueFacts) -> None:
        self._admin = admin
        self.name = name
        self.topic = name.group
        self.topic_id = topic_id
        self.state: QueuePartitionFacts = facts.partitions[0]
        self.has_consumers = bool(facts.consumer_count)

    @classmethod
    async def open(cls, admin: Admin, name: QueueName) -> LetterQueue:
        """Describe the queue. Raises the error of a leader that does not respond."""
        topic_id = (await admin.describe_topic(name.group)).topic_id
        facts = await admin.queues.describe(name)
        if facts.failures:
            raise next(iter(facts.failures.values()))
        return cls(admin, name, topic_id, facts)

    @property
    def span(self) -> range:
        """The offsets that may be unfinished. Those that await a redelivery can be below the queue's start offset."""
        return range(self.state.end_offset if self.state.depth else 0)

    def letter_of(self, record: ConsumerRecord, group: str, *, with_expired: bool = False) -> DeadLetter | None:
        """Return a message as a dead letter of a group, or None. All dead letters belong to the queue's own group.

        Args:
            with_expired: whether an expired AMQP message counts although this queue has consumers.
        """
        history = held.history_of(record)
        if group not in (history.group, self.topic) or (self.name.protocol == "amqp" and not history.group):
            return None
        if self.has_consumers and may_be_delayed(history) and not with_expired:
            return None
        return DeadLetter(record=record, history=history, redrive_count=held.redrives_of(record))

    def doubt(self, letter: DeadLetter, *, is_purge: bool, with_expired: bool) -> str | None:
        """Return why a message may be live work, and must therefore stay."""
        if self.has_consumers and self.name.protocol == "amqp":
            return f"{self.name.name!r} has consumers, so its messages may be their work; if not, stop them first"
        if may_be_delayed(letter.history) and not with_expired:
            return (
                f"it has expired into {self.name.name!r}, which may be a work queue behind a delay queue; if it is "
                "not, add `--where reason=expired`"
            )
        if is_purge and not letter.history.topic:
            return f"it was sent to {self.name.name!r} directly, so only a purge of that queue discards it"
        return None

    async def messages(self, span: range) -> AsyncGenerator[QueuedRecord]:
        """Iterate over the unfinished messages at these offsets."""
        offset, stop = span.start, min(span.stop, self.span.stop)
        while offset < stop:
            limit = min(_RECORDS_PER_PEEK, stop - offset)
            found = await self._admin.queues.peek_once(self.topic, self.topic, 0, offset, limit)
            for message in found:
                if message.record.offset < stop:
                    yield message
            offset = found[-1].record.offset + 1 if found else stop

    async def check_removal(self) -> None:
        """Fail before any copy is written if its original could not be removed."""
        if not (await self._admin.check_acl(AclOperation.ALTER_CONFIGS, ResourceType.GROUP, self.topic)).is_allowed:
            raise GroupAuthorizationFailed(
                f"you may not remove messages from {self.name.kind} {self.name.name!r}",
                hint=f"ask for `logcluster acl add USER --operation alter-configs --group {self.topic}`",
                group=self.topic,
            )

    async def remove(self, letters: Sequence[DeadLetter]) -> list[DeadLetter]:
        """Drop dead letters, and return those that a consumer has taken in the meantime."""
        if (await self._admin.describe_topic(self.topic)).topic_id != self.topic_id:
            raise InvalidRequest(f"{self.name.kind} {self.name.name!r} was deleted and created again", hint="")
        offsets = [letter.record.offset for letter in letters]
        try:
            await self._admin.queues.decide(self.topic, self.topic, 0, *offsets, decision="drop")
        except InvalidRecordState:  # a retry is refused too, because its records are finished
            states = {one.record.offset: one.state async for one in self.messages(range(offsets[0], offsets[-1] + 1))}
            left = [letter for letter in letters if letter.record.offset in states]
            if any(states[letter.record.offset] != "in_flight" for letter in left):
                raise InvalidRecordState(
                    f"{len(left)} dead letters could not be removed from {self.name.kind} {self.name.name!r}, which "
                    "has too many other messages before them; any copies of them have been sent",
                    hint="redrive or purge the earlier messages first",
                ) from None
            return left
        return []


def may_be_delayed(history: LetterHistory) -> bool:
    """AMQP applications delay messages by letting them expire into a work queue, which must not be purged."""
    return history.reason == "expired" and history.offset == held.UNKNOWN_OFFSET


class QueueSurvey:
    """Counts the dead letters of an AMQP queue by source. It reads only new messages until one is finished."""

    def __init__(self, topic_id: bytes) -> None:
        self._topic_id = topic_id
        self._position = 0
        self._message_count = 0
        self.counts: Counter[str] = Counter()
        self.oldest_ms: dict[str, int] = {}

    def describes(self, queue: LetterQueue) -> bool:
        """Whether all messages that were counted are still in the queue."""
        unread_count = queue.state.end_offset - self._position
        return queue.topic_id == self._topic_id and queue.state.depth == self._message_count + unread_count

    async def read_on(self, queue: LetterQueue) -> None:
        """Count the messages that have arrived since the last call."""
        async for message in queue.messages(range(self._position, queue.state.end_offset)):
            if message.record.offset < self._position:  # a concurrent call has counted it
                continue
            self._position, self._message_count = message.record.offset + 1, self._message_count + 1
            history = held.history_of(message.record)
            if history.group:
                self.counts[history.group] += 1
                self.oldest_ms.setdefault(history.group, history.time_ms)
        self._position = max(self._position, queue.state.end_offset)
