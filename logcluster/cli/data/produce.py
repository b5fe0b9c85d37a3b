"""`logcluster produce`: sends one record per line or CSV row, pipelined, until the input ends or a record fails.

Standard output stays empty, except for the summary with -o json. The text summary, notices about the input and the
progress bar go to standard error. However the command stops, it reports the outcome of the records sent so far.
"""

from __future__ import annotations

import asyncio
import sys
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Literal

import typer

from logcluster.cli.client_advice import command_hint
from logcluster.cli.command import CommandFailed, ExitCode, exit_code_of
from logcluster.cli.connection import open_client
from logcluster.cli.data.csv_records import CsvOptions, CsvReader, Numbered
from logcluster.cli.data.input_records import InputRecord, JsonLinesReader, JsonReader, LineReader, ReadRecord
from logcluster.cli.data.lines import LINE_BYTES_MAX, read_lines, size_bytes_of
from logcluster.cli.file_text import CarriageReturns, InputRefused, Say
from logcluster.cli.global_options import Settings
from logcluster.cli.output import ProgressLine, note, print_json, progress
from logcluster.client.records import RecordsLost
from logcluster.model.errors import BufferFull, LogClusterError, RequestTimedOut
from logcluster.runtime.clock import SystemClock, perf_counter_ns

if TYPE_CHECKING:
    from logcluster.client.futures import RecordFuture
    from logcluster.client.producer import Producer
TURN_LINES: Final = 2_000
"""After so many lines the event loop gets its turn to send."""
POLL_MS: Final = 100
"""How often to collect outcomes while no new input arrives."""
_TIMEOUT_HINT: Final = "check the brokers with `logcluster cluster health`, or increase --timeout"
DELIVERY_TIMEOUT_MS_MAX: Final = 24 * 60 * 60 * 1000


class Notices:
    """Notices about the input. They are printed immediately, or kept for the summary with -o json."""

    def __init__(self, settings: Settings) -> None:
        self._is_json = settings.is_json
        self.texts: list[str] = []

    def say(self, text: str) -> None:
        self.texts.append(text)
        if not self._is_json:
            note(f"note: {text}")


@dataclass(slots=True, kw_only=True)
class ProduceOptions:
    """The options of `produce`."""

    topic: str
    path: Path | None
    parser: ReadRecord | CsvOptions
    notices: Notices
    is_raw: bool = False
    """The input is bytes: nothing is noticed about it."""
    carriage_returns: CarriageReturns = CarriageReturns.NOTICED
    sends_blank_lines: bool = False
    line_bytes_max: int = LINE_BYTES_MAX
    encoding: str | None = None
    producer: dict[str, Any] = field(default_factory=dict)
    timing: dict[str, Any] = field(default_factory=dict)
    """When the records come, and how long they live; as `Producer.send` takes it."""


@dataclass(slots=True)
class Tally:
    """Counts of the records sent and their outcomes. Outcomes are collected in send order."""

    sent: int = 0
    acked: int = 0
    failed: int = 0
    unknown: int = 0
    """Of the failed: those that may have been written."""
    line_count: int = 0
    has_blank_line: bool = False
    size_bytes: int = 0
    first_error: LogClusterError | None = None
    first_failed_line: int = 0
    refusal: InputRefused | None = None
    """Why the input was not read to its end."""
    pending: deque[tuple[int, RecordFuture]] = field(default_factory=deque)
    """With the number of the line."""

    def collect(self) -> None:
        """Take the outcomes that are known, from the oldest on."""
        pending = self.pending
        while pending and pending[0][1].done():
            line, future = pending.popleft()
            error = future.exception()
            if error is None:
                self.acked += 1
            else:
                self.fail(line, error)

    def fail(self, line: int, error: LogClusterError) -> None:
        """Count a record that was not acknowledged."""
        self.failed += 1
        self.unknown += not error.definite
        if self.first_error is None or line < self.first_failed_line:
            self.first_error, self.first_failed_line = error, line


def acks_option(text: str) -> Literal["all", "leader", "none"]:
    """Read `all`, `1` or `0`.

    Raises:
        typer.BadParameter: it is none of these.
    """
    words: dict[str, Literal["all", "leader", "none"]] = {"all": "all", "-1": "all", "1": "leader", "0": "none"}
    if text not in words:
        raise typer.BadParameter(f"--acks must be all, 1 or 0, not {text!r}")
    return words[text]


async def produce(settings: Settings, options: ProduceOptions) -> None:
    """Send all lines and report.

    Raises:
        CommandFailed: a record failed, or the input cannot be read.
    """
    try:
        total_bytes = size_bytes_of(options.path)
        if isinstance(options.parser, CsvOptions | JsonLinesReader) and options.path is not None and total_bytes:
            await _check_whole_file(options, total_bytes)
    except OSError as error:
        raise CommandFailed(f"cannot read {options.path}: {error.strerror}") from error
    if options.path is None and sys.stdin.isatty():
        note(f"type records for {options.topic}, one per line; finish with Ctrl-D")
    if settings.has_timeout:
        options.producer["delivery_timeout_ms"] = min(max(1, settings.timeout_ms), DELIVERY_TIMEOUT_MS_MAX)
    started_ns = perf_counter_ns()
    tally = Tally()
    async with open_client(settings) as client:
        await client.admin.describe_topic(options.topic)
        async with client.producer(**options.producer) as producer:
            with progress(f"producing to {options.topic}", unit="rec") as bar:
                try:
                    await _send_all(producer, options, tally, bar, total_bytes)
                except InputRefused as error:
                    tally.refusal = error
                except OSError as error:
                    name = options.path or "standard input"
                    tally.refusal = InputRefused(f"cannot read {name}: {error.strerror or error}")
                with suppress(RecordsLost):  # the tally reports each failure with its line
                    await producer.flush()
                tally.collect()
                bar.update(tally.acked, total=tally.sent)
    _report(settings, options, tally, seconds=(perf_counter_ns() - started_ns) / 1e9)


async def _send_all(
    producer: Producer, options: ProduceOptions, tally: Tally, bar: ProgressLine, total_bytes: int | None
) -> None:
    """Send every line, until the first failure.

    Raises:
        InputRefused: A line is invalid, or the input cannot be decoded.
        OSError: The input cannot be read.
    """
    clock = SystemClock()
    async with aclosing(_read_records(options, tally, options.notices.say)) as source:
        async for records in _while_delivered(source, tally, bar):
            for line, record in records:
                while not _is_taken(producer, options, line, record, tally):
                    await _oldest_outcome(tally)
                if tally.first_error is not None:
                    return
            await clock.sleep_ms(0)
            tally.collect()
            if tally.first_error is not None:
                return
            total = round(tally.sent * total_bytes / max(1, tally.size_bytes)) if total_bytes else None
            bar.update(tally.acked, total=total)


async def _read_records(options: ProduceOptions, tally: Tally, say: Say) -> AsyncGenerator[Iterator[Numbered]]:
    """Yield the records in turns. Each turn is parsed as it is iterated, so records before an invalid line are sent."""
    parser = options.parser
    rows = None
    parse: Callable[[list[bytes]], Iterator[Numbered]]
    if isinstance(parser, CsvOptions):
        rows = CsvReader(parser)
        parse, say = rows.feed, _ignore  # CSV is always text, so its conversion needs no notice
    else:
        parse = partial(_records_on, parse=parser, options=options, tally=tally)
    lines = read_lines(
        options.path,
        say=None if options.is_raw else say,
        size_bytes_max=options.line_bytes_max,
        encoding=options.encoding,
        translates_endings=isinstance(parser, CsvOptions | JsonReader | JsonLinesReader),
    )
    async with aclosing(lines):
        async for some in lines:
            for first in range(0, len(some), TURN_LINES):
                turn = some[first : first + TURN_LINES]
                tally.size_bytes += sum(map(len, turn)) + len(turn)
                yield parse(turn)
    if rows is not None:
        yield rows.finish()


def _ignore(notice: str) -> None:
    """Discard a notice."""


async def _check_whole_file(options: ProduceOptions, total_bytes: int) -> None:
    """Read a file without sending it, so that a corrected run does not repeat the records before a mistake.

    Raises:
        CommandFailed: The file is invalid.
    """
    tally = Tally()
    try:
        with progress(f"checking {options.path}", total=total_bytes, unit="B") as bar:
            async for records in _read_records(options, tally, _ignore):
                deque(records, maxlen=0)
                bar.update(tally.size_bytes)
                await SystemClock().sleep_ms(0)  # lets Ctrl-C through
    except InputRefused as error:
        raise _failure(error, "no records were sent") from error


async def _while_delivered[Item](source: AsyncGenerator[Item], tally: Tally, bar: ProgressLine) -> AsyncIterator[Item]:
    """The items of `source`; ends early when a record fails while the input, a quiet pipe perhaps, gives nothing."""
    from logcluster.runtime.scope import TaskScope

    async def next_item() -> Item | None:
        return await anext(source, None)

    scope = TaskScope("cli/produce", on_fault=lambda name, error: None)  # awaiting the task raises the error
    try:
        while True:
            reading = scope.spawn(next_item(), name="read")
            while not (await asyncio.wait({reading}, timeout=POLL_MS / 1000))[0]:
                tally.collect()
                if tally.first_error is not None:
                    return
                bar.update(tally.acked)
            item: Item | None = reading.result()
            if item is None:
                return
            yield item
    finally:
        await scope.close()


def _records_on(lines: list[bytes], parse: ReadRecord, options: ProduceOptions, tally: Tally) -> Iterator[Numbered]:
    """Parse lines that each contain at most one record.

    Raises:
        InputRefused: A line is invalid. The message includes its number.
    """
    for line in lines:
        tally.line_count += 1
        if (not line or line.isspace()) and not options.sends_blank_lines:
            if not tally.has_blank_line and type(parse) is LineReader:  # in the JSON formats, it cannot be a value
                options.notices.say(f"skipping blank lines, first line {tally.line_count}; use --raw to send them")
            tally.has_blank_line = True
            continue
        text = line
        if line[-1:] == b"\r" and options.carriage_returns is not CarriageReturns.KEPT:
            if options.carriage_returns is CarriageReturns.REMOVED:
                text = line[:-1]
            else:
                options.notices.say(
                    f"line {tally.line_count} ends with a carriage return (Windows line ending), which is kept in the "
                    "record; use --crlf to remove it"
                )
                options.carriage_returns = CarriageReturns.KEPT
        try:
            record = parse(text)
        except InputRefused as error:
            message = f"line {tally.line_count}: {error.message}"
            raise InputRefused(message, hint=error.hint, line=tally.line_count) from error
        yield tally.line_count, record


def _is_taken(producer: Producer, options: ProduceOptions, line: int, record: InputRecord, tally: Tally) -> bool:
    """Hand a record to the producer; False when it has no space, and will have some after the oldest outcome."""
    if options.timing.keys() & {"delay_ms", "deliver_at_ms"}:
        record = record._replace(timestamp_ms=None)  # a scheduled record gets its delivery time
    try:
        future = producer.send_nowait(options.topic, *record, **options.timing)
        tally.pending.append((line, future))
    except BufferFull as error:
        if tally.pending:
            return False
        tally.fail(line, error)
    except LogClusterError as error:
        tally.fail(line, error)
    tally.sent += 1
    return True


async def _oldest_outcome(tally: Tally) -> None:
    """Wait until the oldest record has its outcome, which `collect` counts."""
    with suppress(LogClusterError):
        await tally.pending[0][1]
    tally.collect()


def _report(settings: Settings, options: ProduceOptions, tally: Tally, *, seconds: float) -> None:
    """Print the summary.

    Raises:
        CommandFailed: Not all of the input was written.
    """
    facts: dict[str, object] = {
        "topic": options.topic,
        "sent": tally.sent,
        "acked": tally.acked,
        "failed": tally.failed,
        "unknown": tally.unknown,
        "size_bytes": tally.size_bytes,
        "seconds": round(seconds, 3),
        "records_per_s": round(tally.acked / seconds) if seconds > 0 else 0,
        "notices": options.notices.texts,
    }
    if settings.is_json:
        print_json(facts)
    elif tally.sent or tally.refusal is None:
        note(
            f"{tally.acked:,} of {tally.sent:,} records acknowledged in {seconds:.2f} s   "
            f"{facts['records_per_s']:,} rec/s   acks={options.producer['acks']}"
        )
    error = tally.first_error
    if error is not None:
        doubt = f", {tally.unknown} of them with an unknown outcome" if tally.unknown else ""
        why, hint = error.message, command_hint(error)
        if isinstance(error, RequestTimedOut):
            why = "timed out waiting for the acknowledgement"
            hint = _TIMEOUT_HINT if hint in {"", error.default_hint} else hint
        raise CommandFailed(
            f"{tally.failed} of {tally.sent} records failed{doubt}; first failure at line {tally.first_failed_line}: "
            f"{why}",
            exit_code=max(ExitCode.FAILED, exit_code_of(error)),
            hint=hint,
        )
    refusal = tally.refusal
    if refusal is not None:
        raise _failure(refusal, f"records sent before the error: {tally.sent}")


def _failure(refusal: InputRefused, outcome: str) -> CommandFailed:
    """Invalid input is reported as `CommandFailed`, like a failed record."""
    failure = CommandFailed(f"{refusal.message}; {outcome}", hint=refusal.hint)
    failure.facts |= refusal.facts
    return failure
