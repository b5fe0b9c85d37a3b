"""Safeguards against corruption and unrequested deletion (P8)."""

from __future__ import annotations

from typing import Final

from logcluster.broker.controller import sessions
from logcluster.broker.replication import replicated_batches
from logcluster.broker.replication.following import Following
from logcluster.broker.replication.hosted import HostedPartitions
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.role_changes import RoleChanges
from logcluster.core.replication.leader import LeaderState
from logcluster.sim.ablations.ablation import Ablation
from logcluster.sim.ablations.commit import LOSS
from logcluster.sim.ablations.editing import Edit, Patch
from logcluster.sim.ablations.history import DIVERGENCE
from logcluster.storage import batch_scan, log_read, log_retention
from logcluster.storage.log_manager import LogManager
from logcluster.storage.recovery import LogRecovery

CORRUPTION: Final = frozenset({"corrupt-value"}) | DIVERGENCE
"""How damaged bytes show that were taken for records."""

ABLATIONS: Final = (
    Ablation(
        name="replica-checksum",
        safeguard="a replica verifies every batch that it serves from disk or receives from the leader",
        promise="P8",
        source="Ganesan et al., FAST 2017",
        expected=CORRUPTION | frozenset({"partition-not-readable", "undrained"}),
        profile="bit-flips",
        patch=Patch(
            Edit(replicated_batches.check_replicated, "not check_crc(data, position, header)", "False"),
            Edit(log_read._damage, "check_crc(chunk, cursor, header)", "True"),
            Edit(batch_scan.pass_sound, "crc32c(data[position + ATTRIBUTES_POSITION : following]) != crc", "False"),
        ),
    ),
    Ablation(
        name="recovery-checksum",
        safeguard="recovery verifies every batch above the recovery point and truncates a torn tail",
        promise="P8",
        source="Pillai et al., OSDI 2014 (torn writes)",
        expected=CORRUPTION | LOSS,
        profile="torn-writes",
        patch=Patch(Edit(LogRecovery._scan_file, "verify=True", "verify=False")),
    ),
    Ablation(
        name="middle-corruption-quarantine",
        safeguard="corruption in the middle of a log takes the replica out of service; the log is not truncated",
        promise="P8",
        source="NATS #7549; Alagappan et al., FAST 2018 (protocol-aware recovery)",
        expected=frozenset({"restart-lost-records", "truncation-below-high-watermark"}) | LOSS,
        profile="bit-flips",
        patch=Patch(
            Edit(LogRecovery._judge, "    problem = scan.problem or", "    return\n    problem = scan.problem or"),
            Edit(LogRecovery.run, "if log.log_end_offset < (self._context.recovery_point or 0):", "if False:"),
        ),
    ),
    Ablation(
        name="topic-id-in-directories",
        safeguard="a log belongs to a topic id, so a topic recreated under the same name never gets the old records",
        promise="P8",
        source="KIP-516",
        expected=frozenset({"resurrection", "topic-resurrection", "phantom", "inconsistent-offsets"}) | DIVERGENCE,
        profile="restarts",
        dormant="no simulated client recreates a topic under a name that it deleted",
        patch=Patch(
            Edit(
                HostedPartitions.delete_removed_topics,
                "if stored.topic_id in image.deleted_topic_ids:",
                "if stored.topic_id in image.deleted_topic_ids "
                "and not image.topic_by_name(stored.topic_partition.topic):",
            ),
            Edit(
                HostedPartitions.delete_topic,
                "    for index in topic.partitions:\n",
                "    if self.image.topic_by_name(topic.name) is not None:\n        return\n"
                "    for index in topic.partitions:\n",
            ),
            Edit(
                LogManager.get_or_create,
                "    log = self._logs.get(key)\n",
                "    log = self._logs.get(key)\n"
                "    for other in list(self._logs.values()):\n"
                "        if log is None and other.topic_partition == topic_partition:\n"
                "            log = self._logs[key] = self._logs.pop(other.topic_id_partition)\n"
                "            log.topic_id, log.topic_id_partition = topic_id, key\n",
            ),
        ),
    ),
    Ablation(
        name="deletion-by-tombstone",
        safeguard="a log is deleted only for a committed deletion, never because it is absent from the metadata",
        promise="P8",
        source="NATS #7556",
        expected=frozenset({"restart-lost-records", "truncation-below-high-watermark", "durability-gap"}) | LOSS,
        profile="restarts",
        patch=Patch(
            Edit(
                RoleChanges.on_metadata,
                "if own_epoch is None or own is None or own.broker_epoch != own_epoch:",
                "if own_epoch is None:",
            ),
            Edit(
                HostedPartitions.delete_removed_topics,
                "        log.warning(",
                "        self.delete(stray.topic_id_partition)\n        log.warning(",
            ),
            Edit(sessions.CommittedTail.after, "len(found) >= MESSAGE_ENTRIES_MAX", "len(found) >= 1"),
        ),
    ),
    Ablation(
        name="retention-below-high-watermark",
        safeguard="retention deletes only committed records",
        promise="P1",
        source="KAFKA-5413; Kafka's UnifiedLog.deletableSegments",
        expected=frozenset({"head-skip", "high-watermark-beyond-log-end"}) | LOSS,
        profile="last-replica",
        dormant=(
            "retention may delete these records once they are committed, and no invariant checks the log start offset"
        ),
        patch=Patch(Edit(log_retention.count_deletable, "segment.next_offset > high_watermark or ", "")),
    ),
    Ablation(
        name="reserve-for-others",
        safeguard=(
            "user writes stop before the disk is full; the rest is reserved for the quorum, coordinators and deletions"
        ),
        promise="P10",
        source="KIP-112, which treats a full disk as a failed disk",
        expected=frozenset({"reserve-taken"}),
        profile="full-disks",
        patch=Patch(
            Edit(Leadership._take_room, "space.take(size_bytes) >= _FULL", "False"),
            Edit(Following.append, "replica.space.take(len(data)) is _NO_ROOM", "False"),
        ),
    ),
    Ablation(
        name="full-follower-leaves",
        safeguard="a follower with a full disk is removed from the ISR at the next write",
        promise="P10",
        source="KIP-16, whose lag timeout would block all writes until it expires",
        expected=frozenset({"partition-not-writable"}),
        profile="full-disks",
        dormant="writes resume after the lag timeout, and every disk has free space at the end of a run",
        patch=Patch(Edit(LeaderState._is_in_time, "if remote.room is DiskSpaceLevel.NONE:", "if False:")),
    ),
    Ablation(
        name="retention-by-last-write",
        safeguard="a segment with an implausible largest timestamp ages from its last write",
        promise="P8",
        source="Redpanda #9820; KAFKA-6482 and KIP-937",
        expected=frozenset({"retention-stopped"}),
        dormant=(
            "few runs put a wrong timestamp on records that expire within the run; the scenario `clock-ahead` forces it"
        ),
        patch=Patch(
            Edit(log_retention.newest_ms, "if is_plausible(segments[0].max_timestamp_ms, now_ms):", "if True:")
        ),
    ),
)
