"""`client.dead_letters`: lists, reads, redrives and purges dead letters.

A dead letter is settled when a marker in its own partition says so. The marker is written in the transaction that
redrives the record, so either both exist or neither does. One call at a time settles the dead letters of a topic: it
holds the topic's transactional id, and the next call fences it and sees everything that it settled.
"""

from __future__ import annotations

import builtins
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import aclosing
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from logcluster.client.admin.calls import AdminCalls
from logcluster.client.admin.dead_letter_topics import cloud_queue_listings, is_amqp_queue, is_cloud_queue
from logcluster.client.admin.topic_readers import groups_reading
from logcluster.client.admin.topics import find_topic
from logcluster.client.context import Context
from logcluster.client.records import ConsumerRecord
from logcluster.client.redrive.settlement import DeadLetterJob, OnProgress
from logcluster.client.redrive.survey import Survey
from logcluster.client.redrive.targets import RedriveTargets, find_compaction
from logcluster.client.redrive.undecided import UndecidedOffsets
from logcluster.client.redrive.values import (
    DeadLetter,
    DeadLetterListing,
    DeadLetterReceipt,
    DeadLetterSelection,
)
from logcluster.model.errors import (
    CoordinatorNotAvailable,
    InvalidRequest,
    UnknownTopicOrPartition,
)
from logcluster.model.limits import KIB, MIB
from logcluster.model.names import DEAD_LETTER_TOPICS
from logcluster.record.dead_letters import (
    SETTLED_HEADER,
    read_history,
    redrive_count,
)
from logcluster.runtime.fan_out import fan_out

if TYPE_CHECKING:
    from logcluster.client.client import Client

BATCH_SIZE_BYTES_MAX: Final = 8 << 20
WHERE: Final = ("reason", "error", "topic", "key")
_CONCURRENT_REQUESTS: Final = 16
_RECORDS_PER_PAUSE: Final = 251
_TOPIC_SETTING: Final = "queue.dead.letter.topic"

Where = Mapping[str, str]
"""Filters for dead letters: `reason`, `topic` and `key` match exactly, and `error` matches a substring."""


class DeadLetters:
    """Operations on the records that groups could not process. Available as `Client.dead_letters`."""

    def __init__(self, client: Client, context: Context) -> None:
        self._client = client
        self._context = context
        self._surveys: dict[str, Survey] = {}

    async def groups(
        self, *, topics: Collection[str] | None = None, allow_partial: bool = False
    ) -> builtins.list[DeadLetterListing]:
        """Return the dead-letter counts of every group, sorted by group and topic.

        The first call reads the dead-letter topics. Later calls on the same client read only what is new.

        Args:
            topics: The dead-letter topics to read. Defaults to all topics whose names start with `dlq.`, and all
                dead-letter topics that are configured for queues. An SQS dead-letter queue, which several queues can
                share, is listed under its own name.
            allow_partial: Do not fail if a queue's coordinator is offline. A dead-letter topic that is configured only
                for such a queue is then omitted, unless its name starts with `dlq.`.

        Raises:
            TopicAuthorizationFailed: The caller has access to a queue, but not to its dead-letter topic.
            GroupAuthorizationFailed: The caller may not describe the group of an SQS dead-letter queue.
            LogClusterError: A broker did not respond within the client's request timeout.
        """
        if topics is None:
            names = {name for name in await self._client.admin.list_topics() if name.startswith(DEAD_LETTER_TOPICS)}
            # The list omits topics that the caller may not see; asking for one by name raises the error.
            groups = sorted(
                {queue.group for queue in await self._client.admin.queues.list(allow_partial=allow_partial)}
            )
            names.update(await fan_out(self._topic_of, groups, limit=_CONCURRENT_REQUESTS))
            self._surveys = {name: survey for name, survey in self._surveys.items() if name in names}
        else:
            names = set(topics)
        found: builtins.list[DeadLetterListing] = []
        for name in sorted(names):
            found += await self._listings(name)
        return sorted(found, key=lambda listing: (listing.group, listing.topic))

    async def read(
        self, group: str, *, where: Where | None = None, topic: str | None = None
    ) -> AsyncIterator[DeadLetter]:
        """Iterate over the undecided dead letters of a group, oldest first within each partition.

        Args:
            group: The consumer group or queue group.
            where: Filters, all of which must match. `reason`, `topic` (the original topic) and `key` match exactly;
                `error` matches a substring. Defaults to all dead letters of the group.
            topic: The dead-letter topic. Defaults to the group's `queue.dead.letter.topic` setting.

        Raises:
            InvalidRequest: `where` has an unknown key.
            LogClusterError: The dead-letter topic cannot be read.
        """
        is_wanted = _filter(group, where)
        name = await self._source(group, topic)
        if not await self._exists(name):
            return
        ends = await self._client.admin.list_offsets(name)
        async with aclosing(self._undecided(name, ends, is_wanted)) as letters:
            async for letter in letters:
                yield letter

    async def redrive(
        self,
        group: str,
        *,
        where: Where | None = None,
        topic: str | None = None,
        only_group: bool = False,
        to: str | None = None,
        rate: float | None = None,
        dry_run: bool = False,
        on_progress: OnProgress | None = None,
        select: DeadLetterSelection | None = None,
        should_stop: Callable[[], bool] | None = None,
    ) -> DeadLetterReceipt:
        """Send undecided dead letters back to their original partitions, each exactly once.

        The copies have no history headers, but get a `dlq.redrive-count` header. Every group that reads the topic
        receives them. A dead letter is sent only to a topic that its group reads or that `where` names. In a
        compacted topic, a copy replaces any newer value of its key.

        Dead letters that are written during the call are not included. After an interruption, call this method again to
        continue.

        Args:
            group: The consumer group or queue group.
            where: Filters, all of which must match. `reason`, `topic` (the original topic) and `key` match exactly;
                `error` matches a substring. Defaults to all dead letters of the group.
            topic: The dead-letter topic. Defaults to the group's `queue.dead.letter.topic` setting.
            only_group: For a queue, redeliver the original record to this group only, without writing a copy. The
                original must still be in the log. After an interruption, up to 500 records may be delivered twice.
            to: An existing topic to write to instead of the original one. Cannot be combined with `only_group`.
            rate: The maximum number of dead letters per second. By default, there is no limit.
            dry_run: Only count the dead letters, and list the other groups that would receive them.
            on_progress: A function that receives the receipt so far after each transaction.
            select: Limits the call to certain dead letters, in addition to `where`.
            should_stop: A function that is polled between transactions. When it returns true, the call returns an
                exact receipt, which a cancellation cannot.

        Returns:
            The numbers of dead letters that were redriven and that were left.

        Raises:
            ProducerFenced: Another redrive or purge of the same dead-letter topic has started. Earlier progress is
                kept.
            LogClusterError: A transaction failed; see `Transaction.commit`. Earlier progress is kept.

        Cancellation:
            The last transaction may or may not have been committed.
        """
        if only_group and to is not None:
            raise InvalidRequest("`only_group` and `to` cannot be combined")
        admin = self._client.admin
        work = DeadLetterJob(
            self._client.admin,
            self._context.clock,
            "redriven",
            rate=rate,
            on_progress=on_progress,
            only_group=only_group,
            to=to,
        )
        work.limit(select, should_stop)
        if to is None:
            work.targets = RedriveTargets(admin, group, named_topic=(where or {}).get("topic"), only_group=only_group)
        else:
            await admin.describe_topic(to)
        receipt = await self._settle(group, work, where=where, topic=topic, dry_run=dry_run)
        if not dry_run or only_group:
            return receipt
        try:
            readers = await groups_reading(admin, receipt.topics)
        except CoordinatorNotAvailable as error:
            raise CoordinatorNotAvailable(
                f"cannot tell which other groups would receive the records: {error.message}",
                hint=f"{error.hint}; to reach only the group's own queue, use --only-group (`only_group=True`)",
            ) from error
        others = {name: tuple(sorted(groups - {group})) for name, groups in readers.items() if groups - {group}}
        compacted, unknown = await find_compaction(admin, receipt.topics)
        return replace(receipt, other_groups=others, compacted_topics=compacted, unchecked_topics=unknown)

    async def purge(
        self,
        group: str,
        *,
        where: Where | None = None,
        topic: str | None = None,
        dry_run: bool = False,
        on_progress: OnProgress | None = None,
        select: DeadLetterSelection | None = None,
        should_stop: Callable[[], bool] | None = None,
    ) -> DeadLetterReceipt:
        """Discard undecided dead letters.

        Settled dead letters at the start of each partition are also deleted from the log. Other records are never
        deleted.

        Args:
            group: The consumer group or queue group.
            where: Filters, all of which must match. `reason`, `topic` (the original topic) and `key` match exactly;
                `error` matches a substring. Defaults to all dead letters of the group.
            topic: The dead-letter topic. Defaults to the group's `queue.dead.letter.topic` setting.
            dry_run: Only count the dead letters.
            on_progress: A function that receives the receipt so far after each transaction.
            select: Limits the call to certain dead letters, in addition to `where`.
            should_stop: A function that is polled between transactions. When it returns true, the call returns an
                exact receipt, which a cancellation cannot.

        Returns:
            The number of dead letters that were purged.

        Raises:
            ProducerFenced: Another redrive or purge of the same dead-letter topic has started. Earlier progress is
                kept.
            LogClusterError: A transaction failed; see `Transaction.commit`. Earlier progress is kept.

        Cancellation:
            The last transaction may or may not have been committed.
        """
        work = DeadLetterJob(self._client.admin, self._context.clock, "purged", rate=None, on_progress=on_progress)
        work.limit(select, should_stop)
        return await self._settle(group, work, where=where, topic=topic, dry_run=dry_run)

    # Reading.

    async def _topic_of(self, group: str) -> str:
        return (await self._client.admin.describe_group_config(group))[_TOPIC_SETTING].value

    async def _source(self, group: str, topic: str | None) -> str:
        name = topic or await self._topic_of(group)
        if await is_cloud_queue(self._client.admin, name):
            raise InvalidRequest(
                f"the dead letters of {group!r} are messages of the SQS queue {name!r}",
                hint=f"see them with `logcluster queue peek {name} {name}`; StartMessageMoveTask sends them back",
            )
        return name

    async def _exists(self, topic: str) -> bool:
        """Raises TopicAuthorizationFailed for a topic that is hidden from the caller."""
        try:
            await self._client.admin.describe_topic(topic)
        except UnknownTopicOrPartition:
            return False
        return True

    async def _records(
        self, topic: str, spans: Mapping[int, range], *, size_bytes: int = 2 * MIB
    ) -> AsyncGenerator[ConsumerRecord, None]:
        """The committed records at these offsets. Waits for transactions that are open below the end."""
        wanted = {partition: span for partition, span in spans.items() if span}
        if not wanted:
            return
        consumer = self._client.consumer(
            topic,
            start={partition: span.start for partition, span in wanted.items()},
            until={partition: span.stop for partition, span in wanted.items()},
            isolation="read_committed",
            with_expired=True,
            partition_size_bytes_max=size_bytes,
        )
        async with consumer:
            async for record in consumer:
                yield record
                if record.offset % _RECORDS_PER_PAUSE == _RECORDS_PER_PAUSE - 1:
                    await self._context.clock.sleep_ms(1)  # a mere yield starves a server on the same event loop

    async def _listings(self, topic: str) -> builtins.list[DeadLetterListing]:
        if await is_cloud_queue(self._client.admin, topic):
            return await cloud_queue_listings(self._client.admin, topic)
        # Most queues have no dead-letter topic, and `describe_topic` would wait for each to appear.
        if (facts := await find_topic(AdminCalls(self._context), topic)) is None:
            self._surveys.pop(topic, None)
            return []
        topic_id = facts.topic_id
        spans = await self._spans(topic, await self._client.admin.list_offsets(topic), None)
        survey = self._surveys.get(topic)
        if survey is None or not survey.describes(topic_id, spans):
            survey = self._surveys[topic] = Survey(topic_id, spans)
        unread = {partition: range(survey.positions[partition], span.stop) for partition, span in spans.items()}
        async for record in self._records(topic, unread):
            survey.add(record)
        for partition, span in spans.items():  # the last offsets may be transaction markers
            survey.positions[partition] = max(survey.positions[partition], span.stop)
        counts = [(group, count, survey.settled_counts[group]) for group, count in survey.written_counts.items()]
        oldest_ms: dict[str, int] = {}
        # Reading these each time also notices a revoked permission.
        for partition, offset in list(survey.first_undecided()):
            async for record in self._records(topic, {partition: range(offset, offset + 1)}, size_bytes=KIB):
                if (history := read_history(record.headers)) is not None:
                    oldest_ms[history.group] = min(history.time_ms, oldest_ms.get(history.group, history.time_ms))
        return [
            DeadLetterListing(
                group=group,
                topic=topic,
                undecided_count=written_count - settled_count,
                settled_count=settled_count,
                oldest_ms=oldest_ms.get(group),
            )
            for group, written_count, settled_count in counts
        ]

    async def _spans(self, topic: str, ends: Sequence[int], within: Mapping[int, range] | None) -> dict[int, range]:
        """The offsets that are in the log and selected, by partition."""
        begins = await self._client.admin.list_offsets(topic, "earliest")
        spans = dict(enumerate(map(range, begins, ends)))
        if within is None:
            return spans
        return {
            partition: range(max(span.start, within[partition].start), min(span.stop, within[partition].stop))
            for partition, span in spans.items()
            if partition in within
        }

    async def _find_undecided(
        self, topic: str, ends: Sequence[int], work: DeadLetterJob | None = None
    ) -> dict[int, UndecidedOffsets]:
        spans = await self._spans(topic, ends, None if work is None else work.selection.offsets)
        found = {partition: UndecidedOffsets(span) for partition, span in spans.items()}
        with_marks = {partition: range(span.start, ends[partition]) for partition, span in spans.items() if span}
        async with aclosing(self._records(topic, with_marks)) as records:
            async for record in records:
                if work is not None and work.stops():
                    return {}
                found[record.partition].add(record)
        return found

    async def _undecided(
        self,
        topic: str,
        ends: Sequence[int],
        is_wanted: Callable[[DeadLetter], bool],
        work: DeadLetterJob | None = None,
    ) -> AsyncGenerator[DeadLetter, None]:
        undecided = await self._find_undecided(topic, ends, work)
        spans = {partition: found.offsets.bounds() for partition, found in undecided.items()}
        async with aclosing(self._records(topic, spans)) as records:
            async for record in records:
                if work is not None and work.stops():
                    return
                is_undecided = record.offset in undecided[record.partition].offsets
                history = read_history(record.headers) if is_undecided else None
                if history is None:
                    continue
                letter = DeadLetter(record=record, history=history, redrive_count=redrive_count(record.headers))
                if is_wanted(letter) and (work is None or await work.admits(letter)):
                    yield letter

    # Settling.

    async def _settle(
        self, group: str, work: DeadLetterJob, *, where: Where | None, topic: str | None, dry_run: bool
    ) -> DeadLetterReceipt:
        is_wanted = _filter(group, where)
        name = await self._source(group, topic)
        work.receipt = DeadLetterReceipt(group=group, topic=name, is_dry_run=dry_run)
        if name == work.to:
            raise InvalidRequest(f"dead letters cannot be redriven to {name!r}, which is their dead-letter topic")
        if await is_amqp_queue(self._client.admin, name):
            raise InvalidRequest(
                f"the dead letters of {group!r} are messages of the AMQP queue in topic {name!r}, whose consumers "
                "would receive the marks of a redrive or purge",
                hint="consume them from that queue",
            )
        if not await self._exists(name):
            if await is_cloud_queue(self._client.admin, group):  # `groups` lists it if it is a dead-letter queue
                raise InvalidRequest(
                    f"{group!r} is an SQS queue, and has no dead-letter topic",
                    hint="use StartMessageMoveTask to send its messages back, or PurgeQueue to delete them",
                )
            return work.receipt
        if dry_run:
            ends = await self._client.admin.list_offsets(name)
            async for letter in self._undecided(name, ends, is_wanted, work):
                work.count([letter])
            return work.receipt
        # Whoever has settled letters before is fenced when the block is entered, and has written nothing behind `ends`.
        async with self._client.producer(transactional_id=f"{SETTLED_HEADER}:{name}") as producer:
            ends = await self._client.admin.list_offsets(name)
            batch: builtins.list[DeadLetter] = []
            size_bytes = 0
            async with aclosing(self._undecided(name, ends, is_wanted, work)) as letters:
                async for letter in letters:
                    batch.append(letter)
                    size_bytes += len(letter.record.value or b"")
                    if len(batch) >= work.batch_records_max or size_bytes >= BATCH_SIZE_BYTES_MAX:
                        await work.settle(producer, batch)
                        batch, size_bytes = [], 0
            if batch and not work.stops():
                await work.settle(producer, batch)
        if work.how == "purged" and not work.receipt.is_stopped:
            await self._delete_settled(name)
        return work.receipt

    async def _delete_settled(self, topic: str) -> None:
        """Delete the settled letters and marks at the beginning of each partition."""
        ends = await self._client.admin.list_offsets(topic)
        before: dict[tuple[str, int], int] = {}
        for partition, undecided in (await self._find_undecided(topic, ends)).items():
            if undecided.first_kept_offset > undecided.span.start:
                before[topic, partition] = undecided.first_kept_offset
        if before:
            await self._client.admin.delete_records(before)


def _filter(group: str, where: Where | None) -> Callable[[DeadLetter], bool]:
    """What decides whether a letter is meant."""
    given = dict(where or {})
    unknown = [name for name in given if name not in WHERE]
    if unknown:
        raise InvalidRequest(
            f"dead letters cannot be filtered by {unknown[0]!r}", hint=f"use one of {', '.join(WHERE)}"
        )
    error, key = given.pop("error", ""), given.pop("key", None)

    def is_wanted(letter: DeadLetter) -> bool:
        history = letter.history
        return (
            history.group == group
            and error in history.error
            and (key is None or letter.record.key == key.encode())
            and all(getattr(history, name) == value for name, value in given.items())
        )

    return is_wanted
