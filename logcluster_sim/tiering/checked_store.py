"""The object store of a simulated cluster, with its invariants and the checks at the end of a run."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from typing import Final
from unittest.mock import patch

from logcluster.broker.tiering import deleted_topics, led_partition, reader, service, upload, writer
from logcluster.core.tiering import manifest
from logcluster.core.tiering.forks import is_kept, reserved_revisions
from logcluster_sim.invariants.context import Context
from logcluster_sim.tiering.invariants import RemoteLogs, Tracked
from logcluster_sim.tiering.store import Bucket, StoreClient
from logcluster_sim.workload.ledger import Ledger
from logcluster_sim.world import World

SETTINGS: Final = {"tiering.url": "file:///simulated"}
"""Nodes get the simulated store instead of this folder."""
_MODULES: Final = (deleted_topics, led_partition, manifest, reader, service, upload, writer)
QUIET_TIMEOUT_MS: Final = 20_000


@contextmanager
def lowered_limits(limits: Mapping[str, int]) -> Iterator[None]:
    """Replace these constants of the tiering modules in the whole interpreter."""
    with ExitStack() as stack:
        for name, value in limits.items():
            modules = [module for module in _MODULES if hasattr(module, name)]
            assert modules, f"no module has the limit {name}"
            for module in modules:
                stack.enter_context(patch.object(module, name, value))
        yield


class CheckedStore:
    """Gives the nodes of a world an object store. It must be created before they start."""

    def __init__(self, world: World, context: Context, ledger: Ledger, *, has_right_clocks: bool = True) -> None:
        self._world = world
        self._context = context
        self._ledger = ledger
        self.bucket = Bucket(world)
        self.logs = RemoteLogs(context, self.bucket, ledger, has_right_clocks=has_right_clocks)
        self.bucket.listeners.append(self.logs)
        world.observers.append(self.logs)
        world.open_object_store = lambda node_id: StoreClient(self.bucket, node_id)

    async def finish(self) -> None:
        """Wait until the store has all that it should have, and nothing else."""
        deadline_ms = self._world.now_ms + QUIET_TIMEOUT_MS
        while (left := list(self._unfinished())) or self.bucket.pending_count:
            if self._world.now_ms >= deadline_ms:
                break
            await self._world.sleep_ms(100)
        for name, detail in left:
            self._context.report(name, detail, detail)

    def _unfinished(self) -> Iterator[tuple[str, str]]:
        excused = self._ledger.excused_topics()
        partitions = self.logs.partitions.values()
        needed = {path for tracked in partitions for path in tracked.listed}
        leaderless = {tracked.folder for tracked in partitions if tracked.topic in excused}
        # While a manifest is hidden, a failed attempt looks like the manifest of another history.
        markers = [path for path in self.bucket.objects if self.bucket.has_had_damage and path.endswith(".kept")]
        for path in self.bucket.objects:
            folder, _, name = path.rpartition("/")
            reserved = reserved_revisions(marker.removeprefix(f"{folder}/") for marker in markers)
            is_excused = folder in leaderless or path in markers or is_kept(name, reserved)
            if path not in needed and not is_excused:
                yield "remote-orphan", f"no committed manifest lists {path}"
        for tracked in partitions:
            if tracked.topic not in excused:
                yield from (("tiering-stalled", f"{tracked.name}: {detail}") for detail in self._backlog(tracked))

    def _backlog(self, tracked: Tracked) -> Iterator[str]:
        remote = tracked.remote
        for extent in tracked.listed.values():
            if extent is not None and extent.next_offset <= remote.start_offset:
                yield f"{extent.name} is below the start offset {remote.start_offset}"
        config = self._context.image.topics[tracked.key.topic_id].settings
        if not config.remote_storage_enable or config.remote_log_copy_disable:
            return
        for watch in self._context.watches.values():
            partition = watch.hosted.get(tracked.key)
            if partition is None:
                continue
            segments, stable_offset = partition.log.files.segments.segments, partition.replica.last_stable_offset
            closed_offset = max(
                (one.next_offset for one in segments[:-1] if one.next_offset <= stable_offset), default=0
            )
            if partition.leader is not None and remote.covered_offset < closed_offset:
                yield f"{watch.name} has closed segments up to {closed_offset}, but the committed state is {remote}"
