"""Recorded admin calls. Errors are recorded, and not raised."""

from __future__ import annotations

from collections.abc import Awaitable
from contextlib import suppress
from typing import Any

from logcluster.client.client import Client
from logcluster.model.errors import LogClusterError
from logcluster_sim.recording.records import key_of
from logcluster_sim.recording.voice import Voice


async def change[T](voice: Voice, f: str, value: Any, call: Awaitable[T]) -> T | None:
    """Await a call that has not started yet, and whose result is not recorded. Return None after an error."""
    with suppress(LogClusterError), voice.attempt(f, value) as operation:
        result = await call
        voice.ok(operation, value)
        return result
    return None


async def list_ends(voice: Voice, client: Client, topic: str, partition_count: int) -> list[int]:
    """Return the end offset of each partition, or an empty list after an error."""
    keys = {key_of(topic, partition): None for partition in range(partition_count)}
    with suppress(LogClusterError), voice.attempt("list_offsets", keys, spec="latest") as operation:
        ends = await client.admin.list_offsets(topic, "latest")
        voice.ok(operation, {key_of(topic, partition): end for partition, end in enumerate(ends)})
        return ends
    return []


async def elect_leaders(voice: Voice, client: Client, topic: str, partition_count: int) -> None:
    """Elect the preferred leaders of a topic."""
    names = [(topic, partition) for partition in range(partition_count)]
    await change(voice, "elect_leaders", {"keys": [key_of(*name) for name in names]}, client.admin.elect_leaders(names))


async def delete_records(voice: Voice, client: Client, topic: str, partition: int, offset: int) -> None:
    """Delete the records below an offset."""
    call = client.admin.delete_records({(topic, partition): offset})
    await change(voice, "delete_records", {key_of(topic, partition): offset}, call)
