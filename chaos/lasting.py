"""The scenarios `lasting-*`: one fault stays in force, and the cluster must serve its clients before it is repaired."""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from typing import Any, Final

from chaos.scenario import Bounds, Clients, Fault, Scenario, Topic
from logcluster.client.client import connect
from logcluster.config.sections import GroupsSection

WARM_UP_S: Final = 8.0
FAULT_S: Final = 25.0
PAUSE_S_MAX: Final = 10.0
FREEZE_S: Final = 10.0
TOPIC: Final = "orders"
PARTITIONS: Final = 12
"""A hash places each queue's state. With this many, some queue depends on a given link in about 96 % of runs."""


def _fault(kind: str, role: str, *, lasts_s: float = FAULT_S, **options: Any) -> Fault:
    return Fault(kind=kind, role=role, at_s=WARM_UP_S, lasts_s=lasts_s, options=options)


FAULTS: Final[Mapping[str, tuple[str, Fault]]] = {
    "controller-port": (
        "the active controller's lane port drops its peers' packets",
        _fault("firewall", "controller", lane_only=True),
    ),
    "broker-port": (
        "a non-controller's lane port rejects its peers",
        _fault("firewall", "not-controller", lane_only=True, reject=True),
    ),
    "cut-link": ("the link between two non-controllers is cut", _fault("cut-link", "not-controller-pair")),
    "rejected-node": ("a leader and its peers reject each other", _fault("firewall", "leader", reject=True)),
    "large-packets": (
        "large packets between a leader and its peers are dropped",
        _fault("firewall", "leader", above_bytes=1_400),
    ),
    "hung-syncs": ("a leader's syncs hang", _fault("slow-disk", "leader", delay_ms=3_600_000, syncs_only=True)),
    "slow-syncs": ("a leader's syncs take 2 s", _fault("slow-disk", "leader", delay_ms=2_000, syncs_only=True)),
    "frozen-leader": ("a leader is frozen", _fault("pause", "leader")),
}
GRPC_FAULTS: Final = ("rejected-node", "frozen-leader")
"""These also run with gRPC clients, which the simulator lacks. In both, the leader does not learn of its successor."""


def lasting_scenarios() -> dict[str, Scenario]:
    """The scenarios for `FAULTS` and `GRPC_FAULTS`, and one to which the cluster must not react; by name."""
    progress = Bounds(pause_s_max=PAUSE_S_MAX, acked_records_min=100)
    scenarios = [
        _scenario(name, f"{text}; writes and queues must resume within {PAUSE_S_MAX:.0f} s", fault, progress)
        for name, (text, fault) in FAULTS.items()
    ]
    scenarios += [
        _scenario(f"{name}-grpc", f"as lasting-{name}, with gRPC clients", FAULTS[name][1], progress, carrier="grpc")
        for name in GRPC_FAULTS
    ]
    no_harm = _scenario(
        "frozen-cluster",
        f"all nodes are frozen for {FREEZE_S:.0f} s; no leader epoch may change",
        _fault("pause", "all", lasts_s=FREEZE_S),
        Bounds(keeps_leaders=True, acked_records_min=100),
    )
    return {scenario.name: scenario for scenario in [*scenarios, no_harm]}


def _scenario(name: str, description: str, fault: Fault, bounds: Bounds, *, carrier: str = "lane") -> Scenario:
    return Scenario(
        name=f"lasting-{name}",
        description=description,
        duration_s=WARM_UP_S + FAULT_S + 2.0,
        settings={"groups": {"partitions": GroupsSection().partitions}},  # development clusters have fewer
        topics={TOPIC: Topic(partitions=PARTITIONS, config={"min.insync.replicas": "2"})},
        clients=_clients(carrier),
        stopped_before_proofs=["append", "probe"],
        proofs=[Clients(workload="queue-check", options={"topic": TOPIC, "records_min": 100})],
        faults=[fault],
        bounds=bounds,
    )


def _clients(carrier: str) -> list[Clients]:
    """A steady load on every partition, with the library's default timeouts instead of the suite's shorter ones."""
    parameters = inspect.signature(connect).parameters
    timeouts = {
        name: parameters[name].default
        for name in ("connect_timeout_ms", "request_timeout_ms", "topic_wait_ms", "metadata_age_ms_max")
    }
    producer = {
        "rate": 60,
        "burst_records_max": 2,
        "named_probability": 1.0,
        "delivery_timeout_ms": 120_000,
        "compression": "none",
        "size_bytes_min": 2_000,  # every record fills a packet
        "size_bytes_max": 4_000,
    }
    worker = {
        "topic": TOPIC,
        "visit_ms": 86_400_000,  # reopening the queue could hide a stall
        "keep_probability": 0.0,
        "handling_ms_max": 0,
    }
    return [
        Clients(workload="append", options={"carrier": carrier, **timeouts, **producer}),
        Clients(workload="queue", options={"carrier": carrier, **timeouts, **worker}),
    ]
