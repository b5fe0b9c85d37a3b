"""Tiered storage in one run: its settings, the store's faults, its clients, and the checks at the end."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, Final
from unittest.mock import patch

from logcluster.broker.tiering import deleted_topics, led_partition, reader, service, upload, writer
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.core.tiering import manifest
from logcluster.sim.faults.kinds import FaultGroup
from logcluster.sim.faults.plan import Plan
from logcluster.sim.invariants.context import Context
from logcluster.sim.tiering.invariants import RemoteLogs, Tracked
from logcluster.sim.tiering.reader import ColdReader
from logcluster.sim.tiering.store import OUTAGE_KINDS, Bucket, Outage, OutageKind, StoreClient
from logcluster.sim.tiering.topics import TieringAdmin
from logcluster.sim.workload.workload import Workload
from logcluster.sim.world import World

SETTINGS: Final = {"tiering.url": "file:///simulated"}
"""Nodes get the simulated store instead of this folder."""
LIMITS: Final = {
    "CHECK_INTERVAL_MS": (100, 300, 1_000),
    "RETRY_MS_MAX": (500, 2_000),
    "SWEEP_DELAY_MS": (20, 500, 2_000),
    "SWEEP_INTERVAL_MS": (700, 4_000),
    "FOLLOW_UP_MS": (1_000,),
    "INTERVAL_MS": (5_000,),
    "BACKOFF_MS_MAX": (2_000,),
    "BLOCK_SIZE_BYTES": (1, 1_000, 1 << 20),
    "OBJECT_SIZE_BYTES": (3_000, 1 << 28),
    "PAGE_SEGMENTS": (2, 4, 256),
    "SEGMENTS_PER_REVISION_MAX": (1, 3, 16),
}
"""The values that a run draws for the constants of `_MODULES`, so that little data reaches the paths of much."""
_MODULES: Final = (deleted_topics, led_partition, manifest, reader, service, upload, writer)
QUIET_TIMEOUT_MS: Final = 20_000
LASTING_FAULT_SHARE: Final = 0.25
"""The share of runs in which one node is denied access, or reads damaged data, until the faults end."""


class TieringWorkload:
    """Gives the nodes of a world an object store. It is created before they start, and used in the driver's process.

    Attributes:
        derived: describes what was drawn from the seed.
    """

    def __init__(self, world: World, workload: Workload, context: Context, plan: Plan) -> None:
        self._world = world
        self._context = context
        self._duration_ms = plan.duration_ms
        self._rng = rng = world.stream("workload/tiering")
        self._limits = {name: rng.choice(values) for name, values in LIMITS.items()}
        self._kinds = [kind for kind in OUTAGE_KINDS if rng.random() < 0.5]
        self._cache_bytes_max = rng.choice((30_000, 1 << 20))
        self._bucket = bucket = Bucket(world)
        world.open_object_store = lambda node_id: StoreClient(bucket, node_id)
        ledger = workload.ledger
        self._logs = logs = RemoteLogs(context, bucket, ledger, has_right_clocks=not plan.affects(FaultGroup.CLOCK))
        bucket.listeners.append(logs)
        world.observers.append(logs)
        workload.add(TieringAdmin(world, ledger, world.stream("workload/tiering-admin"), logs.on_records_deleted))
        for name in ("cold-reader-0", "cold-reader-1"):
            workload.add(ColdReader(world, ledger, world.stream(f"workload/{name}"), name, logs, bucket))
        self._ledger = ledger
        self.derived = (
            f"object store faults {self._kinds}",
            f"tiering limits {self._limits}, cache {self._cache_bytes_max}",
        )

    @contextmanager
    def lowered(self) -> Iterator[None]:
        """Apply the drawn limits in the whole interpreter."""
        with ExitStack() as stack:
            for name, value in self._limits.items():
                modules = [module for module in _MODULES if hasattr(module, name)]
                assert modules, f"no module has the limit {name}"
                for module in modules:
                    stack.enter_context(patch.object(module, name, value))
            stack.enter_context(patch.object(service, "RemoteReader", self._new_reader))
            yield

    def _new_reader(self, *args: Any, **options: Any) -> reader.RemoteReader:
        """The smallest cache that the settings allow would hold all records of a run."""
        return reader.RemoteReader(*args, **options | {"cache_bytes_max": self._cache_bytes_max})

    def start(self) -> None:
        """Schedule the store's faults. They end with the fault plan."""
        rng = self._rng
        if rng.random() < LASTING_FAULT_SHARE:
            kind: OutageKind = "denied" if rng.random() < 0.5 else "damaged"
            outage = Outage(kind, rng.choice(list(self._world.nodes)), rng.randrange(1 << 16))
            self._world.driver.spawn(self._inject(outage, 0, self._duration_ms), name="store-fault")
        for _ in range(rng.randint(1, 1 + self._duration_ms // 1_500) if self._kinds else 0):
            node_id = rng.choice((None, rng.choice(list(self._world.nodes))))
            outage = Outage(rng.choice(self._kinds), node_id, rng.randrange(1 << 16))
            at_ms = rng.randrange(self._duration_ms)
            duration_ms = min(rng.choice((100, 500, 2_000)), self._duration_ms - at_ms)
            self._world.driver.spawn(self._inject(outage, at_ms, duration_ms), name="store-fault")

    async def _inject(self, outage: Outage, at_ms: int, duration_ms: int) -> None:
        world = self._world
        await world.sleep_ms(at_ms)
        world.timeline.note("store_fault", what=outage.kind, node=outage.node_id, duration_ms=duration_ms)
        self._ledger.count("store_fault", outage.kind)
        with self._bucket.suffering(outage):
            await world.sleep_ms(duration_ms)

    async def finish(self) -> None:
        """Wait until the store has all that it should have, and nothing else."""
        deadline_ms = self._world.now_ms + QUIET_TIMEOUT_MS
        while (left := list(self._unfinished())) or self._bucket.pending_count:
            if self._world.now_ms >= deadline_ms:
                break
            await self._world.sleep_ms(100)
        for name, detail in left:
            self._context.report(name, detail, detail)

    def _unfinished(self) -> Iterator[tuple[str, str]]:
        excused = self._ledger.excused_topics()
        partitions = self._logs.partitions.values()
        needed = {path for tracked in partitions for path in tracked.listed}
        leaderless = {tracked.folder for tracked in partitions if tracked.topic in excused}
        for path in self._bucket.objects:
            if path not in needed and path.rpartition("/")[0] not in leaderless:
                yield "remote-orphan", f"no committed manifest lists {path}"
        for tracked in partitions:
            if tracked.topic not in excused:
                yield from (("tiering-stalled", f"{tracked.name}: {detail}") for detail in self._backlog(tracked))

    def _backlog(self, tracked: Tracked) -> Iterator[str]:
        remote = tracked.remote
        for extent in tracked.listed.values():
            if extent is not None and extent.next_offset <= remote.start_offset:
                yield f"{extent.name} is below the start offset {remote.start_offset}"
        config = TopicConfig.from_overrides(self._context.image.topics[tracked.key.topic_id].config)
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
