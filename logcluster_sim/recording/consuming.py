"""Recorded assignments and polls, and the final drain. Errors are recorded and raised.

A failed poll may have consumed records without returning them, so the consumer must be reopened after one.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, Final

from logcluster.client.client import Client
from logcluster.client.consumer import Consumer
from logcluster.client.records import ConsumerRecord, Point
from logcluster_sim.recording.records import key_of, names_of
from logcluster_sim.recording.voice import Voice

DRAIN_POLL_MS: Final = 200
DRAIN_RECORDS_MAX: Final = 500


def positions_of(consumer: Consumer) -> dict[str, int]:
    """Return the next offset of each partition, by key."""
    return {key_of(*name): offset for name, offset in consumer.positions().items()}


def polled(voice: Voice, records: Iterable[ConsumerRecord]) -> dict[str, list[list[object]]]:
    """Verify records, and return them as the value of a poll."""
    found: dict[str, list[list[object]]] = {}
    for record in records:
        entry = [record.offset, voice.history.received(record)]
        found.setdefault(key_of(record.topic, record.partition), []).append(entry)
    return found


async def poll(voice: Voice, read: Awaitable[list[ConsumerRecord]], **meta: Any) -> list[ConsumerRecord]:
    """Await a read that has not started yet."""
    with voice.attempt("poll", {}, **meta) as operation:
        records = await read
    voice.ok(operation, polled(voice, records))
    return records


async def read_assigned(
    voice: Voice, client: Client, start: Mapping[str, Point], use: Callable[[Consumer], Awaitable[None]], **options: Any
) -> None:
    """Open a consumer with these options at the position of each key, and pass it to `use`."""
    names = names_of(start)
    with voice.attempt("assign", start) as assign:
        async with _consumer(client, names, start=dict(zip(names, start.values(), strict=True)), **options) as consumer:
            voice.ok(assign, positions_of(consumer))
            await use(consumer)


async def drain(
    voice: Voice, client: Client, ends: Mapping[str, int], should_continue: Callable[[dict[str, str]], bool]
) -> bool:
    """Read each key from its beginning to at least its end offset. Return whether that was completed.

    Args:
        should_continue: called before each poll, with a description of each unfinished key's position.
    """
    with voice.attempt("assign", dict.fromkeys(ends, "earliest"), drain=True) as assign:
        async with _consumer(
            client, names_of(ends), start="earliest", isolation="read_committed", max_wait_ms=DRAIN_POLL_MS
        ) as consumer:
            voice.ok(assign, positions_of(consumer))
            while missing := _missing(positions_of(consumer), ends):
                if not should_continue(missing):
                    return False
                await poll(voice, consumer.read(DRAIN_RECORDS_MAX, timeout_ms=DRAIN_POLL_MS), drain=True)
            # Empty partitions have been drained too.
            voice.ok(voice.invoke("poll", {}, drain=True), {key: [] for key in ends})
    return True


def _consumer(client: Client, names: list[tuple[str, int]], **options: Any) -> Consumer:
    consumer: Consumer = client.consumer(*dict.fromkeys(topic for topic, _ in names), partitions=names, **options)
    return consumer


def _missing(positions: Mapping[str, int], ends: Mapping[str, int]) -> dict[str, str]:
    return {key: f"at {positions.get(key)} of {end}" for key, end in ends.items() if positions.get(key, -1) < end}
