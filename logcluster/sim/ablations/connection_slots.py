"""The safeguard of a broker's connection slots: clients cannot lock out other nodes."""

from __future__ import annotations

from typing import Final

from logcluster.rpc.lane.connection_slots import ConnectionSlots
from logcluster.sim.ablations.ablation import Ablation
from logcluster.sim.ablations.editing import Edit, Patch

ABLATIONS: Final = (
    Ablation(
        name="places-of-nodes",
        safeguard="connection slots are reserved for other nodes, regardless of the number of clients",
        promise="P10",
        source="KIP-402",
        expected=frozenset({"broker-locked-out"}),
        profile="restarts",
        patch=Patch(Edit(ConnectionSlots.is_node, "len(self._nodes) < self._nodes_max", "False")),
    ),
)
