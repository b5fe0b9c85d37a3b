"""Safeguards that Apache Kafka clients rely on: response order, classic groups, and pre-KIP-890 transactions."""

from __future__ import annotations

from typing import Final

from logcluster.api.kafka.connection import KafkaConnection
from logcluster.core.coordinators.groups import classic, classic_joining
from logcluster.core.coordinators.groups.classic_rounds import Rounds
from logcluster.core.coordinators.transactions.coordinator import TransactionCoordinator
from logcluster.sim.ablations.ablation import Ablation
from logcluster.sim.ablations.editing import Edit, Patch
from logcluster.sim.ablations.groups import ZOMBIE
from logcluster.sim.ablations.transactions import HALF, HANGING

ABLATIONS: Final = (
    Ablation(
        name="kafka-answer-order",
        safeguard="responses on a connection are sent in request order",
        promise="P4",
        source="Kafka's protocol guide, on the network",
        expected=frozenset({"kafka-protocol"}),
        profile="kafka",
        patch=Patch(
            Edit(
                KafkaConnection._answer,
                "    if self._open[0] is not exchange:\n        return\n",
                "    self._open.remove(exchange)\n    self._open.insert(0, exchange)\n",
            )
        ),
    ),
    Ablation(
        name="classic-commit-fence",
        safeguard="a member of a classic group commits only in the current generation",
        promise="P6",
        source="KAFKA-5600",
        expected=ZOMBIE,
        profile="kafka",
        patch=Patch(
            Edit(
                classic.check_committer,
                '_generation(group, request.member_id or "", request.instance_id, request.member_epoch)',
                "pass",
            )
        ),
    ),
    Ablation(
        name="classic-leader-assigns",
        safeguard="members of a classic group wait until the group leader has sent the assignment",
        promise="P6",
        source="Kafka's client-side assignment proposal",
        expected=frozenset({"group-behind"}),
        profile="kafka",
        patch=Patch(Edit(classic.sync, "if member_id == generation.leader_id:", "if True:")),
    ),
    Ablation(
        name="classic-new-assignment",
        safeguard="an assignment is valid for one generation; the next generation starts without one",
        promise="P6",
        source="Kafka's client-side assignment proposal",
        expected=frozenset({"group-behind", "double-ownership"}),
        profile="kafka",
        patch=Patch(
            Edit(
                classic_joining.complete,
                "group_epoch=epoch, empty_since_ms",
                "group_epoch=epoch, assignment_epoch=epoch, empty_since_ms",
            )
        ),
    ),
    Ablation(
        name="classic-round-is-whole",
        safeguard="a join phase completes when all members have joined or the rebalance timeout has expired",
        promise="P6",
        source="KIP-62",
        expected=frozenset({"group-behind", "handled-again"}),
        profile="kafka",
        dormant="a missing member is evicted, cannot commit, and rejoins, which only costs time",
        patch=Patch(
            Edit(
                Rounds.round_due_ms,
                "if is_complete else self.round.deadline_ms",
                "if self.round.joined else self.round.deadline_ms",
            )
        ),
    ),
    Ablation(
        name="aborted-epoch-is-over",
        safeguard="an abort that the producer did not request bumps the producer epoch",
        promise="P5",
        source="KIP-98",
        expected=HALF,
        profile="kafka",
        patch=Patch(
            Edit(
                TransactionCoordinator.abort_because,
                "_following(value.producer, None)",
                "_next_in_epoch(value.producer)",
            )
        ),
    ),
    Ablation(
        name="announced-partitions-only",
        safeguard=(
            "a batch from a producer that keeps its epoch is rejected unless the partition was added to the transaction"
        ),
        promise="P5",
        source="KIP-890",
        expected=HALF | HANGING,
        profile="kafka",
        dormant="simulated clients reinitialize after an unknown outcome, and the new epoch fences late requests",
        patch=Patch(Edit(TransactionCoordinator.verify, "if not is_part:", "if False:")),
    ),
)
