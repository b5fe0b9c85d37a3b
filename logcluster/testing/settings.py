"""The configuration of brokers that run in a test's process."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Final

from logcluster import config
from logcluster.config.node import NodeConfig
from logcluster.model.errors import InvalidConfig
from logcluster.testing.devcluster.layout import NodePorts, Settings
from logcluster.testing.network import HOST

BROKER_COUNT: Final = 3
"""The brokers that host replicas and vote. Any further one is a gateway."""
_DAY_MS: Final = 24 * 60 * 60 * 1000

DEFAULTS: Final[Mapping[str, object]] = {
    # The brokers share the interpreter lock with the test, which may hold it for long. A kill is noticed without these.
    "quorum.election_timeout_ms": 2_000,
    "broker.session_timeout_ms": 10_000,
    # Tests move the clock on purpose.
    "node.clock_jump_grace_ms": 0,
    # These run on real time but judge by the advanced clock, so their effect would depend on the test's duration.
    "broker.retention_check_interval_ms": _DAY_MS,
    # The first use of a feature creates its internal topic.
    "groups.partitions": 1,
    "transactions.partitions": 1,
    "queues.partitions": 1,
    "schedules.partitions": 1,
    "groups.initial_rebalance_delay_ms": 0,
    "scrub.enabled": False,
    "metrics.enabled": False,
}
_FIXED: Final = (
    "cluster.id",
    "data.dir",
    "external.",
    "listeners.host",
    "listeners.advertised_host",
    "listeners.grpc_port",
    "listeners.lane_port",
    "listeners.http_port",
    "listeners.kafka_port",
    "listeners.amqp_port",
    "listeners.mqtt_port",
    "listeners.sqs_port",
    "node.id",
    "node.roles",
    "node.gateway",
    "node.process",
    "quorum.voters",
    "quorum.standby",
    "tls.",
)


def node_configs(
    ports: Sequence[NodePorts],
    *,
    cluster_id: str,
    settings: Settings,
    kafka: bool,
    amqp: bool = False,
    mqtt: bool = False,
    sqs: bool = False,
) -> list[NodeConfig]:
    """Return the configuration of each broker.

    Raises:
        InvalidConfig: a setting is unknown, has an invalid value, or cannot be changed.
    """
    shared = {
        **DEFAULTS,
        **_flattened(settings),
        "cluster.id": cluster_id,
        "data.dir": "/logcluster-in-memory",
        "listeners.host": HOST,
        "quorum.voters": [f"{node_id}@{HOST}:{own.lane}" for node_id, own in enumerate(ports[:BROKER_COUNT])],
    }
    configs = []
    for node_id, own in enumerate(ports):
        values = {
            **shared,
            "node.id": node_id,
            "listeners.grpc_port": own.grpc,
            "listeners.lane_port": own.lane,
            "listeners.http_port": own.http,
            "listeners.kafka_port": own.kafka if kafka else 0,
            "listeners.amqp_port": own.amqp if amqp else 0,
            "listeners.mqtt_port": own.mqtt if mqtt else 0,
            "listeners.sqs_port": own.sqs if sqs else 0,
        }
        if node_id >= BROKER_COUNT:
            values |= {"node.gateway": True, "node.roles": ["broker"]}
        # For strings, numbers, booleans and lists of them, JSON is TOML.
        overrides = [f"{key}={json.dumps(value, ensure_ascii=False, default=str)}" for key, value in values.items()]
        configs.append(config.load(None, overrides))
    return configs


def _flattened(settings: Settings) -> dict[str, object]:
    given: object = settings
    if not isinstance(given, Mapping) or not all(isinstance(values, Mapping) for values in given.values()):
        raise InvalidConfig(
            f"settings must be given as {{section: {{key: value}}}}, not {settings!r}",
            hint='for example: {"groups": {"partitions": 3}}',
        )
    flat = {f"{section}.{key}": value for section, values in settings.items() for key, value in values.items()}
    for name in flat:
        if name.startswith(_FIXED):
            raise InvalidConfig(
                f"{name} cannot be set for a cluster in the test's process",
                hint="use `logcluster.testing.Cluster`, whose brokers are separate processes",
            )
    return flat
