"""`client.dead_letters`: lists, reads, redrives and purges dead letters.

A dead letter is settled when a marker in its own partition says so. The marker is written in the transaction that
redrives the record, so either both exist or neither does. One call at a time settles the dead letters of a topic: it
holds the topic's transactional id, and the next call fences it and sees everything that it settled.

The dead letters of AMQP and SQS queues are messages of another queue; see `redrive/letter_queues.py`.
"""

from __future__ import annotations

import builtins
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from typing import Final

from logcluster.client.admin.calls import AdminCalls
from logcluster.client.admin.cluster import Admin
from logcluster.client.admin.dead_letter_topics import is_cloud_queue
from logcluster.client.admin.queue_directory import QueueDirectory
from logcluster.client.admin.topic_readers import first_unread, groups_reading
from logcluster.client.admin.topics import find_topic
from logcluster.client.consumer import Consumer
from logcluster.client.context import Context
from logcluster.client.producer import Producer
from logcluster.client.records import ConsumerRecord
from logcluster.client.redrive.held import is_fifo, key_of
from logcluster.client.redrive.letter_queues import LetterQueue, QueueSurvey
from logcluster.client.redrive.locations import (
    CONCURRENT_REQUESTS,
    NO_DEAD_LETTER_QUEUE,
    configured_topic,
    locate,
    locate_all,
    named_queue,
    targets_of,
)
from logcluster.client.redrive.settlement import IN_FLIGHT, DeadLetterJob, OnProgress
from logcluster.client.redrive.survey import Survey
from logcluster.client.redrive.targets import find_compaction
from logcluster.client.redrive.undecided import UndecidedOffsets
from logcluster.client.redrive.values import (
    DeadLetter,
    DeadLetterListing,
    DeadLetterReceipt,
    DeadLetterSelection,
)
from logcluster.core.metadata.named_queues import NAMED_QUEUE_PREFIXES
from logcluster.model.errors import (
    CoordinatorNotAvailable,
    InvalidRequest,
    QueueNotFound,
    UnknownTopicOrPartition,
)
from logcluster.model.limits import KIB, MIB
from logcluster.model.names import DEAD_LETTER_TOPICS
from logcluster.model.queue_names import QueueName, cloud_name
from logcluster.model.routing.entries import RESOURCE_PREFIXES
from logcluster.record.dead_letters import (
    SETTLED_HEADER,
    read_history,
    redrive_count,
)
from logcluster.runtime.fan_out import fan_out

BATCH_SIZE_BYTES_MAX: Final = 8 << 20
WHERE: Final = ("reason", "error", "topic", "key")
_NAMED_BY_DIRECTORY: Final = (*RESOURCE_PREFIXES, *(DEAD_LETTER_TOPICS + prefix for prefix in NAMED_QUEUE_PREFIXES))
_RECORDS_PER_PAUSE: Final = 251

Where = Mapping[str, str]
"""Filters for dead letters: `reason`, `topic` and `key` match exactly, and `error` matches a substring."""


class DeadLetters:
    """Operations on the records that groups could not process. Available as `Client.dead_letters`."""

    def __init__(
        self,
        context: Context,
        *,
        admin: Callable[[], Admin],
        consumer: Callable[..., Consumer],
        producer: Callable[..., Producer],
    ) -> None:
        self._admin = admin
        self._consumer = consumer
        self._producer = producer
        self._context = context
        self._surveys: dict[str, Survey] = {}
        self._queue_surveys: dict[str, QueueSurvey] = {}

    async def groups(
        self,
        *,
        topics: Collection[str] | None = None,
        allow_partial: bool = False,
        directory: QueueDirectory | None = None,
    ) -> builtins.list[DeadLetterListing]:
        """Return the dead-letter counts of every group, sorted by group and topic.

        The first call reads the dead-letter topics. Later calls on the same client read only what is new.

        Args:
            topics: The dead-letter topics to read. Defaults to all topics whose names start with `dlq.`, and all
                dead-letter topics that are configured for queues. An SQS dead-letter queue, which several queues can
                share, is listed under its own name. An AMQP dead-letter queue is left out while it has consumers.
            allow_partial: Do not fail if a queue's coordinator is offline. A dead-letter topic that is configured only
                for such a queue is then omitted, unless its name starts with `dlq.`.
            directory: A recent result of `QueueAdmin.directory`, so that the queues are not listed again.

        Raises:
            TopicAuthorizationFailed: The caller has access to a queue, but not to its dead-letter topic.
            GroupAuthorizationFailed: The caller may not describe the group of an SQS dead-letter queue.
            LogClusterError: A broker did not respond within the client's request timeout.
        """
        admin = self._admin()
        if topics is None:
            names = {name for name in await admin.list_topics() if name.startswith(DEAD_LETTER_TOPICS)}
            # The list omits topics that the caller may not see; asking for one by name raises the error.
            directory = directory or await admin.queues.directory(allow_partial=allow_partial)
            names.update(*directory.dead_letter_queues.values())
            groups = [group for group, name in directory.names.items() if name.protocol != "amqp"]
            configured = await fan_out(partial(configured_topic, admin), groups, limit=CONCURRENT_REQUESTS)
            for group, topic in zip(groups, configured, strict=True):
                # The users of an SQS queue have no ACLs for its default topic, which rarely exists.
                if directory.names[group].protocol == "native" or not topic.startswith(DEAD_LETTER_TOPICS):
                    names.add(topic)
            self._surveys = {name: survey for name, survey in self._surveys.items() if name in names}
            self._queue_surveys = {name: survey for name, survey in self._queue_surveys.items() if name in names}
        else:
            names = set(topics)
        found: builtins.list[DeadLetterListing] = []
        if directory is None and any(name.startswith(_NAMED_BY_DIRECTORY) for name in names):
            directory = await admin.queues.directory(allow_partial=allow_partial)
        for name in sorted(names):
            if await is_cloud_queue(admin, name):
                found += await self._cloud_listings(cloud_name(name))
            elif directory is not None and directory.name_of(name).protocol == "amqp":
                found += await self._amqp_listings(directory.name_of(name), directory)
            else:
                found += await self._listings(name, directory or QueueDirectory())
        return sorted(found, key=lambda listing: (listing.group, listing.topic))

    async def read(
        self, group: str, *, where: Where | None = None, topic: str | None = None
    ) -> AsyncIterator[DeadLetter]:
        """Iterate over the undecided dead letters of a group, oldest first within each partition.

        Args:
            group: The consumer group or queue group. A dead-letter queue's own group selects those of all its sources.
            where: Filters, all of which must match. `reason`, `topic` (the original topic) and `key` match exactly;
                `error` matches a substring. Defaults to all dead letters of the group.
            topic: The dead-letter topic. By default, the one of the group's settings or dead-letter exchange, and the
                one in which its letters are parked.

        Raises:
            InvalidRequest: `where` has an unknown key, a value that is not a string, or an empty `error`.
            LogClusterError: The dead-letter topic cannot be read.
        """
        is_wanted = _Filter(where)
        try:
            sources = await locate_all(self._admin(), group, topic)
        except InvalidRequest as error:
            if error.facts.get("reason") == NO_DEAD_LETTER_QUEUE:
                return
            raise
        for source in sources:
            async with aclosing(self._letters(group, source, is_wanted)) as letters:
                async for letter in letters:
                    yield letter

    async def redrive(  # noqa: PLR0913
        self,
        group: str,
        *,
        where: Where | None = None,
        topic: str | None = None,
        only_group: bool = False,
        to: str | None = None,
        allow_loss: bool = False,
        rate: float | None = None,
        dry_run: bool = False,
        on_progress: OnProgress | None = None,
        select: DeadLetterSelection | None = None,
        should_stop: Callable[[], bool] | None = None,
    ) -> DeadLetterReceipt:
        """Send undecided dead letters back to their original partitions, each exactly once.

        The copies have no history headers, but get a `dlq.redrive-count` header. Every group that reads the topic
        receives them. A dead letter is sent only to a topic that its group reads or that `where` names.

        Dead letters that are written during the call are not included. After an interruption, call this method again to
        continue.

        The dead letters of an AMQP or SQS queue are copied to that queue only, and then removed from their dead-letter
        queue. If the call is interrupted in between and not repeated within five minutes, up to 500 arrive twice.
        The parked messages of a delayed-message exchange are published to it again, at least once.

        Args:
            group: The consumer group or queue group. A dead-letter queue's own group selects those of all its sources.
            where: Filters, all of which must match. `reason`, `topic` (the original topic) and `key` match exactly;
                `error` matches a substring. Defaults to all dead letters of the group.
            topic: The dead-letter topic. By default, the one of the group's settings or dead-letter exchange, and the
                one in which its letters are parked.
            only_group: For a queue, redeliver the original record to this group only, without writing a copy. The
                original must still be in the log. After an interruption, up to 500 records may be delivered twice.
            to: An existing topic to write to instead of the original one. Cannot be combined with `only_group`.
            allow_loss: Also write to compacted topics, where a copy replaces any newer value of its key. By default,
                such dead letters are left.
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
        admin, is_wanted = self._admin(), _Filter(where)
        sources = await self._sources(group, topic, select)
        # The original of an AMQP or SQS message is soon deleted, and a copy reaches no other queue.
        requeues = only_group and not await named_queue(admin, group)
        if to is not None:
            await admin.describe_topic(to)

        async def settle(source: str | LetterQueue, report: OnProgress | None) -> DeadLetterReceipt:
            work = DeadLetterJob(
                admin,
                self._context.clock,
                "redriven",
                rate=rate,
                on_progress=report,
                only_group=requeues,
                to=to,
                allow_loss=allow_loss,
            )
            work.limit(select, should_stop)
            if to is None:
                named_topic = (where or {}).get("topic")
                work.targets = await targets_of(admin, group, source, named_topic=named_topic, only_group=requeues)
            return await self._settle(group, source, work, is_wanted, dry_run=dry_run)

        receipt = await _settle_each(sources, settle, on_progress)
        if not dry_run or only_group:
            return receipt
        try:
            readers = await groups_reading(admin, receipt.topics)
        except CoordinatorNotAvailable as error:
            raise CoordinatorNotAvailable(
                f"cannot tell which other groups would receive the records: {error.message}",
                hint=f"{error.hint}; to reach only the group's own queue, use --only-group (`only_group=True`)",
            ) from error
        own = {name: {group, name} if isinstance(sources[0], LetterQueue) else {group} for name in readers}
        others = {name: tuple(sorted(groups - own[name])) for name, groups in readers.items() if groups - own[name]}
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

        Settled dead letters at the start of each partition are also deleted from the log, as far as the groups that
        read the dead-letter topic have processed them, and only if the caller may describe all groups. A later purge
        deletes the rest. Other records are never deleted.

        The messages of an AMQP queue are discarded only if `topic` names it or `select` chooses them, because a work
        queue can be behind a dead-letter exchange too.

        Args:
            group: The consumer group or queue group. A dead-letter queue's own group selects those of all its sources.
            where: Filters, all of which must match. `reason`, `topic` (the original topic) and `key` match exactly;
                `error` matches a substring. Defaults to all dead letters of the group.
            topic: The dead-letter topic. By default, the one of the group's settings or dead-letter exchange, and the
                one in which its letters are parked.
            dry_run: Only count the dead letters.
            on_progress: A function that receives the receipt so far after each transaction.
            select: Limits the call to certain dead letters, in addition to `where`.
            should_stop: A function that is polled between transactions. When it returns true, the call returns an
                exact receipt, which a cancellation cannot.

        Returns:
            The number of dead letters that were purged.

        Raises:
            InvalidRequest: `where` is invalid, or the dead letters are in an AMQP queue that was not named.
            ProducerFenced: Another redrive or purge of the same dead-letter topic has started. Earlier progress is
                kept.
            LogClusterError: A transaction failed; see `Transaction.commit`. Earlier progress is kept.

        Cancellation:
            The last transaction may or may not have been committed.
        """
        is_wanted, sources = _Filter(where), await self._sources(group, topic, select)

        async def settle(
            source: str | LetterQueue, report: OnProgress | None, dry_run: bool = dry_run
        ) -> DeadLetterReceipt:
            work = DeadLetterJob(self._admin(), self._context.clock, "purged", rate=None, on_progress=report)
            work.limit(select, should_stop)
            return await self._settle(group, source, work, is_wanted, dry_run=dry_run)

        holder, is_chosen = sources[0], dry_run or topic is not None or select is not None
        if not is_chosen and isinstance(holder, LetterQueue) and holder.name.protocol == "amqp":
            # Nothing tells a dead-letter queue from a work queue whose consumers are away.
            found = await settle(holder, None, dry_run=True)
            if found.count:
                raise InvalidRequest(
                    f"the dead letters are messages of AMQP queue {holder.name.name!r}, which may be a work queue",
                    hint=f"to discard them, name that queue with `--topic {holder.topic}` (`topic={holder.topic!r}`)",
                )
            found = replace(found, is_dry_run=False)
            return _joined(found, await settle(sources[1], on_progress)) if sources[1:] else found
        return await _settle_each(sources, settle, on_progress)

    # Reading.

    async def _sources(
        self, group: str, topic: str | None, select: DeadLetterSelection | None
    ) -> Sequence[str | LetterQueue]:
        if select is not None and select.offsets is not None:  # offsets are those of one topic
            return [await locate(self._admin(), group, topic)]
        return await locate_all(self._admin(), group, topic)

    async def _exists(self, topic: str) -> bool:
        """Raises TopicAuthorizationFailed for a topic that is hidden from the caller."""
        try:
            await self._admin().describe_topic(topic)
        except UnknownTopicOrPartition:
            return False
        return True

    async def _records(
        self, topic: str, spans: Mapping[int, range], *, size_bytes: int = 2 * MIB
    ) -> AsyncGenerator[ConsumerRecord]:
        """The committed records at these offsets. Waits for transactions that are open below the end."""
        wanted = {partition: span for partition, span in spans.items() if span}
        if not wanted:
            return
        consumer = self._consumer(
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

    async def _cloud_listings(self, name: QueueName) -> builtins.list[DeadLetterListing]:
        try:
            state = (await LetterQueue.open(self._admin(), name)).state
        except QueueNotFound:
            return []
        listing = DeadLetterListing(
            group=name.group,
            topic=name.group,
            undecided_count=state.depth,
            settled_count=0,
            oldest_ms=state.oldest_timestamp_ms,
            name=name,
            holder=name,
        )
        return [listing] if state.depth else []

    async def _amqp_listings(self, name: QueueName, directory: QueueDirectory) -> builtins.list[DeadLetterListing]:
        try:
            holder = await LetterQueue.open(self._admin(), name)
        except UnknownTopicOrPartition, QueueNotFound:  # deleted since it was listed, or on a standby
            return []
        if holder.has_consumers:  # it may be a busy work queue behind a delay queue
            return []
        survey = self._queue_surveys.get(holder.topic)
        if survey is None or not survey.describes(holder):
            survey = self._queue_surveys[holder.topic] = QueueSurvey(holder.topic_id)
        await survey.read_on(holder)
        return [
            DeadLetterListing(
                group=group,
                topic=holder.topic,
                undecided_count=count,
                settled_count=0,
                oldest_ms=survey.oldest_ms[group],
                name=directory.names.get(group),
                holder=name,
            )
            for group, count in survey.counts.items()
        ]

    async def _listings(self, topic: str, directory: QueueDirectory) -> builtins.list[DeadLetterListing]:
        # Most queues have no dead-letter topic, and `describe_topic` would wait for each to appear.
        if (facts := await find_topic(AdminCalls(self._context), topic)) is None:
            self._surveys.pop(topic, None)
            return []
        topic_id = facts.topic_id
        spans = await self._spans(topic, await self._admin().list_offsets(topic), None)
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
                name=None if directory.name_of(group).protocol == "native" else directory.name_of(group),
            )
            for group, written_count, settled_count in counts
        ]

    async def _spans(self, topic: str, ends: Sequence[int], within: Mapping[int, range] | None) -> dict[int, range]:
        """The offsets that are in the log and selected, by partition."""
        begins = await self._admin().list_offsets(topic, "earliest")
        spans = dict(enumerate(map(range, begins, ends, strict=False)))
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

    def _letters(
        self, group: str, source: str | LetterQueue, is_wanted: _Filter, work: DeadLetterJob | None = None
    ) -> AsyncGenerator[DeadLetter]:
        """The undecided dead letters that are wanted, and that the job admits."""
        if isinstance(source, LetterQueue):
            return _in_queue(group, source, is_wanted, work)
        return self._in_topic(group, source, is_wanted, work)

    async def _in_topic(
        self, group: str, topic: str, is_wanted: _Filter, work: DeadLetterJob | None
    ) -> AsyncGenerator[DeadLetter]:
        if not await self._exists(topic):
            return
        undecided = await self._find_undecided(topic, await self._admin().list_offsets(topic), work)
        spans = {partition: found.offsets.bounds() for partition, found in undecided.items()}
        async with aclosing(self._records(topic, spans)) as records:
            async for record in records:
                if work is not None and work.stops():
                    return
                is_undecided = record.offset in undecided[record.partition].offsets
                history = read_history(record.headers) if is_undecided else None
                if history is None or history.group != group:
                    continue
                letter = DeadLetter(record=record, history=history, redrive_count=redrive_count(record.headers))
                if is_wanted(letter) and (work is None or await work.admits(letter)):
                    yield letter

    # Settling.

    async def _settle(
        self, group: str, source: str | LetterQueue, work: DeadLetterJob, is_wanted: _Filter, *, dry_run: bool
    ) -> DeadLetterReceipt:
        holder, name = (source, source.topic) if isinstance(source, LetterQueue) else (None, source)
        work.receipt = DeadLetterReceipt(group=group, topic=name, is_dry_run=dry_run)
        if name == work.to:
            raise InvalidRequest(f"dead letters cannot be redriven to {name!r}, which is their dead-letter topic")
        if not await self._exists(name):
            return work.receipt
        if dry_run:
            async for letter in self._letters(group, source, is_wanted, work):
                work.count([letter])
            return work.receipt
        if holder is not None:
            await holder.check_removal()
        # An earlier call on a topic is fenced when the block is entered, so it writes no mark that is not read below.
        async with self._producer(transactional_id=None if holder else f"{SETTLED_HEADER}:{name}") as producer:
            batch: builtins.list[DeadLetter] = []
            size_bytes = 0
            async with aclosing(self._letters(group, source, is_wanted, work)) as letters:
                async for letter in letters:
                    batch.append(letter)
                    size_bytes += len(letter.record.value or b"")
                    if len(batch) >= work.batch_records_max or size_bytes >= BATCH_SIZE_BYTES_MAX:
                        await work.settle(producer, batch, holder)
                        batch, size_bytes = [], 0
            if batch and not work.stops():
                await work.settle(producer, batch, holder)
        if work.how == "purged" and holder is None and not work.receipt.is_stopped:
            await self._delete_settled(name)
        return work.receipt

    async def _delete_settled(self, topic: str) -> None:
        """Delete the settled letters and marks at the beginning of each partition, unless they are another's work."""
        ends = await self._admin().list_offsets(topic)
        unread = await first_unread(self._admin(), topic, len(ends))
        before: dict[tuple[str, int], int] = {}
        for partition, undecided in (await self._find_undecided(topic, ends)).items():
            offset = min(undecided.first_kept_offset, unread.get(partition, ends[partition]))
            if offset > undecided.span.start:
                before[topic, partition] = offset
        if before:
            await self._admin().delete_records(before)


async def _settle_each(
    sources: Sequence[str | LetterQueue],
    settle: Callable[[str | LetterQueue, OnProgress | None], Awaitable[DeadLetterReceipt]],
    on_progress: OnProgress | None,
) -> DeadLetterReceipt:
    """Settle the dead letters in one place after the other, and add up the receipts."""
    total = await settle(sources[0], on_progress)

    def report(receipt: DeadLetterReceipt) -> None:
        if on_progress is not None:
            on_progress(_joined(total, receipt))

    for source in sources[1:]:
        if not total.is_stopped:
            total = _joined(total, await settle(source, report))
    return total


def _joined(first: DeadLetterReceipt, second: DeadLetterReceipt) -> DeadLetterReceipt:
    return replace(
        second,
        topic=second.topic if second.count and not first.count else first.topic,
        count=first.count + second.count,
        topics=dict(Counter(first.topics) + Counter(second.topics)),
        left=dict(Counter(first.left) + Counter(second.left)),
        mqtt_topics=tuple(sorted({*first.mqtt_topics, *second.mqtt_topics})),
    )


async def _in_queue(
    group: str, holder: LetterQueue, is_wanted: _Filter, work: DeadLetterJob | None
) -> AsyncGenerator[DeadLetter]:
    offsets = None if work is None else work.selection.offsets
    with_expired = is_wanted.fields.get("reason") == "expired"
    held_keys: set[bytes | None] = set()
    async with aclosing(holder.messages(holder.span if offsets is None else offsets.get(0, range(0)))) as messages:
        async for message in messages:
            if work is not None and work.stops():
                return
            letter = holder.letter_of(message.record, group, with_expired=with_expired or work is not None)
            if letter is None or not is_wanted(letter):
                continue
            # The later messages of a FIFO group must not overtake one that stays.
            is_held = message.state in ("in_flight", "archiving") or message.record.key in held_keys
            if is_held and is_fifo(holder.topic):
                held_keys.add(message.record.key)
            doubt = holder.doubt(letter, is_purge=work is not None and work.how == "purged", with_expired=with_expired)
            if work is None or await work.admits(letter, IN_FLIGHT if is_held else doubt):
                yield letter


class _Filter:
    """Decides whether a dead letter matches a `where`."""

    def __init__(self, where: Where | None) -> None:
        self.fields = dict(where or {})
        if unknown := [name for name in self.fields if name not in WHERE]:
            raise InvalidRequest(
                f"dead letters cannot be filtered by {unknown[0]!r}", hint=f"use one of {', '.join(WHERE)}"
            )
        for name, value in self.fields.items():
            if not isinstance(value, str) or (name == "error" and not value):
                raise InvalidRequest(
                    f"the filter {name}={value!r} is invalid: it must be a string, and `error` must not be empty",
                    hint="omit the filter to select all dead letters",
                )
        self._error, self._key = self.fields.pop("error", ""), self.fields.pop("key", None)

    def __call__(self, letter: DeadLetter) -> bool:
        history = letter.history
        return (
            self._error in history.error
            and (self._key is None or key_of(letter.record) == self._key.encode())
            and all(getattr(history, name) == value for name, value in self.fields.items())
        )
