"""Describes the replicas of the replica manager as protobuf messages for the admin service."""

from __future__ import annotations

from collections.abc import Sequence

from logcluster.broker.metadata.move_watch import MoveStatus, MoveWatch
from logcluster.broker.replication.partition import Partition
from logcluster.broker.replication.replica import Replica
from logcluster.broker.replication.replica_manager import ReplicaManager
from logcluster.broker.replication.sizes import total_size_bytes
from logcluster.broker.requests.metadata import LogDirectory
from logcluster.model.ids import TopicIdPartition
from logcluster.runtime.clock import Clock
from logcluster.runtime.loop_budget import in_turns
from logcluster.wire.gen.logcluster.v1 import admin_pb2 as pb
from logcluster.wire.move_messages import write_move


class HostedReplicas:
    """The replicas of this broker, for `DescribeReplicas` and `DeleteRecords`."""

    def __init__(self, manager: ReplicaManager, clock: Clock) -> None:
        self._manager = manager
        self._clock = clock
        self.moves = MoveWatch(manager, clock)

    async def describe_replicas(self, topics: Sequence[str]) -> list[pb.ReplicaStatus]:
        """Replicas of these topics, or of all when none is named, by topic and partition."""
        wanted = frozenset(topics)
        chosen = [partition for partition in self._manager.partitions if not wanted or partition.topic in wanted]
        replicas: list[pb.ReplicaStatus] = []
        async for some in in_turns(chosen, self._clock):
            replicas.extend(map(self._status, some))
        return sorted(replicas, key=lambda replica: (replica.topic, replica.partition))

    async def describe_moves(self, topics: Sequence[str], *, led_only: bool) -> list[pb.OngoingReassignment]:
        """The cluster's moves in progress, of all topics when none is named."""
        wanted = frozenset(topics)
        moves: list[pb.OngoingReassignment] = []
        async for some in in_turns(self.moves.partitions(), self._clock):
            moves.extend(
                _ongoing(status)
                for status in map(self.moves.status, some)
                if status and (not wanted or status.topic in wanted) and (status.progress or not led_only)
            )
        return moves

    def log_directory(self) -> LogDirectory:
        """Where the replicas are."""
        logs = self._manager.log_manager
        logs.space.measure()
        return LogDirectory(
            path=logs.directory,
            disk_bytes=logs.space.disk_bytes,
            free_bytes=logs.space.free_bytes,
            is_failed=logs.failure is not None,
        )

    def stray_directories(self) -> list[str]:
        """Logs on disk whose topic the metadata does not know; they are never deleted by themselves."""

        def is_known(key: TopicIdPartition) -> bool:
            return key.topic_id in self._manager.image.topics

        return [log.directory_name for log in self._manager.log_manager.strays(is_known)]

    async def delete_records(self, topic: str, partition: int, before_offset: int | None) -> int:
        """Move the log start of a partition led here; returns the new one.

        Raises:
            NotLeaderOrFollower, OffsetOutOfRange: it is not led here; the offset is beyond the high watermark.
            Disconnected, RequestTimedOut: the new start is not known to be replicated.
        """
        start_offset = self._manager.delete_records(topic, partition, before_offset)
        await self._manager.commit_deletions(topic, partition)
        return start_offset

    def _status(self, partition: Partition) -> pb.ReplicaStatus:
        log = partition.log
        status = pb.ReplicaStatus(
            topic=partition.topic_partition.topic,
            partition=partition.topic_partition.partition,
            topic_id=partition.topic_id_partition.topic_id,
            is_leader=partition.leader is not None,
            leader_epoch=-1 if partition.leader_epoch is None else partition.leader_epoch,
            log_start_offset=partition.replica.start_offset,
            log_end_offset=log.log_end_offset,
            flushed_offset=log.flushed_offset,
            high_watermark=partition.high_watermark,
            size_bytes=log.size_bytes,
            state="online" if log.failure is None else "failed",
            producer_count=len(partition.producers),
            remote=_remote_status(partition.replica) if partition.replica.is_tiered else None,
        )
        leader = partition.leader
        if leader is not None:
            now_ms = self._clock.monotonic_ms()
            status.followers.extend(
                pb.FollowerStatus(
                    broker_id=remote.broker_id,
                    log_end_offset=remote.log_end_offset,
                    lag_ms=-1 if remote.last_caught_up_ms is None else max(0, now_ms - remote.last_caught_up_ms),
                    in_sync=remote.broker_id in leader.in_sync_replicas,
                )
                for remote in leader.remotes.values()
            )
        return status


def _remote_status(replica: Replica) -> pb.RemoteLogStatus:
    remote, start_offset = replica.remote, replica.start_offset
    status = pb.RemoteLogStatus(
        local_start_offset=max(start_offset, replica.log.log_start_offset),
        end_offset=max(start_offset, remote.end_offset),
        total_size_bytes=total_size_bytes(replica),
    )
    if start_offset < remote.end_offset:
        status.size_bytes, status.segment_count = remote.size_bytes, remote.segment_count
        status.manifest = remote.manifest
    if replica.remote_reads is not None:
        for kind, error in replica.remote_reads.problems(replica):
            status.problems.add(kind=kind, message=error.message, hint=error.hint)
    return status


def _ongoing(status: MoveStatus) -> pb.OngoingReassignment:
    partition, progress = status.partition, status.progress
    return pb.OngoingReassignment(
        topic=status.topic,
        partition=partition.partition,
        topic_id=partition.topic_id,
        partition_epoch=partition.partition_epoch,
        move=write_move(partition.move),
        leader_id=partition.leader_id,
        progress=None if progress is None else pb.MoveProgress(**progress._asdict()),
        stall_reason=status.stall_reason,
    )
