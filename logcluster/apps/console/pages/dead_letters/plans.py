"""What a redrive or purge will do, as shown in its preview, and the work that does no more than that."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Final, Literal

from logcluster.apps.console.jobs import Job
from logcluster.apps.console.pages.dead_letters.index import OTHER_KEY, UNKNOWN_ORIGIN, ErrorGroup
from logcluster.apps.console.pages.dead_letters.patterns import error_key
from logcluster.apps.console.pages.dead_letters.reading import excerpt
from logcluster.apps.console.pages.dead_letters.scans import Scan
from logcluster.client.client import Client
from logcluster.client.redrive.targets import DELETED, RedriveTargets
from logcluster.client.redrive.values import DeadLetter, DeadLetterReceipt, DeadLetterSelection
from logcluster.model.errors import InvalidRequest
from logcluster.model.ids import TopicPartition
from logcluster.record.dead_letters import LetterHistory
from logcluster.runtime.clock import Clock

Way = Literal["group", "everyone", "topic", "purge"]
"""To the group's queue only; as copies to the original topic; as copies to another topic; nowhere."""

_COMMAND_LINE_HINT: Final = re.compile(r"; [^;]*`--[^`]*`[^;]*$")
_LAST_OFFSET: Final = 2**63 - 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Choice:
    """The dead letters that a preview is about: all, those of an error group, or one."""

    group: str
    topic: str
    topic_id: bytes
    offsets: Mapping[int, range]
    origins: Mapping[TopicPartition, int]
    """The number of dead letters by original partition."""
    error: ErrorGroup | None = None
    listed_keys: frozenset[str] = frozenset()
    """The keys of all error groups, which define the group of the other errors."""
    is_in_queue: bool = False
    """Whether they are messages of an AMQP or SQS queue."""
    original_offset: int | None = None
    """Set if the choice is a single dead letter."""
    letter: DeadLetter | None = None
    """That dead letter, as a list shows it."""

    @property
    def is_of_expired(self) -> bool:
        """Whether the user has singled out expired messages in a queue, which are otherwise left alone."""
        chosen = self.letter.history if self.letter else self.error
        return self.is_in_queue and chosen is not None and chosen.reason == "expired"

    @property
    def count(self) -> int:
        """The number of dead letters."""
        return sum(self.origins.values())

    def includes(self, history: LetterHistory) -> bool:
        """Whether a dead letter within `offsets` has the chosen error."""
        if self.error is None:
            return True
        key = error_key(history.reason, history.error)
        return key not in self.listed_keys if self.error.key == OTHER_KEY else key == self.error.key


def choose_many(scan: Scan, error: ErrorGroup | None) -> Choice:
    """The dead letters of an error group, or all, that the index has at this moment."""
    index = scan.index
    return Choice(
        group=index.group,
        topic=scan.topic,
        topic_id=scan.topic_id,
        offsets={partition: range(end) for partition, end in index.covered().items()},
        origins=index.origins(error),
        error=error,
        listed_keys=frozenset(index.errors),
        is_in_queue=scan.holder is not None,
    )


def choose_one(scan: Scan, letter: DeadLetter) -> Choice:
    """A single dead letter."""
    record, history = letter.record, letter.history
    return Choice(
        group=scan.index.group,
        topic=scan.topic,
        topic_id=scan.topic_id,
        offsets={record.partition: range(record.offset, record.offset + 1)},
        origins={TopicPartition(history.topic, history.partition): 1},
        original_offset=history.offset,
        letter=excerpt(letter),
        is_in_queue=scan.holder is not None,
    )


@dataclass(slots=True, kw_only=True)
class Outlook:
    """What one way of settling would do with the chosen dead letters."""

    topics: Counter[str] = field(default_factory=Counter)
    """The number of dead letters that would be settled, by destination topic, or by original topic for a purge."""
    origins: set[TopicPartition] | None = None
    """The original partitions whose dead letters would be settled; None: all."""
    refused: Counter[str] = field(default_factory=Counter)
    """The number of dead letters of the other partitions, by reason."""
    deleted_count: int = 0
    """The number of dead letters that need their original record, which is gone."""

    @property
    def count(self) -> int:
        """The number of dead letters that would be settled."""
        return self.topics.total()

    @property
    def left(self) -> Counter[str]:
        """The number of dead letters that would stay, by reason."""
        return self.refused + Counter({plain_reason(DELETED): self.deleted_count})


def plain_reason(reason: str) -> str:
    """The client's reason for leaving a dead letter, without its advice for the command line."""
    return _COMMAND_LINE_HINT.sub("", reason)


async def outlook_of_return(
    targets: RedriveTargets, choice: Choice, *, missing_right: Callable[[str], Awaitable[str | None]]
) -> Outlook:
    """Check which dead letters can go back to where they came from.

    Args:
        missing_right: says why the user may not send dead letters to a topic in this way, if so.
    """
    origins: set[TopicPartition] = set()
    outlook = Outlook(origins=origins)
    denials: dict[str, str | None] = {}
    for origin, count in choice.origins.items():
        if origin == UNKNOWN_ORIGIN:
            outlook.refused[
                "their origin is unknown, or they come from more partitions than the console can check"
            ] += count
            continue
        obstacle = await targets.obstacle(LetterHistory(*origin, _LAST_OFFSET, 0, choice.group, "", "", 0, 0, 0, 0))
        if obstacle is None and origin.topic not in denials:
            denials[origin.topic] = await missing_right(origin.topic)
        if reason := obstacle or denials[origin.topic]:
            outlook.refused[plain_reason(reason)] += count
        else:
            origins.add(origin)
            outlook.topics[origin.topic] += count
    return outlook


async def subtract_deleted(client: Client, clock: Clock, scan: Scan, choice: Choice, outlook: Outlook) -> None:
    """Leave out the dead letters whose original record is no longer in its topic."""
    earliest = {topic: await client.admin.list_offsets(topic, "earliest") for topic in outlook.topics}
    starts = {origin: earliest[origin.topic][origin.partition] for origin in outlook.origins or ()}
    deleted: Counter[str] = Counter()
    if choice.original_offset is not None:
        deleted.update(origin.topic for origin, start in starts.items() if choice.original_offset < start)
    else:
        for counts in scan.index.originals_before(choice.error, starts):
            for origin, count in counts.items():
                deleted[origin.topic] += count
            await clock.sleep_ms(0)
    deleted &= outlook.topics  # dead letters may have arrived since the choice
    outlook.topics -= deleted
    outlook.deleted_count = deleted.total()


def default_way(outlooks: Mapping[Way, Outlook]) -> Way:
    """Prefer the way that no other group notices, even if it reaches fewer dead letters."""
    return next((way for way, outlook in outlooks.items() if outlook.count), next(iter(outlooks)))


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """A preview. Its form can only pick one of the outlooks, and a rate."""

    choice: Choice
    outlooks: Mapping[Way, Outlook]
    """In order of preference."""
    to: str | None = None


@dataclass(slots=True, kw_only=True)
class Settlement:
    """A confirmed plan and its progress."""

    plan: Plan
    way: Way
    rate: int | None
    allow_loss: bool = False
    receipt: DeadLetterReceipt | None = None

    @property
    def outlook(self) -> Outlook:
        """What the preview promised."""
        return self.plan.outlooks[self.way]

    @property
    def count(self) -> int:
        """The number of dead letters that are settled so far."""
        return 0 if self.receipt is None else self.receipt.count

    @property
    def left(self) -> Counter[str]:
        """The number of dead letters that could not be settled, by reason."""
        met: Counter[str] = Counter()
        for reason, count in ({} if self.receipt is None else self.receipt.left).items():
            met[plain_reason(reason)] += count
        return met | self.outlook.left

    @property
    def remaining_count(self) -> int:
        """The number of chosen dead letters that the job has not come across."""
        return max(0, self.plan.choice.count - self.count - self.left.total())


async def settle(client: Client, job: Job[Settlement]) -> Literal["done", "stopped"]:
    """Carry out a confirmed plan."""
    settlement = job.subject
    choice, origins = settlement.plan.choice, settlement.outlook.origins
    if (await client.admin.describe_topic(choice.topic)).topic_id != choice.topic_id:
        raise InvalidRequest(
            f"topic {choice.topic!r} was deleted and created again after the preview", hint="review its dead letters"
        )

    def matches(letter: DeadLetter) -> bool:
        history = letter.history
        return (origins is None or (history.topic, history.partition) in origins) and choice.includes(history)

    def on_progress(receipt: DeadLetterReceipt) -> None:
        settlement.receipt = receipt

    def should_stop() -> bool:
        return job.is_stopping

    select = DeadLetterSelection(offsets=choice.offsets, matches=matches)
    where = {"reason": "expired"} if choice.is_of_expired else None
    if settlement.way == "purge":
        receipt = await client.dead_letters.purge(
            choice.group,
            where=where,
            topic=choice.topic,
            select=select,
            on_progress=on_progress,
            should_stop=should_stop,
        )
    else:
        receipt = await client.dead_letters.redrive(
            choice.group,
            where=where,
            topic=choice.topic,
            only_group=settlement.way == "group",
            to=settlement.plan.to,
            allow_loss=settlement.allow_loss,
            rate=settlement.rate,
            select=select,
            on_progress=on_progress,
            should_stop=should_stop,
        )
    settlement.receipt = receipt
    return "stopped" if receipt.is_stopped and settlement.remaining_count else "done"
