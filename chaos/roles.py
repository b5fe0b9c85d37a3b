"""Roles: whom a fault strikes, bound when it strikes, from what the cluster says then. Another one is one entry."""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from chaos.workloads.amqp import TOPIC_PREFIX as AMQP_TOPIC_PREFIX
from chaos.workloads.sqs.queues import STANDARD_TOPIC, TOPIC_PREFIX as SQS_TOPIC_PREFIX


@dataclass(frozen=True, slots=True)
class ClusterState:
    """What the cluster says of itself at one moment.

    Args:
        leaders: by "topic-partition"; partitions without a leader are left out.
        in_sync: by "topic-partition".
        coordinators: by group.
        outdated: of those that run, who has the code of an earlier version.
        machines: where each broker runs, as far as the cluster knows.
        catalog_id: the coordinator of the catalog of exchanges and queues.
        sessions_leaders: the leader of each partition of MQTT sessions that has one.
    """

    broker_ids: Sequence[int]
    running: Sequence[int]
    leaders: Mapping[str, int] = field(default_factory=dict)
    in_sync: Mapping[str, Sequence[int]] = field(default_factory=dict)
    controller_id: int | None = None
    coordinators: Mapping[str, int] = field(default_factory=dict)
    outdated: Sequence[int] = ()
    machines: Mapping[int, str] = field(default_factory=dict)
    catalog_id: int | None = None
    sessions_leaders: Sequence[int] = ()

    def without(self, spared: Sequence[int]) -> ClusterState:
        """The state in which these brokers have no role."""

        def others(brokers: Sequence[int]) -> list[int]:
            return [broker for broker in brokers if broker not in spared]

        return replace(
            self,
            running=others(self.running),
            leaders={name: broker for name, broker in self.leaders.items() if broker not in spared},
            in_sync={name: others(brokers) for name, brokers in self.in_sync.items()},
            controller_id=None if self.controller_id in spared else self.controller_id,
            coordinators={name: broker for name, broker in self.coordinators.items() if broker not in spared},
            outdated=others(self.outdated),
            catalog_id=None if self.catalog_id in spared else self.catalog_id,
            sessions_leaders=others(self.sessions_leaders),
        )


Bind = Callable[[ClusterState, random.Random], list[int]]


def _leader(state: ClusterState, rng: random.Random) -> list[int]:
    """The leader of a partition drawn by chance, so that who leads more is struck oftener."""
    return [state.leaders[rng.choice(sorted(state.leaders))]] if state.leaders else []


def _follower(state: ClusterState, rng: random.Random) -> list[int]:
    if not state.leaders:
        return []
    name = rng.choice(sorted(state.leaders))
    followers = sorted(set(state.in_sync.get(name, ())) - {state.leaders[name]})
    return [rng.choice(followers)] if followers else []


def _controller(state: ClusterState, rng: random.Random) -> list[int]:
    return [] if state.controller_id is None else [state.controller_id]


def _not_controller(state: ClusterState, rng: random.Random) -> list[int]:
    others = [broker_id for broker_id in state.running if broker_id != state.controller_id]
    return [rng.choice(others)] if others else []


def _not_controller_pair(state: ClusterState, rng: random.Random) -> list[int]:
    others = [broker_id for broker_id in state.running if broker_id != state.controller_id]
    return sorted(rng.sample(others, 2)) if len(others) >= 2 else []


def _coordinator(state: ClusterState, rng: random.Random) -> list[int]:
    return [state.coordinators[rng.choice(sorted(state.coordinators))]] if state.coordinators else []


def _leader_among(topic_prefix: str, state: ClusterState, rng: random.Random) -> list[int]:
    names = sorted(name for name in state.leaders if name.startswith(topic_prefix))
    return [state.leaders[rng.choice(names)]] if names else []


def _catalog(state: ClusterState, rng: random.Random) -> list[int]:
    return [] if state.catalog_id is None else [state.catalog_id]


def _sessions_leader(state: ClusterState, rng: random.Random) -> list[int]:
    return [rng.choice(state.sessions_leaders)] if state.sessions_leaders else []


def _random(state: ClusterState, rng: random.Random) -> list[int]:
    return [rng.choice(sorted(state.running))] if state.running else []


def _machine(state: ClusterState, rng: random.Random) -> list[int]:
    there: dict[str, list[int]] = {}
    for broker_id in sorted(state.running):
        if broker_id in state.machines:
            there.setdefault(state.machines[broker_id], []).append(broker_id)
    return there[rng.choice(sorted(there))] if there else []


def _outdated(state: ClusterState, rng: random.Random) -> list[int]:
    return [rng.choice(sorted(state.outdated))] if state.outdated else []


def _upgraded(state: ClusterState, rng: random.Random) -> list[int]:
    upgraded = sorted(set(state.running) - set(state.outdated))
    return [rng.choice(upgraded)] if upgraded else []


def _all(state: ClusterState, rng: random.Random) -> list[int]:
    return sorted(state.running)


def _majority(state: ClusterState, rng: random.Random) -> list[int]:
    count = len(state.broker_ids) // 2 + 1
    return sorted(rng.sample(sorted(state.running), count)) if len(state.running) >= count else []


def _nobody(state: ClusterState, rng: random.Random) -> list[int]:
    """For faults that strike clients."""
    return []


ROLES: Final[Mapping[str, Bind]] = {
    "leader": _leader,
    "follower": _follower,
    "controller": _controller,
    "not-controller": _not_controller,
    "not-controller-pair": _not_controller_pair,
    "coordinator": _coordinator,
    "amqp-leader": partial(_leader_among, AMQP_TOPIC_PREFIX),
    "sqs-leader": partial(_leader_among, SQS_TOPIC_PREFIX),
    "sqs-standard-leader": partial(_leader_among, STANDARD_TOPIC),
    "catalog": _catalog,
    "sessions-leader": _sessions_leader,
    "random": _random,
    "machine": _machine,
    "outdated": _outdated,
    "upgraded": _upgraded,
    "all": _all,
    "majority": _majority,
    "clients": _nobody,
}
MEANINGS: Final[Mapping[str, str]] = {
    "leader": "the leader of a random partition",
    "follower": "an in-sync follower of a random partition",
    "controller": "the active controller",
    "not-controller": "a broker that is not the active controller",
    "not-controller-pair": "two brokers, neither of which is the active controller",
    "coordinator": "the coordinator of a group that the run's clients use",
    "amqp-leader": "the leader of a queue that the AMQP workloads consume from",
    "sqs-leader": "the leader of a queue of the SQS workloads",
    "sqs-standard-leader": "the leader of the standard queue of the SQS workloads",
    "catalog": "the coordinator of the catalog of exchanges and queues",
    "sessions-leader": "the leader of a random partition of MQTT sessions",
    "random": "any running broker",
    "machine": "all brokers of a random machine (see `machines`)",
    "outdated": "a broker that runs the code of the scenario's release",
    "upgraded": "a broker that runs the current code",
    "all": "every running broker",
    "majority": "a random majority of the brokers",
    "clients": "no broker: the fault affects client processes",
}
"""What `python -m chaos list roles` says of each."""
