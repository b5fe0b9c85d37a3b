"""The faults of a link, of a node and of the whole cluster. None affects the links of clients."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

if TYPE_CHECKING:
    from logcluster_sim.simulated_node import SimulatedNode
    from logcluster_sim.world import World

PACKET_SIZE_BYTES_MAX: Final = 1_400
SLOW_DISK_MS: Final = 2_000
FREEZE_MS: Final = 10_000
"""How long a cluster that is frozen as a whole stays so."""


class Fault(NamedTuple):
    """A kind of fault.

    Attributes:
        direction: of a network fault, as seen from the first faulty node. None for other faults.
    """

    scope: Literal["link", "node", "cluster"]
    effect: Literal["drop", "port-drop", "port-reject", "reset", "large", "hang", "slow", "freeze", "kill"]
    direction: Literal["out", "in", "both"] | None = None


FAULTS: Final[Mapping[str, Fault]] = {
    "one-way": Fault("link", "drop", "out"),
    "cut": Fault("link", "drop", "both"),
    "port-drop": Fault("link", "port-drop", "out"),
    "port-reject": Fault("link", "port-reject", "out"),
    "link-reset": Fault("link", "reset", "both"),
    "link-large": Fault("link", "large", "out"),
    "inbound-drop": Fault("node", "port-drop", "in"),
    "inbound-reject": Fault("node", "port-reject", "in"),
    "outbound-drop": Fault("node", "port-drop", "out"),
    "outbound-reject": Fault("node", "port-reject", "out"),
    "isolated-drop": Fault("node", "drop", "both"),
    "isolated-reject": Fault("node", "port-reject", "both"),
    "node-reset": Fault("node", "reset", "both"),
    "node-large": Fault("node", "large", "both"),
    "hung-disk": Fault("node", "hang"),
    "slow-disk": Fault("node", "slow"),
    "frozen": Fault("node", "freeze"),
    "killed": Fault("node", "kill"),
    "all-frozen": Fault("cluster", "freeze"),
    "all-slow": Fault("cluster", "slow"),
}


def inject(world: World, fault: Fault, faulty: Sequence[int]) -> None:
    """Apply a fault to the two ends of a link, to one node, or (with no faulty nodes) to all."""
    nodes = [world.nodes[node_id] for node_id in faulty or world.nodes]
    if fault.direction is None:
        for node in nodes:
            _break_node(node, fault)
        return
    first, *peers = nodes
    for peer in peers or [node for node in world.nodes.values() if node is not first]:
        if fault.direction != "in":
            _break_link(world, first.name, peer.name, fault)
        if fault.direction != "out":
            _break_link(world, peer.name, first.name, fault)


def repair(world: World) -> None:
    """Undo any fault."""
    for node in world.nodes.values():
        for peer in world.nodes.values():
            world.network.link(node.name, peer.name).reset_probability = 0
        node.is_disk_hung, node.disk_latency_ms = False, world.options.disk_latency_ms
        node.resume()
        node.start()
    world.heal_all()


def _break_node(node: SimulatedNode, fault: Fault) -> None:
    if fault.effect == "hang":
        node.is_disk_hung = True
    elif fault.effect == "slow":
        node.disk_latency_ms = (SLOW_DISK_MS, SLOW_DISK_MS)
    elif fault.effect == "freeze":
        node.pause()
    else:
        node.keep_down = True
        node.crash()


def _break_link(world: World, source: str, target: str, fault: Fault) -> None:
    network = world.network
    if fault.effect == "drop":
        network.cut(source, target)
    elif fault.effect == "reset":
        network.link(source, target).reset_probability = 1
    elif fault.effect == "large":
        network.link(source, target).write_size_bytes_max = PACKET_SIZE_BYTES_MAX
    else:
        network.close_port(source, target, rejects=fault.effect == "port-reject")
