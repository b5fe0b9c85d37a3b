"""Deletes the objects of deleted topics from the store.

A sweep compares the folders in the store with the committed deletions, so it needs no state of its own, and any number
of brokers may run one at the same time. A topic that is merely absent from the metadata keeps its objects: this
broker may be behind, or the quorum may have been rebuilt from a stale copy.

One broker sweeps as soon as a tiered topic is deleted. Every broker sweeps a little later, for the uploads that were in
flight, and also at startup and at an interval, for whatever a crash or a paused leader has left.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from logcluster.broker.tiering.status import TieringStatus
from logcluster.core.metadata.image import EMPTY, MetadataDelta, MetadataImage, TopicImage
from logcluster.core.metadata.tiering_settings import may_have_objects
from logcluster.core.tiering.forks import is_kept, parse_marker
from logcluster.core.tiering.names import cluster_folder, parse_path, parse_topic_folder
from logcluster.model.backoff import Backoff
from logcluster.model.errors import RemoteStorageUnavailable
from logcluster.objects.store import ObjectStore
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger

log = get_logger("tiering")

FOLLOW_UP_MS: Final = 30_000
INTERVAL_MS: Final = 10 * 60 * 1000
BACKOFF_MS_MIN: Final = 500
BACKOFF_MS_MAX: Final = 30_000
NAMES_PER_DELETION: Final = 1_000
_FOLDERS_SHOWN_MAX: Final = 10


class DeletedTopics:
    """The sweeper of one broker. Subscribe it to the metadata, and spawn `run`."""

    def __init__(self, store: ObjectStore, status: TieringStatus, *, broker_id: int, clock: Clock) -> None:
        self._reported: frozenset[str] = frozenset()
        self._store = store
        self._status = status
        self._broker_id = broker_id
        self._clock = clock
        self._image = EMPTY
        self._suspects: frozenset[str] = frozenset()
        self._due_ms: set[int] = set()
        self._rescheduled = asyncio.Event()

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """Schedule sweeps for the first image, and for the deletion of a tiered topic."""
        is_first = bool(image.cluster_id) and not self._image.cluster_id
        self._image = image
        tiered = [topic for topic in delta.removed_topics if may_have_objects(topic)]
        if is_first or any(_first_leader(topic) == self._broker_id for topic in tiered):
            self._schedule(0)
        if is_first or tiered:  # the first image may be an old one
            self._schedule(FOLLOW_UP_MS)

    async def run(self) -> None:
        """Sweep whenever it is due, until cancelled."""
        while True:
            await self._wait_until_due()
            backoff = Backoff(BACKOFF_MS_MIN, BACKOFF_MS_MAX)
            while True:
                try:
                    await self._sweep()
                    break
                except RemoteStorageUnavailable as error:
                    if backoff.count == 0:
                        log.warning("tiering_sweep_failed", error=error.message)
                await self._clock.sleep_ms(backoff.next_ms())
            if not self._due_ms:
                self._schedule(INTERVAL_MS)

    def _schedule(self, delay_ms: int) -> None:
        self._due_ms.add(self._clock.monotonic_ms() + delay_ms)
        self._rescheduled.set()

    async def _wait_until_due(self) -> None:
        while not (due := {due_ms for due_ms in self._due_ms if due_ms <= self._clock.monotonic_ms()}):
            self._rescheduled.clear()
            timeout_s = (min(self._due_ms) - self._clock.monotonic_ms()) / 1000 if self._due_ms else None
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await self._rescheduled.wait()
        # This sweep replaces the periodic one, which would otherwise pile up.
        horizon_ms = self._clock.monotonic_ms() + FOLLOW_UP_MS
        self._due_ms = {due_ms for due_ms in self._due_ms - due if due_ms <= horizon_ms}

    async def _sweep(self) -> None:
        root = cluster_folder(self._image.cluster_id)
        unknown: set[str] = set()
        for name in sorted([name async for name in self._store.folders(root)]):
            topic_id, folder = parse_topic_folder(name), f"{root}/{name}"
            if topic_id in self._image.topics:
                continue
            if topic_id not in self._image.deleted_topic_ids or not await self._empty(folder):
                unknown.add(folder)
        self._report(frozenset(unknown))

    async def _empty(self, folder: str) -> bool:
        """Delete what this cluster has written in a topic's folder; returns False if it also has other objects."""
        reserved: dict[str, list[range]] = {}
        async for name in self._store.names(folder):
            partition, _, last = name.rpartition("/")
            if revisions := parse_marker(last):
                reserved.setdefault(partition, []).append(revisions)
        is_emptied, count = True, 0
        names: list[str] = []
        async for name in self._store.names(folder):
            partition, _, last = name.rpartition("/")
            if parse_path(name) is None or is_kept(last, reserved.get(partition, ())):
                is_emptied = False
                continue
            names.append(name)
            count += 1
            if len(names) == NAMES_PER_DELETION:
                await self._delete(names)
                names = []
        if names:
            await self._delete(names)
        if count:
            log.info("tiering_topic_swept", folder=folder, objects=count)
        return is_emptied

    async def _delete(self, names: list[str]) -> None:
        # ablation tiering-deleted-topics: skip
        await self._store.delete(names)
        self._status.deleted_object_count += len(names)

    def _report(self, unknown: frozenset[str]) -> None:
        """A folder that is unknown for the first time may belong to a topic that this broker has yet to learn of."""
        confirmed = unknown & self._suspects
        if new := sorted(confirmed - self._reported):
            log.warning("tiering_folders_unknown", folders=len(new), first=new[:_FOLDERS_SHOWN_MAX])
        if unknown != confirmed:
            self._schedule(FOLLOW_UP_MS)
        self._reported, self._suspects = confirmed, unknown


def _first_leader(topic: TopicImage) -> int | None:
    return next((one.leader_id for one in topic.partitions.values() if one.leader_id is not None), None)
