"""How many clients a node takes when it may not open enough files."""

from __future__ import annotations

import resource
from pathlib import Path

import pytest

from logcluster.api.connections.slots import Slots
from logcluster.config import NodeConfig, load
from logcluster.config.dynamic import with_values
from logcluster.config.live import LiveSettings
from logcluster.node.settings import shared_connections
from logcluster.runtime.open_files import RESERVED, OpenFiles, open_files, within_open_files


@pytest.mark.parametrize(
    ("limit", "replicas", "connections_left"),
    [
        (RESERVED + 8_192, 0, 4_096),
        (RESERVED + 8_192 + 1_000, 500, 4_096),
        (RESERVED + 8_192, 500, 3_596),
        (4_096, 0, 1_024),
        (4_096, 100_000, 512),
        (1_024, 0, 128),
    ],
)
def test_clients_get_what_replicas_and_nodes_leave(limit: int, replicas: int, connections_left: int) -> None:
    found = OpenFiles(limit=limit, replicas=replicas, connections_max=4_096)
    assert found.connections_left == connections_left
    assert bool(found.shortage) is (connections_left < 4_096)


@pytest.fixture
def config(tmp_path: Path) -> NodeConfig:
    (tmp_path / "t-0").mkdir()
    (tmp_path / "t-0" / "0.log").touch()
    return load(None, ["cluster.id=c", "node.id=0", 'quorum.voters=["0@localhost:7071"]', f"data.dir={tmp_path}"])


@pytest.mark.parametrize("key", ["listeners.amqp_port", "listeners.kafka_port"])
def test_an_optional_port_gets_its_share(config: NodeConfig, key: str) -> None:
    config = with_values(config, {key: 5672})
    found = open_files(config, RESERVED + 2 + 3_000)
    assert (found.wanted, found.connections_left) == (RESERVED + 2 + 3 * 4_096, 1_000)


def set_limit(monkeypatch: pytest.MonkeyPatch, soft: int, hard: int) -> list[tuple[int, int]]:
    """Pretend these limits; returns those that are set from now on."""
    limits = [(soft, hard)]
    monkeypatch.setattr(resource, "getrlimit", lambda _: limits[-1])
    monkeypatch.setattr(resource, "setrlimit", lambda _, wanted: limits.append(wanted))
    return limits


def test_a_low_soft_limit_is_raised_and_nothing_said(
    config: NodeConfig, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    limits = set_limit(monkeypatch, 1_024, 524_288)
    assert within_open_files(config) is config
    assert limits[-1] == (524_288, 524_288)
    assert not caplog.records


def test_a_low_hard_limit_leaves_fewer_clients_and_says_what_to_do(
    config: NodeConfig, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    set_limit(monkeypatch, 1_024, 4_096)
    assert within_open_files(config).listeners.connections_max == 1_023
    told = str(caplog.records[0].msg)
    assert told.startswith(
        "open_files_limit_low limit=4096 wanted=10242 connections_max=1023 mqtt_connections_max=0 "
        "sqs_connections_max=0 "
        "hint=raise the limit to 10,242 "
    )


@pytest.mark.parametrize(("limit", "relayed"), [(RESERVED + 4 * 4_096, 4_096), (RESERVED + 2 * 4_096, 1_365)])
def test_a_relayed_connection_counts_as_three_files(limit: int, relayed: int) -> None:
    assert OpenFiles(limit=limit, replicas=0, connections_max=4_096).relayed_connections_left == relayed


@pytest.mark.parametrize(
    ("limit", "mqtt_wanted", "per_port", "mqtt"),
    [
        (524_288, 20_000, 4_096, 20_000),
        (36_000, 20_000, 4_096, 17_566),
        (20_000, 20_000, 2_243, 8_975),
        (20_000, 2_000, 3_987, 2_000),
        (1_024, 20_000, 32, 128),
    ],
)
def test_mqtt_gets_half_of_the_files_or_what_the_other_ports_leave(
    config: NodeConfig, monkeypatch: pytest.MonkeyPatch, limit: int, mqtt_wanted: int, per_port: int, mqtt: int
) -> None:
    ports = {"listeners.kafka_port": 9092, "listeners.amqp_port": 5672, "listeners.mqtt_port": 1883}
    config = with_values(config, {**ports, "mqtt.connections_max": mqtt_wanted})
    set_limit(monkeypatch, 1_024, limit)
    assert (f"{mqtt:,} MQTT connections instead of" in open_files(config).shortage) is (mqtt < mqtt_wanted)
    lowered = within_open_files(config)
    assert (lowered.listeners.connections_max, lowered.mqtt.connections_max) == (per_port, mqtt)
    assert not open_files(lowered).shortage


@pytest.mark.parametrize(
    ("limit", "mqtt_port", "per_port", "mqtt", "sqs", "shared"),
    [
        (524_288, 1883, 4_096, 20_000, 10_000, 30_000),
        (20_000, 1883, 2_243, 6_732, 6_732, 8_978),
        (20_000, 0, 2_243, 20_000, 8_975, 8_975),
        (1_024, 1883, 32, 96, 96, 128),
    ],
)
def test_the_sqs_port_shares_the_files_of_mqtt_and_takes_none_from_the_other_ports(
    config: NodeConfig,
    monkeypatch: pytest.MonkeyPatch,
    *,
    limit: int,
    mqtt_port: int,
    per_port: int,
    mqtt: int,
    sqs: int,
    shared: int,
) -> None:
    ports = {"kafka_port": 9092, "amqp_port": 5672, "mqtt_port": mqtt_port, "sqs_port": 9324}
    set_limit(monkeypatch, 1_024, limit)
    lowered = within_open_files(with_values(config, {f"listeners.{key}": port for key, port in ports.items()}))
    assert lowered.listeners.connections_max == per_port
    assert (lowered.mqtt.connections_max, lowered.sqs.connections_max) == (mqtt, sqs)
    assert (open_files(lowered).shared_connections, open_files(lowered).shortage) == (shared, "")


def test_the_mqtt_and_sqs_ports_together_admit_only_what_fits(
    config: NodeConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    set_limit(monkeypatch, 1_024, 1_024)
    config = within_open_files(with_values(config, {"listeners.mqtt_port": 1883, "listeners.sqs_port": 9324}))
    mqtt, sqs = (Slots[int](section.connections_max) for section in (config.mqtt, config.sqs))
    mqtt.shared = sqs.shared = shared_connections(LiveSettings(config))

    assert sum(map(mqtt.add, range(200))) == 96
    assert sum(map(sqs.add, range(200))) == 32
    mqtt.remove(0)
    mqtt.remove(0)
    assert sum(map(sqs.add, range(200, 400))) == 1
