"""How a node divides its open file limit, and how its ports share the clients' part."""

from __future__ import annotations

import pytest

from logcluster.config import load
from logcluster.config.dynamic import with_values
from logcluster.config.node import NodeConfig
from logcluster.core.rights.shared_connections import SharedConnections
from logcluster.protocols.connections.slots import Slots
from logcluster.rpc.lane.connection_slots import ConnectionSlots
from logcluster.runtime.open_files import divide_open_files, warn_of_shortage
from logcluster.storage import kv_store
from logcluster.storage.file_cache import SPARES

CONFIG = load(None, ["cluster.id=c", "node.id=0", 'quorum.voters=["0@localhost:7071"]', "data.dir=/data"])
ALL_PORTS = with_values(CONFIG, {f"listeners.{name}_port": 1 for name in ("kafka", "amqp", "mqtt", "sqs")})
RELAYED = with_values(ALL_PORTS, {"security.secret_file": "/secret"})


@pytest.mark.parametrize("config", [CONFIG, ALL_PORTS, RELAYED])
@pytest.mark.parametrize("limit", [256, 1_024, 2_048, 8_192, 20_000, 524_288])
def test_the_parts_add_up_to_the_limit(config: NodeConfig, limit: int) -> None:
    files = divide_open_files(config, limit)
    uncounted = 0 if config is RELAYED else files.grpc_max
    assert files.segments_max + files.reserved + files.shared_max + uncounted == limit
    assert min(files.segments_max, files.reserved, files.shared_max, files.grpc_max) > 0


@pytest.mark.parametrize(("limit", "fitting"), [(8_192, 5_040), (20_000, 12_305)])
def test_unused_ports_take_nothing_from_a_busy_one(limit: int, fitting: int) -> None:
    kafka = Slots[int](100_000, SharedConnections(divide_open_files(ALL_PORTS, limit).shared_max))
    assert sum(map(kafka.add, range(limit))) == fitting


@pytest.mark.parametrize("connections_max", [10, 2_000, 4_096, 100_000])
@pytest.mark.parametrize("config", [CONFIG, ALL_PORTS, RELAYED])
def test_the_advised_limit_is_enough(config: NodeConfig, connections_max: int) -> None:
    config = with_values(config, {"listeners.connections_max": connections_max})
    files = divide_open_files(config, divide_open_files(config, 64).wanted)
    assert (files.shortage, files.grpc_max) == ("", connections_max)


def test_only_a_low_limit_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    warn_of_shortage(CONFIG, divide_open_files(CONFIG, 20_000))
    assert not caplog.records
    warn_of_shortage(CONFIG, divide_open_files(CONFIG, 4_096))
    assert str(caplog.records[0].msg).startswith(
        "open_files_limit_low limit=4096 wanted=10923 connections_max=2134 mqtt_connections_max=0 "
        "sqs_connections_max=0 hint=raise the limit to 10,923 "
    )


def test_a_port_that_has_taken_all_it_can_locks_out_neither_other_ports_nor_nodes() -> None:
    shared = SharedConnections(640)
    mqtt = Slots[int](1_000, shared)
    lane = ConnectionSlots[int](clients_max=1_000, nodes_max=1, shared=shared)
    assert sum(map(mqtt.add, range(1_000))) == 630
    for connection in range(12):
        lane.arrived(connection)
    lane.is_node(11)
    assert [lane.admits(connection, "/call") for connection in range(12)] == [True] * 10 + [False, True]

    for connection in range(1_000):
        mqtt.remove(connection)
    for connection in range(12):
        lane.left(connection)
    assert shared.count == 0


def test_a_relayed_connection_counts_as_three_files() -> None:
    shared = SharedConnections(30)
    grpc = ConnectionSlots[int](clients_max=1_000, nodes_max=0, shared=shared, descriptors_each=3)
    for connection in range(20):
        grpc.arrived(connection)
    assert (grpc.clients, grpc.limit, shared.count) == (10, 10, 30)
    grpc.left(0)
    assert shared.count == 27


@pytest.mark.parametrize("config", [CONFIG, ALL_PORTS, RELAYED])
@pytest.mark.parametrize("limit", [1_024, 2_048, 8_192, 524_288])
def test_connections_in_any_state_leave_room_for_both_stores(config: NodeConfig, limit: int) -> None:
    files = divide_open_files(config, limit)
    uncounted = 0 if config is RELAYED else files.grpc_max
    left = limit - files.segments_max - files.accepted_max - uncounted
    assert left >= 2 * kv_store.OPEN_FILES_MAX + SPARES + 100
