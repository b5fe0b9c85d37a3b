"""`logcluster partition move` and `partition moves`, and the moves of `topic alter --replicas`."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Final

import typer

from logcluster.cli.admin.move_plan import Plan, plan_moves
from logcluster.cli.admin.move_wait import require_success, wait_for_moves
from logcluster.cli.command import command
from logcluster.cli.completion import complete_topics
from logcluster.cli.connection import open_client
from logcluster.cli.global_options import Settings
from logcluster.cli.output import cell, done, note, print_json, print_table
from logcluster.cli.terminal import echo
from logcluster.cli.values import size_bytes
from logcluster.model.errors import UnknownTopicOrPartition
from logcluster.model.moves import MoveOrigin
from logcluster.model.text import format_size

if TYPE_CHECKING:
    from logcluster.client.admin.moves import MoveFacts
    from logcluster.client.client import Client

THROTTLE_MIN: Final = 1024
"""A lower rate is almost certainly a number without its unit."""
PLAN_ROWS_MAX: Final = 20
FOLLOW_HINT: Final = "(try: logcluster partition moves)"

ThrottleOption = Annotated[
    str | None,
    typer.Option(
        "--throttle",
        metavar="RATE",
        help=(
            "Limit on what each broker sends and receives for all moves with this throttle together, such as 50MiB/s. "
            "0 removes the limit."
        ),
    ),
]
WaitOption = Annotated[
    bool,
    typer.Option(
        "--wait", help="Wait until the moves have ended. There is no time limit unless you specify --timeout."
    ),
]


def register(group: typer.Typer) -> None:
    """Add the commands to the group of partitions."""
    command(
        group,
        "move",
        example="logcluster partition move orders 0 --to 1,2,3 --dry-run\n"
        "logcluster partition move orders 0 --to 1,2,3 --throttle 50MiB/s --wait",
    )(partition_move)
    command(
        group,
        "moves",
        example="logcluster partition moves\nlogcluster partition moves orders --throttle 100MiB/s --wait\n"
        "logcluster partition moves orders 0 --cancel",
    )(partition_moves)


def throttle_rate(text: str | None) -> int | None:
    """Read `50MiB/s` or `50MiB`; 0 is unlimited.

    Raises:
        typer.BadParameter: it is not a rate, or is too low.
    """
    if text is None:
        return None
    try:
        rate = size_bytes(re.sub("/[sS]$", "", text.strip()))
    except typer.BadParameter as error:
        raise typer.BadParameter(f"{text!r} is not a rate such as 50MiB/s, or 0 for no limit: {error}") from None
    if rate < THROTTLE_MIN and any(digit in text for digit in "123456789"):
        raise typer.BadParameter(f"a throttle of {text!r} is below the minimum of 1KiB/s; use a value such as 50MiB/s")
    return rate


def _broker_ids(text: str) -> list[int]:
    parts = [part.strip() for part in text.split(",")]
    if not all(part.isascii() and part.isdecimal() for part in parts):
        raise typer.BadParameter(f"{text!r} is not a list of broker IDs; use a value such as 1,2,3")
    return list(map(int, parts))


async def partition_move(
    settings: Settings,
    topic: Annotated[str, typer.Argument(metavar="TOPIC", help="Name of the topic.", autocompletion=complete_topics)],
    partition: Annotated[int, typer.Argument(metavar="PARTITION", help="Partition number.")],
    to: Annotated[
        str, typer.Option("--to", metavar="IDS", help="The new replicas, with the preferred leader first: 1,2,3.")
    ],
    throttle: ThrottleOption = None,
    wait: WaitOption = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show the plan without changing anything.")] = False,
) -> None:
    """Move a partition's replicas to other brokers.

    The new replicas copy the partition while it stays in use. When they are in sync, the others are deleted. The move
    continues after the command exits. For a partition that is already moving, the command changes the target or the
    throttle.

    With --wait, the exit code is 1 if the move is canceled or replaced, and 7 if --timeout expires.
    """
    targets, rate = {(topic, partition): _broker_ids(to)}, throttle_rate(throttle)
    async with open_client(settings) as client:
        checked = await client.admin.move_partitions(targets, throttle_bytes_per_second=rate, validate_only=True)
        plan = await _show_plan(settings, client, topic, checked)
        moves = plan.moves if dry_run else await _start(settings, client, plan, rate, wait=wait)
    (move,) = moves
    name, target = f"{topic}-{partition}", cell(move.target)
    texts = {
        "planned": f"would move {name} to {target}",
        "moving": f"moving {name} to {target}   {FOLLOW_HINT}",
        "completed": f"moved {name} to {target}",
    }
    if move.error is None and (settings.is_json or move.state in texts):
        text = f"{name} is on {target}" if move.original == move.target else texts.get(move.state, "")
        done(settings, {**move_row(move), "warnings": plan.warnings, "dry_run": dry_run}, text)
    require_success(moves)


async def change_replication_factor(
    settings: Settings,
    topic: str,
    replicas: int,
    row: dict[str, object],
    *,
    rate: int | None,
    wait: bool,
    dry_run: bool,
) -> None:
    """Plan and start the moves of `topic alter -r`, and print the result.

    Args:
        row: the command's JSON document, to which the moves are added.
    """
    async with open_client(settings) as client:
        checked = await client.admin.set_replication_factor(
            topic, replicas, throttle_bytes_per_second=rate, validate_only=True
        )
        plan = await _show_plan(settings, client, topic, checked)
        moves = plan.moves if dry_run else await _start(settings, client, plan, rate, wait=wait)
    states = {move.state for move in moves}
    text = f"the replication factor of {topic} to {replicas}"
    if not moves:
        text = f"the replication factor of {topic} is already {replicas}"
    elif states == {"completed"}:
        text, row = f"changed {text}", {**row, "replication_factor": replicas}
    else:
        text = f"would change {text}" if dry_run else f"changing {text}   {FOLLOW_HINT}"
    if settings.is_json or states <= {"planned", "moving", "completed"}:
        done(settings, {**row, "moves": list(map(move_row, moves)), "warnings": plan.warnings}, text)
    require_success(moves)


async def _show_plan(settings: Settings, client: Client, topic: str, checked: list[MoveFacts]) -> Plan:
    """Print the plan for the results of a `validate_only` request.

    Raises:
        LogClusterError: a move was refused, or a broker has too little disk space.
    """
    require_success(checked)
    plan = await plan_moves(client, topic, checked)
    if plan.moves and not settings.is_json:
        rows = [
            {**move_row(move), "from": move.original, "to": move.target, "to_copy": _size(move.total_bytes)}
            for move in plan.moves[:PLAN_ROWS_MAX]
        ]
        print_table(["topic", "partition", "from", "to", "adding", "removing", "to_copy"], rows)
        if len(plan.moves) > 1:
            shown = f" ({PLAN_ROWS_MAX} shown)" if len(plan.moves) > PLAN_ROWS_MAX else ""
            total = format_size(sum(move.total_bytes or 0 for move in plan.moves))
            echo(f"{len(plan.moves)} partitions{shown}, {total} to copy")
    for warning in plan.warnings:
        note(f"warning: {warning}")
    return plan


async def _start(settings: Settings, client: Client, plan: Plan, rate: int | None, *, wait: bool) -> list[MoveFacts]:
    """Start the planned moves, and return their state."""
    targets = {(move.topic, move.partition): move.target for move in plan.moves}
    if wait and plan.moves:
        await client.admin.describe_topic(plan.moves[0].topic)  # Starting needs fewer permissions than waiting.
    started = await client.admin.move_partitions(targets, throttle_bytes_per_second=rate)
    moves = [replace(move, total_bytes=planned.total_bytes) for move, planned in zip(started, plan.moves, strict=True)]
    return await wait_for_moves(settings, client, moves) if wait else moves


async def partition_moves(
    settings: Settings,
    topic: Annotated[
        str | None,
        typer.Argument(
            metavar="TOPIC", help="Name of the topic. [default: all topics]", autocompletion=complete_topics
        ),
    ] = None,
    partition: Annotated[
        int | None, typer.Argument(metavar="PARTITION", help="Partition number. [default: all partitions of the topic]")
    ] = None,
    cancel: Annotated[
        bool, typer.Option("--cancel", help="Cancel the moves, and restore the original replicas.")
    ] = False,
    throttle: ThrottleOption = None,
    wait: WaitOption = False,
) -> None:
    """Show, throttle or cancel the moves in progress.

    For a move that makes no progress, the last column gives the reason. A cancellation is refused if too few of the
    original replicas are in sync.

    With --wait, the exit code is 1 if a move is canceled or replaced, and 7 if --timeout expires.
    """
    rate = throttle_rate(throttle)
    if cancel and rate is not None:
        raise typer.BadParameter("--cancel cannot be combined with --throttle")
    async with open_client(settings) as client:
        moves = await _selected(client, topic, partition)
        keys = [(move.topic, move.partition) for move in moves]
        if cancel:
            moves = _without_ended(await client.admin.cancel_moves(keys))
        elif rate is not None:
            moves = await client.admin.describe_moves(_without_ended(await client.admin.throttle_moves(rate, keys)))
        if wait:
            moves = await wait_for_moves(settings, client, moves)
    _print_moves(settings, moves)
    for origin in sorted({move.origin for move in moves if move.state == "canceled"} if cancel else (), key=str):
        if origin is not MoveOrigin.OPERATOR:
            resume = "broker decommission ID" if origin is MoveOrigin.DECOMMISSION else "cluster rebalance"
            note(f"note: moves of origin {origin.value} are paused; to resume, run `logcluster {resume}`")
    require_success(moves, expected="canceled" if cancel else "completed")


async def _selected(client: Client, topic: str | None, partition: int | None) -> list[MoveFacts]:
    if topic is None:
        return await client.admin.list_moves()
    try:
        count = len((await client.admin.describe_topic(topic)).partitions)
    except UnknownTopicOrPartition as error:
        raise UnknownTopicOrPartition(
            error.message, hint="`logcluster topic ls` shows the topics", topic=topic
        ) from None
    if partition is not None and not 0 <= partition < count:
        raise UnknownTopicOrPartition(
            f"topic {topic!r} has no partition {partition}; the highest is {count - 1}",
            hint="`logcluster partition ls` shows the partitions",
        )
    return [move for move in await client.admin.list_moves([topic]) if partition in (None, move.partition)]


def _without_ended(results: list[MoveFacts]) -> list[MoveFacts]:
    from logcluster.client.admin.moves import without_ended

    remaining = without_ended(results)
    if len(remaining) < len(results):
        note(f"note: {len(results) - len(remaining)} of the moves had already ended")
    return remaining


def _print_moves(settings: Settings, moves: Sequence[MoveFacts]) -> None:
    if settings.is_json:
        print_json(list(map(move_row, moves)))
    elif not moves:
        echo("no moves in progress")
    else:
        columns = ["topic", "partition", "from", "to", "copied", "rate", "throttle", "origin", "state"]
        print_table(columns, map(_table_row, moves))


def move_row(move: MoveFacts) -> dict[str, object]:
    """One move as the commands print it in JSON."""
    return {
        "topic": move.topic,
        "partition": move.partition,
        "state": move.state,
        "original": list(move.original),
        "target": list(move.target),
        "adding": list(move.adding),
        "removing": list(move.removing),
        "origin": move.origin.value,
        "throttle_bytes_per_second": move.throttle_bytes_per_second,
        "total_bytes": move.total_bytes,
        "copied_bytes": move.copied_bytes,
        "rate_bytes_per_second": move.rate_bytes_per_second,
        "stall_reason": move.stall_reason or None,
        "error": None if move.error is None else move.error.message,
    }


def _table_row(move: MoveFacts) -> dict[str, object]:
    state: str = f"stalled: {move.stall_reason}" if move.stall_reason else move.state
    rate, throttle = move.rate_bytes_per_second, move.throttle_bytes_per_second
    return {
        "topic": move.topic,
        "partition": move.partition,
        "from": move.original,
        "to": move.target,
        "copied": "-" if move.total_bytes is None else f"{_size(move.copied_bytes)} of {_size(move.total_bytes)}",
        "rate": "-" if rate is None else f"{format_size(rate)}/s",
        "throttle": f"{format_size(throttle)}/s" if throttle else "-",
        "origin": move.origin.value if move.error is None else "-",
        "state": state if move.error is None else f"refused: {move.error.message}",
    }


def _size(count: int | None) -> str:
    return "unknown" if count is None else format_size(count)
