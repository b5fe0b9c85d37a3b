"""Places of clients and nodes at a lane port, as values."""

from __future__ import annotations

from logcluster.model.limits import NEWCOMERS_MAX
from logcluster.rpc.lane.connection_slots import PROOF, ConnectionSlots

PUBLIC, INTERNAL = "/logcluster.v1.DataService/Produce", "/logcluster.internal.v1.RaftService/Vote"


def full(clients: int = 2, *, nodes_max: int = 2) -> ConnectionSlots[str]:
    """All places of clients are taken, by `c0`, `c1`, …"""
    places: ConnectionSlots[str] = ConnectionSlots(clients_max=clients, nodes_max=nodes_max)
    for number in range(clients):
        assert places.arrived(f"c{number}") is None
        assert places.admits(f"c{number}", PUBLIC)
    return places


def test_one_client_too_many_is_refused_until_another_leaves() -> None:
    places = full()
    places.arrived("late")
    assert not places.admits("late", PUBLIC)
    places.left("late")
    places.left("c0")
    places.arrived("later")
    assert places.admits("later", PUBLIC)
    assert (places.clients, places.refused_total) == (2, 1)


def test_a_newcomer_gets_the_place_that_became_free_before_it_called() -> None:
    places = full()
    places.arrived("late")
    places.left("c0")
    assert places.admits("late", PUBLIC)
    assert places.clients == 2


def test_nodes_find_places_however_many_clients_there_are() -> None:
    places = full()
    places.arrived("new node")
    places.is_node("new node")
    assert places.admits("new node", PUBLIC)
    places.arrived("client")
    assert not places.admits("client", INTERNAL)


def test_who_says_who_it_is_is_judged_by_what_comes_behind() -> None:
    places = full()
    for guest in ("node", "client"):
        places.arrived(guest)
        assert places.admits(guest, PROOF + "Authenticate")
    places.is_node("node")
    assert places.admits("node", PUBLIC)
    assert not places.admits("client", PUBLIC)
    assert places.clients == 2


def test_a_node_leaves_its_clients_place_to_clients() -> None:
    places: ConnectionSlots[str] = ConnectionSlots(clients_max=1, nodes_max=1)
    places.arrived("node")
    places.is_node("node")
    places.arrived("client")
    assert places.admits("client", PUBLIC)
    places.left("node")
    assert places.clients == 1


def test_false_nodes_take_the_places_of_nodes_and_no_more() -> None:
    places = full(nodes_max=2)
    for number in range(3):
        places.arrived(f"n{number}")
        places.is_node(f"n{number}")
        assert places.admits(f"n{number}", INTERNAL) is (number < 2)
    assert places.clients == 2


def test_of_too_many_newcomers_who_has_waited_longest_goes() -> None:
    places = full()
    for number in range(NEWCOMERS_MAX):
        assert places.arrived(str(number)) is None
    assert places.arrived("node") == "0"
    places.left("0")
    places.is_node("node")
    assert places.admits("node", INTERNAL)
    assert places.refused_total == 1
