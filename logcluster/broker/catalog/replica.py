"""Applies the coordinator's records to this broker's view, and tells the watchers."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

from logcluster.broker.catalog.environment import ENTRY_COST
from logcluster.broker.catalog.ports import QueueWatcher
from logcluster.core.catalog.cloud_entries import CloudEntry
from logcluster.core.catalog.records import MARKER_KEY_PREFIX, NO_POSITION, Position, Record
from logcluster.core.catalog.view import RoutingView
from logcluster.model.routing.entries import NamedQueue
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.wire.catalog_records import decode_creator, decode_entry


class CatalogReplica:
    """The view, its position, and which of its entries other brokers may still lack."""

    def __init__(self, turns: LoopBudget) -> None:
        self.view = RoutingView()
        self.position = NO_POSITION
        self.watchers: list[QueueWatcher] = []
        self.cloud_watchers: list[Callable[[CloudEntry], None]] = []
        self._turns = turns
        self._values: dict[bytes, bytes] = {}
        self._settled = NO_POSITION
        self._unsettled: dict[bytes, Position] = {}

    def is_settled(self, key: bytes) -> bool:
        """Whether every broker is known to have the last change of this key."""
        return self._unsettled.get(key, NO_POSITION) <= self._settled

    def creator_of(self, key: bytes) -> str:
        return decode_creator(self._values.get(key, b""))

    def settle(self, position: Position) -> None:
        if position > self._settled:
            self._settled = position
            if position >= self.position:
                self._unsettled = {key: at for key, at in self._unsettled.items() if at > position}

    async def apply_changes(self, records: Iterable[Record], position: Position) -> None:
        for key, value in records:
            await self._turns.begin(ENTRY_COST + len(value or b"") // 16)
            self._apply(key, value, position)
        self.position = position

    async def apply_snapshot(self, values: Mapping[bytes, bytes], position: Position) -> None:
        """Apply only the differences, so that unchanged entries keep routing and watchers hear nothing of them."""
        # Markers come first, so that no lockout lapses while the paths are removed.
        markers = [Record(key, value) for key, value in values.items() if key.startswith(MARKER_KEY_PREFIX)]
        await self.apply_changes(markers, self.position)
        removed: list[bytes] = []
        for key in list(self._values):
            await self._turns.begin(1)
            if key not in values:
                removed.append(key)
        await self.apply_changes((Record(key, None) for key in removed), self.position)
        for key, value in values.items():
            is_changed = self._values.get(key) != value
            await self._turns.begin(ENTRY_COST + len(value) // 16 if is_changed else 1)
            if is_changed:
                self._apply(key, value, position)
        self.position = position

    def _apply(self, key: bytes, value: bytes | None, position: Position) -> None:
        if self._values.get(key) == value:
            return
        entry = None if value is None else decode_entry(value)
        if value is None:
            del self._values[key]
            self._unsettled.pop(key, None)
        else:
            self._values[key] = value
            self._unsettled[key] = position
        removed = self.view.remove(key)
        is_altered = (
            isinstance(removed, NamedQueue)
            and isinstance(entry, NamedQueue)
            and (removed.id, removed.topic_id) == (entry.id, entry.topic_id)
        )
        if isinstance(removed, NamedQueue) and not is_altered:
            for watcher in self.watchers:
                watcher.queue_removed(removed)
        if entry is None or not self.view.add(key, entry):
            return
        if isinstance(entry, NamedQueue) and not is_altered:
            for watcher in self.watchers:
                watcher.queue_added(entry)
        elif isinstance(entry, NamedQueue) and isinstance(removed, NamedQueue) and entry.options != removed.options:
            for watcher in self.watchers:
                watcher.queue_changed(entry)
        if isinstance(entry, CloudEntry):
            for notify in self.cloud_watchers:
                notify(entry)
