"""The simulated operator, which uses the admin API to replace voters that restarted with an empty disk.

While a majority of the voters have their disks, a voter that lost its disk is added again regardless of other faults.
Whole-cluster runs therefore also change voters during leader failures. The operator's process is created only when a
disk is lost, so it does not affect other runs.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from logcluster.model.errors import LogClusterError

if TYPE_CHECKING:
    from logcluster.sim.world import World

LOOK_AGAIN_MS: Final = 300


class Operator:
    """Replaces voters that lost their disk. `disk_lost` is called for every disk replaced by an empty one."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._busy_with: set[int] = set()

    def disk_lost(self, node_id: int) -> None:
        """Begin to look after a node."""
        if node_id not in self._busy_with:
            self._busy_with.add(node_id)
            process = self._world.process("operator")
            process.spawn(self._replace(node_id), name=f"replace-{node_id}")

    async def _replace(self, node_id: int) -> None:
        """Give the command when the node says that it waits, again and again, until it votes."""
        world = self._world
        process = world.process("operator-client")
        while not world.is_over:
            await world.sleep_ms(LOOK_AGAIN_MS)
            node = world.nodes[node_id].node
            if node is None or node.raft is None or not node.raft.is_refused:
                continue
            try:
                async with world.connect(process) as client:
                    if await client.admin.replace_voter(node_id):
                        world.timeline.note("voter_replaced", node=world.nodes[node_id].name)
                        break
            except LogClusterError as error:
                world.timeline.note("voter_not_replaced", node=world.nodes[node_id].name, error=error.message)
        self._busy_with.discard(node_id)
