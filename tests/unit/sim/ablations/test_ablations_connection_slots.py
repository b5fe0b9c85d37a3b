"""The safeguard of a broker's places holds, and is gone when its ablation is applied."""

from __future__ import annotations

from support.sim.ablations_support import proves

from logcluster.rpc.lane.connection_slots import ConnectionSlots


def test_places_of_nodes() -> None:
    def is_kept() -> bool:
        places: ConnectionSlots[str] = ConnectionSlots(clients_max=0, nodes_max=1)
        places.arrived("node")
        places.is_node("node")
        return places.admits("node", "/logcluster.internal.v1.RaftService/RequestVote")

    proves("places-of-nodes", is_kept)
