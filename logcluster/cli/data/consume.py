"""`logcluster consume`: prints records as values, by a template, or as JSON lines.

Each batch is written at once, so a pipe receives few large writes and a terminal shows every record immediately. While
no records arrive, the command checks whether its output is still open, so that `consume t | head -1` also exits on an
idle topic.
"""

from __future__ import annotations

import errno
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from logcluster.cli.command import CommandFailed, ExitCode
from logcluster.cli.connection import open_client
from logcluster.cli.data.decoding import Decoding, Part
from logcluster.cli.data.formats import Formatter
from logcluster.cli.data.where import Where
from logcluster.cli.failures import is_closed_pipe
from logcluster.cli.global_options import Settings
from logcluster.cli.output import note
from logcluster.cli.positions import Position, PositionKind
from logcluster.client.admin.reset_command import reset_command
from logcluster.model.errors import LogClusterError, OffsetOutOfRange, RemoteStorageUnavailable, TopicBeingRestored
from logcluster.model.ids import TopicPartition
from logcluster.model.text import count_text

if TYPE_CHECKING:
    from logcluster.client.client import Client
    from logcluster.client.consumer import Consumer
    from logcluster.client.offsets import Isolation
    from logcluster.client.records import ConsumerRecord, Point, Points
    from logcluster.record.json_lines import RecordView

BATCH_RECORDS_MAX: Final = 10_000
POLL_MS: Final = 200
"""How often to check that the output is still open while no records arrive."""


@dataclass(frozen=True, slots=True)
class ConsumeOptions:
    """The options of `consume`: where to start, where to stop, and how to print."""

    topics: tuple[str, ...]
    start: Position
    until: Position | None
    count_max: int | None
    partitions: list[int] | None
    format_record: Formatter
    group: str | None = None
    with_expired: bool = False
    isolation: Isolation = "read_committed"
    rack: str | None = None
    where: Where | None = None
    decoded_parts: frozenset[Part] = frozenset()
    """The parts to decode if they are in the schema registry's wire format."""


class _Range(NamedTuple):
    """The start and end of a consumer's range."""

    start: Point
    until: Points | None
    first_offsets: Mapping[tuple[str, int], int] | None = None
    """Offsets to seek to after opening. A per-partition start would exclude partitions that are added later."""


async def consume(settings: Settings, options: ConsumeOptions) -> None:
    """Print records until the requested end, or until Ctrl-C.

    Raises:
        OffsetOutOfRange: The start offset does not exist, or the end offset is probably a timestamp.
        CommandFailed: There is an end, and no record arrived within an explicit `--timeout`.
        TopicBeingRestored: The same, and an unfinished restore is the reason.
        RemoteStorageUnavailable: The same, and the object store is the reason.
    """
    async with open_client(settings) as client:
        for topic in options.topics:
            await client.admin.describe_topic(topic)
        await _check_start(client, options)
        _check_rack(client, options.rack)
        try:
            await _print_records(settings, client, options, await _range(client, options))
        except OffsetOutOfRange as error:
            error.facts.pop("reason", None)  # the hints here are more specific than `command_hint`
            if options.start.looks_like_a_time:
                raise OffsetOutOfRange(error.message, hint=options.start.hint, **error.facts) from error
            if "partition" in error.facts:  # raised by the consumer, with advice for a program
                failed = TopicPartition(str(error.facts["topic"]), int(str(error.facts["partition"])))
                hint = _range_hint(failed.topic)
                if options.group is not None:
                    hint = await _reset_hint(client, options.group, failed)
                raise OffsetOutOfRange(error.message, hint=hint, **error.facts) from error
            raise
        except CommandFailed as error:
            if error.exit_code is not ExitCode.TIMEOUT:
                raise
            for topic in options.topics:
                if await _is_being_restored(client, topic):
                    raise TopicBeingRestored(f"topic {topic!r} is being restored from a backup", topic=topic) from error
            # The client retries an offset beyond the end for a few seconds, so a short timeout expires first.
            if (beyond := await _start_beyond_end(client, options)) is not None:
                name, end = beyond
                error.message = f"offset {options.start.typed} is beyond the end of {name} ({end}); {error.message}"
                error.hint = _range_hint(name.topic)
            raise


def _check_rack(client: Client, rack: str | None) -> None:
    """Warn of a rack without brokers, which is usually a typing error."""
    if rack:
        racks = {broker.rack for broker in client._open().cache.brokers.values()}
        if rack not in racks:
            note(f"warning: no broker is in rack {rack!r}, so leaders serve all reads; see `logcluster broker ls`")


async def _reset_hint(client: Client, group: str, failed: TopicPartition) -> str:
    """Name all partitions of the topic whose committed offset was deleted, so that one reset is enough."""
    command = reset_command(group, [failed], to="beginning")
    with suppress(LogClusterError):
        offsets = await client.admin.groups.offsets(group)
        starts = dict(enumerate(await client.admin.list_offsets(failed.topic, "earliest")))
        deleted = [
            name
            for name, committed in offsets.items()
            if name.topic == failed.topic and committed.offset < starts.get(name.partition, 0)
        ]
        if failed in deleted:
            command = reset_command(group, deleted)
    return f"move the group's offsets with {command}"


def _range_hint(topic: str) -> str:
    return f"use --from beginning, or an offset in the range that `logcluster topic describe {topic}` shows"


async def _is_being_restored(client: Client, topic: str) -> bool:
    """Consumers wait for a restore without reporting it."""
    with suppress(LogClusterError):
        setting = (await client.admin.describe_config(topic)).get("restore.id")
        return setting is not None and bool(setting.value)
    return False


async def _start_beyond_end(client: Client, options: ConsumeOptions) -> tuple[TopicPartition, int] | None:
    """The first partition that ends before the start offset and its end, if that is why no records arrive."""
    if options.start.kind is PositionKind.OFFSET and options.group is None and options.until is None:
        with suppress(LogClusterError):
            for name, end in (await _ends(client, options, "read_uncommitted")).items():
                if options.start.value > end:
                    return name, end
    return None


async def _check_start(client: Client, options: ConsumeOptions) -> None:
    """Report a start beyond the end, which the broker cannot do when `--until` leaves nothing to fetch.

    Raises:
        OffsetOutOfRange: it looks like a time without its @.
    """
    start = options.start
    if start.kind is not PositionKind.OFFSET or options.until is None:
        return
    end = max((await _ends(client, options, "read_uncommitted")).values(), default=start.value)
    if start.value > end:
        problem = f"offset {start.typed} is beyond the end of {', '.join(options.topics)} ({end})"
        if start.looks_like_a_time:
            raise OffsetOutOfRange(problem, hint=start.hint)
        note(f"warning: {problem}")


async def _ends(client: Client, options: ConsumeOptions, isolation: Isolation) -> dict[TopicPartition, int]:
    """The end offset of each selected partition."""
    return await _offsets(client, options, "latest", isolation)


async def _final_ends(client: Client, options: ConsumeOptions) -> dict[TopicPartition, int]:
    """The offsets of `--until end`."""
    from logcluster.client.offsets import look_up_committed_ends

    ends = await _ends(client, options, "read_uncommitted")
    if options.isolation == "read_committed":
        return await look_up_committed_ends(ends, context=client._open())
    return ends


async def _offsets(
    client: Client, options: ConsumeOptions, point: Point, isolation: Isolation
) -> dict[TopicPartition, int]:
    return {
        TopicPartition(topic, partition): offset
        for topic in options.topics
        for partition, offset in enumerate(await client.admin.list_offsets(topic, point, isolation=isolation))
        if options.partitions is None or partition in options.partitions
    }


async def _print_records(settings: Settings, client: Client, options: ConsumeOptions, found: _Range) -> None:
    shared: dict[str, Any] = {
        "start": found.start,
        "max_records": options.count_max if options.where is None else None,
        "with_expired": options.with_expired,
        "isolation": options.isolation,
        "rack": options.rack,
    }
    consumer: Consumer
    ends: Mapping[TopicPartition, int] = {}
    if options.group is None:
        numbers = options.partitions
        partitions = None if numbers is None else [(topic, number) for topic in options.topics for number in numbers]
        consumer = client.consumer(*options.topics, until=found.until, partitions=partitions, **shared)
    else:
        consumer = member = client.consumer(*options.topics, group=options.group, **shared)
        if options.until is not None:
            ends = await _group_ends(client, options, options.until)
            member.end_at(ends)
    async with consumer:
        if found.first_offsets is not None:
            await consumer.seek(found.first_offsets)
        has_end = options.until is not None or options.count_max is not None
        silence_ms_max = settings.timeout_ms if settings.has_timeout and has_end else None
        selector = _Selector(client, options)
        await _copy(consumer, options.format_record, silence_ms_max, selector)
        if selector.examined_count and not selector.has_matched:
            note(f"note: 0 of {count_text(selector.examined_count, 'record')} matched --where")
        if ends and member.has_reached_ends() and (others := len(ends.keys() - set(member.assignment))):
            note(f"note: other members of the group read {others} of the {len(ends)} partitions")


async def _group_ends(client: Client, options: ConsumeOptions, until: Position) -> dict[TopicPartition, int]:
    """Resolve the end for all partitions before joining, so that it stays the same when partitions move."""
    if until.kind is PositionKind.OFFSET:
        return dict.fromkeys(await _ends(client, options, options.isolation), until.value)
    back = until.value if until.kind is PositionKind.LAST else 0
    if until.kind is PositionKind.END:
        found = await _final_ends(client, options)
    else:
        found = await _offsets(client, options, _point(until), options.isolation)
    return {name: max(0, offset - back) for name, offset in found.items()}


class _Selector:
    """Decodes and filters batches, and counts the matches for -n."""

    def __init__(self, client: Client, options: ConsumeOptions) -> None:
        self._where = options.where
        self._left = None if options.where is None else options.count_max
        self.examined_count, self.has_matched = 0, False
        self._decoding = None
        if options.decoded_parts and client.registry_url is not None:
            # A group would commit records that failed the filter only because they could not be decoded.
            required = frozenset() if options.group is None or options.where is None else options.where.parts
            self._decoding = Decoding(client, options.decoded_parts, required=required)

    @property
    def is_finished(self) -> bool:
        return self._left == 0

    async def select(self, consumer: Consumer, batch: list[ConsumerRecord]) -> Sequence[RecordView]:
        """Return the records to print. Those after the last wanted match are given back, and not committed."""
        records = batch if self._decoding is None else await self._decoding.decode(batch)
        if self._where is None:
            return records
        matches = []
        for index, record in enumerate(records):
            if self._where.matches(record):
                matches.append(record)
                if len(matches) == self._left:
                    consumer.give_back(batch[index + 1 :])
                    break
        self.examined_count += len(records)
        self.has_matched |= bool(matches)
        if self._left is not None:
            self._left -= len(matches)
        return matches


async def _copy(
    consumer: Consumer, format_record: Formatter, silence_ms_max: int | None, selector: _Selector | None = None
) -> None:
    """Write records as they arrive, until the consumer stops or the output is closed."""
    from logcluster.runtime.clock import SystemClock

    clock = SystemClock()
    count = 0
    last_ms = clock.monotonic_ms()
    poll_ms = POLL_MS if silence_ms_max is None else max(1, min(POLL_MS, silence_ms_max))
    async for batch in consumer.batches(max_records=BATCH_RECORDS_MAX, max_wait_ms=poll_ms):
        records = await selector.select(consumer, batch) if selector is not None and batch else batch
        if records:
            _write(b"".join([format_record(record) for record in records]))
            count += len(records)
            if selector is not None and selector.is_finished:
                consumer.stop()  # the loop's last request acknowledges the printed records
        elif is_closed_pipe(sys.stdout):
            return
        if batch:
            last_ms = clock.monotonic_ms()
        elif silence_ms_max is not None and clock.monotonic_ms() - last_ms >= silence_ms_max:
            if isinstance(error := consumer.last_error, RemoteStorageUnavailable):
                raise error
            raise CommandFailed(
                f"no record arrived for {silence_ms_max / 1000:g} s; records printed: {count}",
                exit_code=ExitCode.TIMEOUT,
                hint=(
                    "if more records are expected, increase --timeout, or check for partitions without a leader with "
                    "`logcluster partition ls --unhealthy`"
                ),
                printed=count,
            )


def _write(data: bytes) -> None:
    """Write all bytes. With PYTHONUNBUFFERED the output is a raw file, whose writes a signal can cut short."""
    output, rest = sys.stdout.buffer, memoryview(data)
    while rest:
        size_bytes: int | None = output.write(rest)
        if size_bytes is None:
            raise BlockingIOError(errno.EAGAIN, "standard output is non-blocking and full")
        rest = rest[size_bytes:]
    output.flush()


async def _range(client: Client, options: ConsumeOptions) -> _Range:
    """Convert positions into the client's start and end. Fetches offsets only if the conversion needs them.

    Raises:
        OffsetOutOfRange: The end is a timestamp without its @.
    """
    start, until, topic = options.start, options.until, ", ".join(options.topics)
    is_until_doubtful = until is not None and until.looks_like_a_time
    is_start_last, is_until_last = (
        start.kind is PositionKind.LAST,
        until is not None and until.kind is PositionKind.LAST,
    )
    if not (is_start_last or is_until_last or is_until_doubtful):
        return _Range(_point(start), None if until is None else _point(until))
    is_until_end = until is not None and until.kind is PositionKind.END
    ends = await (_final_ends(client, options) if is_until_end else _ends(client, options, options.isolation))
    if until is not None and is_until_doubtful and all(end < until.value for end in ends.values()):
        raise OffsetOutOfRange(
            f"offset {until.typed} is far beyond the end of {topic} ({max(ends.values(), default=0)})", hint=until.hint
        )
    limits: Points | None = None if until is None else _point(until)
    if until is not None and (is_until_last or is_until_end):
        limits = {(name.topic, name.partition): max(0, end - until.value) for name, end in ends.items()}
    if not is_start_last:
        return _Range(_point(start), limits)
    begins = await _offsets(client, options, "earliest", options.isolation)
    firsts = {(name.topic, name.partition): max(begins[name], end - start.value) for name, end in ends.items()}
    return _Range("latest", limits, firsts)


def _point(position: Position) -> Point:
    from logcluster.client.records import Timestamp

    if position.kind is PositionKind.BEGINNING:
        return "earliest"
    if position.kind in {PositionKind.END, PositionKind.LAST}:
        return "latest"
    return position.value if position.kind is PositionKind.OFFSET else Timestamp(position.value)
