"""Safeguards of the metadata quorum. Five are test settings of the Raft core, with which nodes are built here."""

from __future__ import annotations

from typing import Final

from logcluster.core.raft import following, state
from logcluster.node.quorum import raft_config
from logcluster.sim.ablations.ablation import Ablation
from logcluster.sim.ablations.commit import LOSS
from logcluster.sim.ablations.editing import Edit, Patch
from logcluster.storage.raft_store import RaftStore

DISAGREEMENT: Final = frozenset(
    {
        "split-brain",
        "epoch-regression",
        "metadata-divergence",
        "metadata-regression",
        "raft-log-matching",
        "raft-leader-completeness",
        "raft-commit-not-durable",
    }
)
"""How two truths about the metadata show."""


def _core(name: str, also: str = "") -> Patch:
    """A node builds its quorum with this safeguard of the core off, and `also` set: what lets the loss show sooner."""
    return Patch(
        Edit(
            raft_config,
            "check_quorum_ms=timeout_ms * 3 // 2,",
            f"check_quorum_ms=timeout_ms * 3 // 2, ablations=frozenset({{{name!r}}}),{also}",
        )
    )


ABLATIONS: Final = (
    Ablation(
        name="vote-persistence",
        safeguard="a vote is synced to disk before the response is sent",
        promise="P2",
        source="Raft paper §5.1, figure 2",
        expected=DISAGREEMENT,
        profile="votes",
        patch=_core("vote-persistence"),
    ),
    Ablation(
        name="log-freshness",
        safeguard="a voter votes only for a candidate whose log is at least as up to date as its own",
        promise="P2",
        source="Raft paper §5.4.1",
        expected=DISAGREEMENT,
        profile="quorum",
        patch=_core("log-freshness"),
    ),
    Ablation(
        name="single-changes",
        safeguard="a voter's lost disk is removed from the voter set before its replacement is added",
        promise="P2",
        source="Raft dissertation §4.1",
        expected=DISAGREEMENT,
        profile="quorum",
        dormant="the lost disk must reappear within moments; tests of the Raft core cover both voter sets",
        patch=_core("single-changes"),
    ),
    Ablation(
        name="own-term-change",
        safeguard="a leader changes the voters only after it has committed an entry of its own term",
        promise="P2",
        source='Ongaro, "bug in single-server membership changes", raft-dev 2015',
        expected=DISAGREEMENT,
        profile="quorum",
        dormant="two leaders must start a voter change at nearly the same time; a test of the Raft core covers it",
        patch=_core("own-term-change"),
    ),
    Ablation(
        name="own-term-commit",
        safeguard="a leader commits only entries of its own term by counting replicas",
        promise="P2",
        source="Raft paper §5.4.2, figure 8",
        expected=DISAGREEMENT,
        profile="figure-eight",
        dormant="a leader's first entry is replicated together with older ones; the Raft core simulator detects it",
        patch=_core("own-term-commit", " append_entries_max=1,"),
    ),
    Ablation(
        name="append-durability",
        safeguard="an entry counts towards a commit only when it is on disk",
        promise="P1",
        source="Raft paper §5.1; NATS #7567",
        expected=DISAGREEMENT,
        profile="quorum",
        patch=_core("append-durability"),
    ),
    Ablation(
        name="resigned-restart",
        safeguard="a restarted leader does not resume its old term",
        promise="P2",
        source="Raft paper §5.2; KAFKA-15021",
        expected=DISAGREEMENT,
        profile="quorum",
        patch=_core("resigned-restart"),
    ),
    Ablation(
        name="quorum-store-sync",
        safeguard="the quorum's term, vote and entries are synced to disk",
        promise="P1",
        source="NATS #7564, #7567",
        expected=DISAGREEMENT,
        profile="power-loss",
        patch=Patch(Edit(RaftStore.save, "sync=True", "sync=False")),
    ),
    Ablation(
        name="append-consistency-check",
        safeguard="a follower appends entries only if the preceding entry matches the leader's",
        promise="P2",
        source="Raft paper §5.3, log matching",
        expected=DISAGREEMENT,
        profile="quorum",
        patch=Patch(Edit(following.on_append_request, "own_term != request.prev_log_term", "False")),
    ),
    Ablation(
        name="own-entry-before-serving",
        safeguard="a new leader serves requests only after it has applied an entry of its own term",
        promise="P2",
        source="Raft paper §8; Redpanda #5090",
        expected=DISAGREEMENT | LOSS | frozenset({"core-check"}),
        profile="quorum",
        patch=Patch(
            Edit(
                state.ReplicaState.is_ready_leader,
                "isinstance(self.role, Leader) and self.role.noop_index <= self.applied_index",
                "isinstance(self.role, Leader)",
            )
        ),
    ),
)
