"""The waiting loop of commands that move partitions: a progress bar, stall reasons, --timeout and Ctrl-C."""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from logcluster.cli.command import CommandFailed
from logcluster.cli.global_options import Settings
from logcluster.cli.output import note, progress
from logcluster.model.errors import LogClusterError, RequestTimedOut
from logcluster.model.limits import MIB

if TYPE_CHECKING:
    from logcluster.client.admin.moves import MoveFacts
    from logcluster.client.client import Client

POLL_MS: Final = 250
MOVES_CONTINUE: Final = "the move continues in the background; `logcluster partition moves` shows or cancels it"
_ENDINGS: Final = {
    "canceled": "was canceled",
    "superseded": "was replaced by a move to other brokers",
    "deleted": "ended because the topic was deleted",
}


class Status(NamedTuple):
    """The state of a long operation.

    Attributes:
        text: a short summary, shown after the progress bar and after a timeout.
        problem: why there is no progress. Each kind of problem is printed once.
    """

    is_done: bool
    copied_bytes: int = 0
    total_bytes: int = 0
    text: str = ""
    problem: str = ""


async def follow(settings: Settings, poll: Callable[[], Awaitable[Status]], *, title: str, continues: str) -> None:
    """Poll until the operation is done. Failures of brokers and of the controller do not end the wait.

    Args:
        continues: tells the user that the operation continues after Ctrl-C, a timeout or a refused poll.

    Raises:
        RequestTimedOut: --timeout was given, and has expired.
    """
    from logcluster.client.retry import is_transient
    from logcluster.runtime.clock import SystemClock

    clock, status = SystemClock(), Status(is_done=False, text="the progress is not known yet")
    reported: set[str] = set()
    try:
        with progress(f"{title} (MiB)", unit="MiB") as line:
            async with asyncio.timeout(settings.timeout_ms / 1000 if settings.has_timeout else None):
                while True:
                    try:
                        status = await poll()
                    except LogClusterError as error:
                        if not is_transient(error):
                            raise
                        status = status._replace(problem=f"the cluster does not respond: {error.message}")
                    line.update(-(-status.copied_bytes // MIB), total=-(-status.total_bytes // MIB), text=status.text)
                    if status.is_done:
                        return
                    kind = re.sub(r"[\d.]+( \w*B)?", "", status.problem)  # the figures change with every poll
                    if kind and kind not in reported:
                        reported.add(kind)
                        note(f"waiting: {status.problem}")
                    await clock.sleep_ms(POLL_MS)
    except TimeoutError as error:
        detail = "; ".join(filter(None, (status.text, status.problem)))
        raise RequestTimedOut(
            f"timed out after {settings.timeout_ms / 1000:g} s: {detail}", hint=continues, waiting_for="moves"
        ) from error
    except LogClusterError as error:
        if not isinstance(error, CommandFailed):
            note(f"cannot wait any longer: {continues}")
        raise
    except asyncio.CancelledError:
        note(f"interrupted: {continues}")
        raise


def status_of(moves: Sequence[MoveFacts]) -> Status:
    """Sum up moves."""
    moving = [move for move in moves if move.state == "moving"]
    stalled = next((move for move in moving if move.stall_reason), None)
    return Status(
        is_done=not moving,
        copied_bytes=sum(move.copied_bytes or 0 for move in moves),
        total_bytes=sum(move.total_bytes or 0 for move in moves),
        text=f"{len(moves) - len(moving)} of {len(moves)} partitions done",
        problem="" if stalled is None else f"{stalled.topic}-{stalled.partition}: {stalled.stall_reason}",
    )


async def wait_for_moves(settings: Settings, client: Client, moves: list[MoveFacts]) -> list[MoveFacts]:
    """Wait until the moves have ended, and return them; see `follow`."""

    async def poll() -> Status:
        nonlocal moves
        moves = await client.admin.describe_moves(moves)
        return status_of(moves)

    if any(move.state == "moving" for move in moves):
        await follow(settings, poll, title="moving", continues=MOVES_CONTINUE)
    return moves


def require_success(moves: Sequence[MoveFacts], *, expected: str = "completed") -> None:
    """Return unless a move was refused, or has ended in another state than `expected`.

    Raises:
        LogClusterError: one has. The message names the first.
    """
    failed = [move for move in moves if move.state not in {expected, "moving", "planned"}]
    if not failed:
        return
    first = failed[0]
    if first.error is not None and len(moves) == 1:
        raise first.error
    name = f"{first.topic}-{first.partition}"
    text = (
        f"the move of {name} {_ENDINGS.get(first.state)}" if first.error is None else f"{name}: {first.error.message}"
    )
    if len(failed) > 1:
        text += f" (in all: {', '.join(f'{n} {state}' for state, n in Counter(m.state for m in failed).items())})"
    hint = "`logcluster partition ls` shows the current replicas"
    raise CommandFailed(text, hint=hint if first.error is None else first.error.hint)
