"""Raises the cluster's feature level once every node supports the new level.

Brokers report their highest supported level when they register and in heartbeats, and voters in every response to
their leader. The level is raised to the highest that all nodes support, and only while all are reachable, because an
unreachable node might return with any version. The level never decreases, so a node that does not support the
current level is rejected when it registers, before it can do any harm.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from logcluster.core.controller.requests import (
    NodeFeatureLevel,
    RegisterBroker,
    Result,
    UpgradeCluster,
    UpgradeClusterResult,
)
from logcluster.core.controller.sessions import BrokerSessions
from logcluster.core.controller.state import ControllerState
from logcluster.core.metadata.records import FeatureLevelRecord
from logcluster.model.errors import InvalidRequest, UnsupportedVersion
from logcluster.model.probes import probe

VOTER_SILENCE_MS_MAX: Final = 1_500
"""A voter that is silent for longer than this, and than three heartbeat intervals, counts as away."""

VoterLevels = Mapping[int, int | None]
"""The newest level that each voter knows; None for one that is away."""


class Voters:
    """The capabilities that voters last reported. Every voter keeps them, and the leader uses them."""

    def __init__(self, *, heartbeat_interval_ms: int = 0) -> None:
        self._silence_ms_max = max(VOTER_SILENCE_MS_MAX, 3 * heartbeat_interval_ms)
        self._heard: dict[int, tuple[int, int]] = {}
        self._demanding: set[int] = set()

    def heard(self, node_id: int, feature_level_max: int, *, demands_proof_of_nodes: bool = False, now_ms: int) -> None:
        """Note an answer of a voter."""
        self._heard[node_id] = (feature_level_max, now_ms)
        if demands_proof_of_nodes:
            self._demanding.add(node_id)
        else:
            self._demanding.discard(node_id)

    def demands_proof(self, node_id: int, *, now_ms: int) -> bool | None:
        """Whether a voter lets only nodes do what is for nodes; None when it has been silent."""
        return None if self.level_of(node_id, now_ms=now_ms) is None else node_id in self._demanding

    def level_of(self, node_id: int, *, now_ms: int) -> int | None:
        """The newest level that a voter knows; None when it has been silent."""
        feature_level_max, heard_ms = self._heard.get(node_id, (0, None))
        return None if heard_ms is None or now_ms - heard_ms > self._silence_ms_max else feature_level_max


class Upgrades:
    """Handles all requests about the feature level. The handlers only read the state.

    Args:
        feature_level_max: the highest level that this version supports.
    """

    def __init__(self, state: ControllerState, sessions: BrokerSessions, *, feature_level_max: int) -> None:
        self._state = state
        self._sessions = sessions
        self._known = feature_level_max

    def check_registration(self, request: RegisterBroker) -> None:
        """Refuse a broker that could not read the metadata.

        Raises:
            UnsupportedVersion: it is too old.
        """
        feature_level = self._state.image.feature_level
        if request.feature_level_max >= feature_level:
            return
        probe("controller.register.refused_too_old")
        raise UnsupportedVersion(
            f"node {request.broker_id} runs a version of logcluster that is too old for this cluster: it supports "
            f"feature level {request.feature_level_max}, but the cluster is at level {feature_level}",
            hint="install the version that the other nodes run; `logcluster broker describe` shows it",
            feature_level=feature_level,
        )

    def is_due(self, voters: VoterLevels) -> bool:
        """Could the level rise now?"""
        return self._state.image.feature_level < self._known and self._reachable(self._nodes(voters)) is not None

    def upgrade(self, request: UpgradeCluster) -> Result:
        """Raise the level to the newest that every node knows.

        Raises:
            InvalidRequest: a node knows no newer level than the present one, or is away; never when only validating.
        """
        nodes = self._nodes(request.voters)
        present = self._state.image.feature_level
        reachable = self._reachable(nodes)
        hindrance = self._hindrance(nodes) if reachable is None and present < self._known else ""
        if hindrance and not request.validate_only:
            raise InvalidRequest(hindrance, hint="upgrade or start these nodes, then try again")
        response = UpgradeClusterResult(
            feature_level=present,
            feature_level_next=present if reachable is None else reachable,
            feature_level_max=self._known,
            nodes=nodes,
            hindrance=hindrance,
        )
        if reachable is None or request.validate_only:
            return Result(records=(), response=response)
        probe("controller.feature_level.raised")
        return Result(records=(FeatureLevelRecord(feature_level=reachable),), response=response)

    def _reachable(self, nodes: tuple[NodeFeatureLevel, ...]) -> int | None:
        """The newest level that every node knows, if it is above the present one."""
        levels = [node.feature_level_max or 0 for node in nodes]
        # ablation feature-level-of-all: self._known
        reachable = min([self._known, *levels])
        return reachable if reachable > self._state.image.feature_level else None

    def _nodes(self, voters: VoterLevels) -> tuple[NodeFeatureLevel, ...]:
        brokers = self._state.image.brokers
        nodes: list[NodeFeatureLevel] = []
        for node_id in sorted({*brokers, *voters}):
            levels: list[int | None] = []
            if node_id in brokers:
                session = self._sessions.get(node_id)
                is_here = session is not None and session.is_connected
                levels.append(session.feature_level_max if session is not None and is_here else None)
            if node_id in voters:
                levels.append(voters[node_id])
            known = [level for level in levels if level is not None]
            nodes.append(
                NodeFeatureLevel(
                    node_id=node_id,
                    is_broker=node_id in brokers,
                    is_voter=node_id in voters,
                    feature_level_max=min(known) if len(known) == len(levels) else None,
                )
            )
        return tuple(nodes)

    def _hindrance(self, nodes: tuple[NodeFeatureLevel, ...]) -> str:
        present = self._state.image.feature_level
        away = [str(node.node_id) for node in nodes if node.feature_level_max is None]
        old = [str(node.node_id) for node in nodes if node.feature_level_max == present]
        reasons = []
        if old:
            reasons.append(f"an older version is running on {_named(old)}")
        if away:
            reasons.append(f"the version of {_named(away)} is unknown (not reachable from the controller)")
        return f"the cluster stays at feature level {present}: {'; '.join(reasons)}"


def _named(node_ids: list[str]) -> str:
    return f"node{'s' if len(node_ids) > 1 else ''} {', '.join(node_ids)}"
