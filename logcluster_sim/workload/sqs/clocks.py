"""Records how wrong the brokers' clocks were, because a new leader measures a stored deadline by its own clock."""

from __future__ import annotations

from bisect import bisect_left, bisect_right

from logcluster_sim.clock import EPOCH_MS
from logcluster_sim.event_loop import Schedulable
from logcluster_sim.simulated_node import SimulatedNode
from logcluster_sim.world import World


class ClockErrors:
    """An `Observer` that samples the clocks whenever the driver, which injects the faults, has run."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._times_ms: list[float] = []
        self._extremes_ms: list[tuple[int, int]] = []

    def spread_ms(self, start_ms: float, end_ms: float) -> int:
        """Return the largest difference between the errors of any two clocks at any two times of an interval."""
        first = max(bisect_left(self._times_ms, start_ms) - 1, 0)
        extremes = self._extremes_ms[first : bisect_right(self._times_ms, end_ms) + 1]
        return max(high for _, high in extremes) - min(low for low, _ in extremes)

    def after_event(self, process: Schedulable) -> None:
        world = self._world
        if process is not world.driver:
            return
        # The cluster time stays wrong after a machine's clock has returned, until the clocks are compared again.
        machines = world.nodes.values()
        clocks = [*(one.clock for one in machines), *(one.node.context.clock for one in machines if one.node)]
        errors_ms = [clock.now_ms() - EPOCH_MS - world.now_ms for clock in clocks]
        extremes = min(errors_ms), max(errors_ms)
        if self._extremes_ms[-2:] == [extremes, extremes]:
            self._times_ms[-1] = world.loop.time() * 1000
        else:
            self._times_ms.append(world.loop.time() * 1000)
            self._extremes_ms.append(extremes)

    def on_node_running(self, node: SimulatedNode) -> None:
        """A start does not change a clock."""

    def on_node_down(self, node: SimulatedNode, *, power_loss: bool) -> None:
        """A stop does not change a clock."""

    def at_checkpoint(self) -> None:
        """A checkpoint is an event of the driver, so it is sampled already."""
