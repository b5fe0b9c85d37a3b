"""Checks and shows the plan of moves before they start: the bytes to copy, disk space and failure domains."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from logcluster.cli.command import CommandFailed
from logcluster.model.errors import LogClusterError
from logcluster.model.moves import name_brokers
from logcluster.model.text import format_size

if TYPE_CHECKING:
    from logcluster.client.admin.moves import MoveFacts
    from logcluster.client.client import Client
    from logcluster.client.metadata_cache import BrokerFacts

NAMES_SHOWN_MAX: Final = 5
MIN_IN_SYNC: Final = "min.insync.replicas"


@dataclass(frozen=True, slots=True)
class Plan:
    """Validated moves of one topic, with their `total_bytes` if a replica reported its size."""

    moves: list[MoveFacts]
    warnings: list[str]


async def plan_moves(client: Client, topic: str, moves: list[MoveFacts]) -> Plan:
    """Complete the results of a `validate_only` request.

    Raises:
        CommandFailed: a broker has too little disk space for its new replicas.
    """
    brokers = {broker.broker_id: broker for broker in await client.admin.list_brokers()}
    held = await _replica_sizes(client, topic, moves, brokers)
    needed: Counter[int] = Counter()
    sized = []
    for move in moves:
        sizes = held.get(move.partition, {})
        size_bytes = max(sizes.values(), default=0)
        needed.update({member: size_bytes - sizes.get(member, 0) for member in move.adding})
        is_known = not move.adding or any(member in sizes for member in move.original)
        sized.append(replace(move, total_bytes=size_bytes * len(move.adding) if is_known else None))
    await _check_room(client, {member: size for member, size in needed.items() if size and brokers[member].is_active})
    warnings = [*placement_warnings(moves, brokers), *minimum_warnings(moves, await _min_in_sync(client, topic))]
    return Plan(sized, list(dict.fromkeys(warnings)))


async def _replica_sizes(
    client: Client, topic: str, moves: Sequence[MoveFacts], brokers: Mapping[int, BrokerFacts]
) -> dict[int, dict[int, int]]:
    """The size of each replica, by partition and broker. Unreachable brokers are left out."""
    sizes: dict[int, dict[int, int]] = {}
    for member in sorted({member for move in moves for member in (*move.original, *move.target)}):
        if not brokers[member].is_active:
            continue
        try:
            replicas = await client.admin.describe_replicas([topic], broker_id=member)
        except LogClusterError as error:
            if not error.retriable:
                raise
            continue
        for replica in replicas:
            sizes.setdefault(replica.partition, {})[member] = replica.size_bytes
    return sizes


async def _check_room(client: Client, needed: Mapping[int, int]) -> None:
    for member, size_bytes in sorted(needed.items()):
        try:
            status = await client.admin.node_status(member)
        except LogClusterError:
            continue  # The controller still refuses a broker whose disk is full.
        if status.HasField("disk_available_bytes") and size_bytes > status.disk_available_bytes:
            raise CommandFailed(
                f"broker {member} needs {format_size(size_bytes)} for its new replicas, but has only "
                f"{format_size(status.disk_available_bytes)} of disk space above its reserve",
                hint="choose another broker, or free space on this one",
            )


async def _min_in_sync(client: Client, topic: str) -> int | None:
    from logcluster.model.errors import TopicAuthorizationFailed

    try:
        return int((await client.admin.describe_config(topic))[MIN_IN_SYNC].value)
    except TopicAuthorizationFailed:
        return None


def placement_warnings(moves: Sequence[MoveFacts], brokers: Mapping[int, BrokerFacts]) -> Iterator[str]:
    """Warn about offline brokers, and about replicas that would share a rack or machine more than before."""
    if offline := sorted({member for move in moves for member in move.adding if not brokers[member].is_active}):
        yield f"the move cannot complete while {name_brokers(offline)} {'is' if len(offline) == 1 else 'are'} offline"
    for noun, places in (
        ("racks", {member: broker.rack for member, broker in brokers.items()}),
        ("machines", {member: broker.machine for member, broker in brokers.items()}),
    ):
        names = [
            f"{move.topic}-{move.partition}"
            for move in moves
            if len({places[member] for member in move.target})
            < min(len({places[member] for member in move.original}), len(move.target))
        ]
        if names:
            more = f" and {len(names) - NAMES_SHOWN_MAX} more" if len(names) > NAMES_SHOWN_MAX else ""
            yield f"the replicas of {', '.join(names[:NAMES_SHOWN_MAX])}{more} will be on fewer {noun} than before"


def minimum_warnings(moves: Sequence[MoveFacts], min_in_sync: int | None) -> Iterator[str]:
    """Explain how a new replication factor affects `min.insync.replicas`, which the replication factor caps."""
    if min_in_sync is None:
        return
    for old, new in sorted({(len(move.original), len(move.target)) for move in moves}):
        before, after = min(min_in_sync, old), min(min_in_sync, new)
        if after < before:
            yield (
                f"{MIN_IN_SYNC}={min_in_sync} exceeds the new replication factor, so its effective value drops from "
                f"{before} to {after}: acknowledged records will have fewer copies"
            )
        elif after > before:
            yield f"the effective {MIN_IN_SYNC} rises from {before} to {after} when the move completes"
        if new != old and after == new > 1:
            yield f"with {MIN_IN_SYNC}={min_in_sync}, writes with acks=all will fail while any replica is offline"
