"""Deletes the shared payloads to which no stored chunk refers any more."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final

from logcluster.core.mqtt import records
from logcluster.model.probes import probe
from logcluster.protocols.mqtt.sessions.writer import ShardWriter
from logcluster.runtime.clock import Clock
from logcluster.wire.mqtt_records import Get, decode_record, refers_to

PAUSE_MS_MIN: Final = 2_000
PAUSE_MS_MAX: Final = 60_000
PAUSE_FACTOR: Final = 50
"""A pass is followed by a pause that is this many times as long."""


class PayloadSweeper:
    """Has a task only while the shard has payloads."""

    def __init__(
        self, writer: ShardWriter, clock: Clock, spawn: Callable[[Callable[[], Coroutine[Any, Any, None]]], None]
    ) -> None:
        self._writer, self._clock, self._spawn = writer, clock, spawn
        self._is_running = False
        self._saved_count = self._stored_count = 0

    def start(self) -> None:
        if not self._saved_count:
            probe("mqtt.payload.inherited")
        if not self._is_running:
            self._is_running = True
            self._spawn(self._sweep_until_empty)

    def on_saved(self) -> None:
        self._saved_count += 1
        self._writer.journal.when_stored(self._on_stored)
        self.start()

    def _on_stored(self) -> None:
        self._stored_count += 1

    async def _sweep_until_empty(self) -> None:
        took_ms = 0
        while self._is_running:
            await self._clock.sleep_ms(min(max(PAUSE_FACTOR * took_ms, PAUSE_MS_MIN), PAUSE_MS_MAX))
            began_ms, visible_count = self._clock.monotonic_ms(), self._stored_count
            self._is_running = await self._sweep() or visible_count != self._saved_count
            took_ms = self._clock.monotonic_ms() - began_ms
        self._writer.journal.delete(records.HAS_PAYLOADS)
        self._writer.journal.end()

    async def _sweep(self) -> bool:
        """Return whether a payload is still in use."""
        writer, start, is_any_used = self._writer, records.HOLDERS, False
        while pairs := await writer.page(start, records.PAYLOAD):
            unused = await writer.look_up(partial(_unused, pairs))
            for number in unused:
                probe("mqtt.payload.deleted")
                writer.journal.delete(records.numbered_key(records.PAYLOAD, number))
                writer.journal.delete(records.numbered_key(records.HOLDERS, number))
            writer.journal.end()
            is_any_used |= len(unused) < len(pairs)
            start = pairs[-1][0] + b"\0"
            await writer.room()
        return is_any_used


def _unused(pairs: list[tuple[bytes, bytes]], get: Get) -> list[int]:
    holders = {records.number_of(key): decode_record(key, value).chunk_keys for key, value in pairs}
    return [number for number, keys in holders.items() if not any(refers_to(get(key), number) for key in keys)]
