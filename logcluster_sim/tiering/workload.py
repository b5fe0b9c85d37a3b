"""Tiered storage in one run: its limits, the store's faults, and its clients."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final
from unittest.mock import patch

from logcluster.broker.tiering import reader, service
from logcluster_sim.faults.kinds import FaultGroup
from logcluster_sim.faults.plan import Plan
from logcluster_sim.invariants.context import Context
from logcluster_sim.tiering.checked_store import CheckedStore, lowered_limits
from logcluster_sim.tiering.reader import ColdReader
from logcluster_sim.tiering.store import OUTAGE_KINDS, Outage, OutageKind
from logcluster_sim.tiering.topics import TieringAdmin
from logcluster_sim.workload.workload import Workload
from logcluster_sim.world import World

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
"""The values that a run draws for `lowered_limits`, so that little data reaches the paths of much."""
LASTING_FAULT_SHARE: Final = 0.25
"""The share of runs in which one node is denied access, or reads damaged data, until the faults end."""


class TieringWorkload:
    """Gives the nodes of a world an object store. It is created before they start, and used in the driver's process.

    Attributes:
        derived: describes what was drawn from the seed.
    """

    def __init__(self, world: World, workload: Workload, context: Context, plan: Plan) -> None:
        self._world = world
        self._duration_ms = plan.duration_ms
        self._rng = rng = world.stream("workload/tiering")
        self._limits = {name: rng.choice(values) for name, values in LIMITS.items()}
        self._kinds = [kind for kind in OUTAGE_KINDS if rng.random() < 0.5]
        self._cache_bytes_max = rng.choice((30_000, 1 << 20))
        ledger = workload.ledger
        self.store = CheckedStore(world, context, ledger, has_right_clocks=not plan.affects(FaultGroup.CLOCK))
        logs, bucket = self.store.logs, self.store.bucket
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
        with lowered_limits(self._limits), patch.object(service, "RemoteReader", self._new_reader):
            yield

    def _new_reader(self, *args: Any, **options: Any) -> reader.RemoteReader:
        """The smallest cache that the settings allow would hold all records of a run."""
        options["cache_bytes_max"] = self._cache_bytes_max
        return reader.RemoteReader(*args, **options)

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
        with self.store.bucket.suffering(outage):
            await world.sleep_ms(duration_ms)
