"""Prints tables and JSON to standard output, and notes and progress to standard error.

Colors and progress bars appear only on a terminal. JSON is one document per command, with stable field names
(docs/reference/json-output.md). Tables are meant for people and may change.
"""

from __future__ import annotations

import signal
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Protocol

import typer

from logcluster.cli.failures import silence
from logcluster.cli.global_options import Settings
from logcluster.cli.terminal import echo, echo_json
from logcluster.model.printable import printable


def print_json(value: object) -> None:
    """One JSON document on standard output."""
    echo_json(value, indent=2)


def print_rows(settings: Settings, rows: Sequence[dict[str, object]], columns: Sequence[str] | None = None) -> None:
    """A list: all fields as JSON, or the chosen columns as a table."""
    if settings.is_json:
        print_json(list(rows))
    else:
        print_table(columns or (list(rows[0]) if rows else []), rows)


def print_facts(settings: Settings, facts: dict[str, object]) -> None:
    """One object: JSON, or name and value per line."""
    if settings.is_json:
        print_json(facts)
        return
    width = max(len(name) for name in facts)
    for name, value in facts.items():
        echo(f"{name.replace('_', ' '):<{width}}  {cell(value)}")


def print_table(columns: Sequence[str], rows: Iterable[dict[str, object]]) -> None:
    """Aligned columns under a head; numbers to the right. Nothing wraps, so that it can be piped."""
    head = [column.upper().replace("_", "-") for column in columns]
    body = [[row.get(column) for column in columns] for row in rows]
    texts = [head, *([cell(value) for value in line] for line in body)]
    widths = [max(len(line[index]) for line in texts) for index in range(len(columns))]
    is_number = [
        bool(body) and all(isinstance(line[index], int | float) or line[index] is None for line in body)
        for index in range(len(columns))
    ]
    for number, line in enumerate(texts):
        parts = [
            text.rjust(width) if right else text.ljust(width)
            for text, width, right in zip(line, widths, is_number, strict=True)
        ]
        echo("  ".join(parts).rstrip(), bold=number == 0)


def cell(value: object) -> str:
    """A value as people read it."""
    if value is None:
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, float):
        return f"{value:,.2f}" if abs(value) < 1000 else f"{value:,.0f}"
    if isinstance(value, list | tuple):
        return ",".join(cell(part) for part in value) or "-"
    if isinstance(value, dict):
        return " ".join(f"{cell(key)}={cell(part)}" for key, part in value.items()) or "-"
    return printable(str(value))


def note(text: str) -> None:
    """A line for people, on standard error; a work that is done does not fail because the line cannot be written."""
    try:
        echo(text, err=True)
    except OSError:
        silence(sys.stderr)


def ask(text: str, *, profile: str | None = None, **options: Any) -> Any:
    """`typer.prompt` on standard error, which Ctrl-C ends at once. It names the `profile` in use."""
    with _interrupted_at_once():
        return typer.prompt(_question(text, profile), err=True, **options)


def confirm(text: str, *, profile: str | None = None) -> bool:
    """`typer.confirm` on standard error, which Ctrl-C ends at once. It names the `profile` in use."""
    with _interrupted_at_once():
        return typer.confirm(_question(text, profile), err=True)


def _question(text: str, profile: str | None) -> str:
    """With a profile, the command line does not show which cluster a question is about."""
    return printable(text if profile is None else f"[profile {profile}] {text}")


def is_asked(settings: Settings, *, yes: bool) -> bool:
    """Whether a person can confirm the command."""
    return not (yes or settings.is_json) and sys.stdin.isatty()


def require_yes(settings: Settings, question: str, *, yes: bool) -> None:
    """Ask before something that is hard to undo; scripts (no terminal, JSON, --yes) are not asked.

    Raises:
        typer.Abort: the answer is no.
    """
    if is_asked(settings, yes=yes) and not confirm(question, profile=settings.profile):
        raise typer.Abort


@contextmanager
def _interrupted_at_once() -> Iterator[None]:
    """Let Ctrl-C raise in the block.

    Within a coroutine it would not: there the event loop takes the signal, and acts on it at the next await.
    """
    before = signal.getsignal(signal.SIGINT)
    if before is not signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, before)


def done(settings: Settings, facts: dict[str, object], text: str) -> None:
    """The result of a change: JSON, or a sentence."""
    if settings.is_json:
        print_json(facts)
    else:
        echo(text)


class ProgressLine(Protocol):
    """Receives the progress of a long operation."""

    def update(self, completed: int, *, total: int | None = None, text: str = "") -> None:
        """`completed` of `total` are done; `text` stands at the end of the line."""
        ...


class _NoProgress:
    def update(self, completed: int, *, total: int | None = None, text: str = "") -> None:
        """Discard the update."""


@contextmanager
def progress(title: str, *, total: int | None = None, unit: str = "rec") -> Iterator[ProgressLine]:
    """A progress bar on standard error while the block runs; nothing at all when that is not a terminal."""
    if not sys.stderr.isatty():
        yield _NoProgress()
        return
    with _rich_progress(title, total, unit) as bar:
        yield bar


@contextmanager
def _rich_progress(title: str, total: int | None, unit: str) -> Iterator[ProgressLine]:
    from rich.console import Console
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, ProgressColumn, Task, TextColumn
    from rich.text import Text

    class RateColumn(ProgressColumn):
        """A progress column that shows the recent rate in units per second."""

        def render(self, task: Task) -> Text:
            speed = task.finished_speed or task.speed
            return Text(f"{speed:,.{1 if speed < 10 else 0}f} {unit}/s" if speed else "")

    display = Progress(
        TextColumn("{task.description}", markup=False),
        BarColumn(),
        MofNCompleteColumn(),
        RateColumn(),
        TextColumn("{task.fields[note]}", markup=False),
        console=Console(stderr=True),
        transient=False,
    )
    task_id = display.add_task(printable(title), total=total, note="")

    class Line:
        """A `ProgressLine` that updates the Rich display."""

        def update(self, completed: int, *, total: int | None = None, text: str = "") -> None:
            if total is None:
                display.update(task_id, completed=completed, note=printable(text))
            else:
                display.update(task_id, completed=completed, total=total, note=printable(text))

    with display:
        yield Line()
