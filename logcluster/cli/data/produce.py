"""`logcluster produce`: sends one record per line, pipelined, until the input ends or a record fails.

Standard output stays empty, except for the summary with -o json. The text summary, notices about the input and the
progress bar go to standard error. However the command stops, it reports the outcome of the records sent so far.
"""

from __future__ import annotations

import asyncio
import sys
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Literal, TypeVar

import typer

from logcluster.cli.command import CommandFailed, ExitCode, Settings, exit_code_of
from logcluster.cli.connection import open_client
from logcluster.cli.data.input_records import InputRecord, ReadRecord
from logcluster.cli.data.lines import LINE_BYTES_MAX, read_lines, size_bytes_of
from logcluster.cli.file_text import CarriageReturns, InputRefused
from logcluster.cli.output import ProgressLine, note, print_json, progress
from logcluster.model.errors import BufferFull, LogClusterError, RequestTimedOut

if TYPE_CHECKING:
    from logcluster.client.futures import RecordFuture
    from logcluster.client.producer import Producer
Item = TypeVar("Item")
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
    read_record: ReadRecord
    notices: Notices
    is_raw: bool = False
    """The input is bytes: nothing is noticed about it."""
    carriage_returns: CarriageReturns = CarriageReturns.NOTICED
    line_bytes_max: int = LINE_BYTES_MAX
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
    from logcluster.runtime.clock import perf_counter_ns

    try:
        total_bytes = size_bytes_of(options.path)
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
    from logcluster.runtime.clock import SystemClock

    clock = SystemClock()
    say = None if options.is_raw else options.notices.say
    async with aclosing(read_lines(options.path, say=say, size_bytes_max=options.line_bytes_max)) as source:
        async for lines in _while_delivered(source, tally, bar):
            for first in range(0, len(lines), TURN_LINES):
                for line in lines[first : first + TURN_LINES]:
                    record = _record_on(line, options, tally)
                    tally.size_bytes += len(line) + 1
                    while record is not None and not _is_taken(producer, options, record, tally):
                        await _oldest_outcome(tally)
                    if tally.first_error is not None:
                        return
                await clock.sleep_ms(0)
                tally.collect()
                if tally.first_error is not None:
                    return
                total = round(tally.sent * total_bytes / max(1, tally.size_bytes)) if total_bytes else None
                bar.update(tally.acked, total=total)


async def _while_delivered(source: AsyncGenerator[Item, None], tally: Tally, bar: ProgressLine) -> AsyncIterator[Item]:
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


def _record_on(line: bytes, options: ProduceOptions, tally: Tally) -> InputRecord | None:
    """Parse the next line. Returns None if it contains no record.

    Raises:
        InputRefused: The line is invalid. The message includes its number.
    """
    tally.line_count += 1
    if line[-1:] == b"\r" and options.carriage_returns is not CarriageReturns.KEPT:
        if options.carriage_returns is CarriageReturns.REMOVED:
            line = line[:-1]
        else:
            options.notices.say(
                f"line {tally.line_count} ends with a carriage return (Windows line ending), which is kept in the "
                "record; use --crlf to remove it"
            )
            options.carriage_returns = CarriageReturns.KEPT
    try:
        return options.read_record(line)
    except InputRefused as error:
        message = f"line {tally.line_count}: {error.message}"
        raise InputRefused(message, hint=error.hint, line=tally.line_count) from error


def _is_taken(producer: Producer, options: ProduceOptions, record: InputRecord, tally: Tally) -> bool:
    """Hand a record to the producer; False when it has no space, and will have some after the oldest outcome."""
    if options.timing.keys() & {"delay_ms", "deliver_at_ms"}:
        record = record._replace(timestamp_ms=None)  # a scheduled record gets its delivery time
    try:
        future = producer.send_nowait(options.topic, *record, **options.timing)
        tally.pending.append((tally.line_count, future))
    except BufferFull as error:
        if tally.pending:
            return False
        tally.fail(tally.line_count, error)
    except LogClusterError as error:
        tally.fail(tally.line_count, error)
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
        why, hint = error.message, error.hint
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
        # Reported as CommandFailed, like a failed record. The summary above has the acknowledged count.
        failure = CommandFailed(f"{refusal.message}; records sent before the error: {tally.sent}", hint=refusal.hint)
        failure.facts |= refusal.facts
        raise failure
