"""Safeguards against log divergence: leader epochs, truncation, and fencing of former leaders (P2)."""

from __future__ import annotations

from typing import Final

from logcluster.broker.replication.feed import ReplicaFeed
from logcluster.broker.replication.following import Following
from logcluster.broker.replication.role_changes import RoleChanges
from logcluster.broker.replication.stream import ReplicaStream
from logcluster.core.controller import alter_partitions, partitions
from logcluster.model.epochs import LeaderEpochHistory
from logcluster.sim.ablations.ablation import Ablation
from logcluster.sim.ablations.commit import LOSS
from logcluster.sim.ablations.editing import Edit, Patch

DIVERGENCE: Final = frozenset({"log-divergence", "replicas-differ-at-rest", "offset-reassigned"})
"""How two replicas with different records at one offset show."""

ABLATIONS: Final = (
    Ablation(
        name="truncation-by-epoch",
        safeguard="a follower truncates its log where it diverges from the leader's, not at its high watermark",
        promise="P2",
        source="KIP-101",
        expected=frozenset({"truncation-below-high-watermark"}) | DIVERGENCE | LOSS,
        profile="failover",
        patch=Patch(
            Edit(
                Following.begin,
                "    self._stream.follow(self)\n",
                "    self.truncate_to(self.replica.high_watermark)\n    self._stream.follow(self)\n",
            ),
            Edit(ReplicaFeed._subscribe, "if diverging is not None:", "if False:"),
        ),
    ),
    Ablation(
        name="truncation-before-data",
        safeguard="a follower receives no records until it has truncated those that the leader does not have",
        promise="P2",
        source="KIP-101; Raft paper §5.3",
        expected=DIVERGENCE | LOSS,
        profile="failover",
        patch=Patch(Edit(ReplicaFeed._subscribe, "if diverging is not None:", "if False:")),
    ),
    Ablation(
        name="epoch-in-lookup-reply",
        safeguard=(
            "a leader returns the epoch with its end offset, so that a follower truncates to the largest common epoch"
        ),
        promise="P2",
        source="KIP-279",
        expected=DIVERGENCE | LOSS,
        profile="double-failover",
        patch=Patch(
            Edit(
                LeaderEpochHistory.divergence,
                "    if end is None or (end.leader_epoch >= last_epoch and end.end_offset >= position):\n"
                "        return None\n"
                "    return end\n",
                "    if end is None or end.end_offset >= position:\n"
                "        return None\n"
                "    return EpochEnd(last_epoch, end.end_offset)\n",
            )
        ),
    ),
    Ablation(
        name="deposed-leader-stream",
        safeguard="a follower discards data from a deposed leader and closes that subscription",
        promise="P2",
        source="Kafka's fetch sessions with leader epochs, KIP-320",
        expected=DIVERGENCE | LOSS,
        profile="isolation",
        patch=Patch(
            Edit(
                ReplicaStream._drop_subscription,
                "        self._by_handle.pop(subscription.handle, None)\n",
                "",
            ),
            Edit(ReplicaStream._drop_subscription, "self._to_unsubscribe.append(subscription.handle)", "pass"),
            Edit(ReplicaStream._on_end, "    self._to_unsubscribe.pop()", "    self._by_handle.pop(data.handle, None)"),
        ),
    ),
    Ablation(
        name="stale-leader-fencing",
        safeguard="the controller accepts ISR changes only from the leader of the current epoch",
        promise="P2",
        source="KIP-497; Kafka's AlterPartition",
        expected=frozenset({"isr-divergence", "isr-member-incomplete", "unsafe-election"}) | DIVERGENCE | LOSS,
        profile="isolation",
        patch=Patch(
            Edit(alter_partitions._check, "item.leader_epoch < leader_epoch", "False"),
            Edit(alter_partitions._check, "request.broker_id != before.leader_id", "False"),
            Edit(alter_partitions._check, "item.partition_epoch < partition_epoch", "False"),
            Edit(alter_partitions._check_set, "before.leader_id not in members", "False"),
        ),
    ),
    Ablation(
        name="partition-epoch-check",
        safeguard="the controller accepts an ISR change only if it is based on the committed partition epoch",
        promise="P1",
        source="KIP-497",
        expected=frozenset({"isr-divergence", "isr-member-incomplete"}) | LOSS,
        profile="delays",
        dormant=(
            "a replica that left in the meantime is rejected as fenced or re-registered; the replication core "
            "simulator detects it"
        ),
        patch=Patch(Edit(alter_partitions._check, "item.partition_epoch < partition_epoch", "False")),
    ),
    Ablation(
        name="new-epoch-after-restart",
        safeguard="a restarted leader resumes only in a new epoch, and a broker never leads the same epoch twice",
        promise="P2",
        source="KAFKA-15021; NATS #7567; Raft paper §5.2",
        expected=frozenset({"split-brain"}) | DIVERGENCE | LOSS,
        profile="quick-reboot",
        patch=Patch(
            Edit(
                partitions.change_partition,
                "election.leader_id != before.leader_id\n",
                "election.leader_id not in (None, before.leader_id, *before.last_known_leaders)\n",
            ),
            Edit(RoleChanges._lead, "if is_new and partition.log.", "if False and partition.log."),
        ),
    ),
)
