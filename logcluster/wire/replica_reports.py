"""Converts the reports of replicas in a broker's heartbeat to and from protobuf."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.replica_reports import ReplicaReport
from logcluster.wire.gen.logcluster.internal.v1 import controller_pb2 as pb


def reports_to_pb(reports: Mapping[TopicIdPartition, ReplicaReport]) -> list[pb.ReplicaReport]:
    """Convert reports to messages."""
    return [
        pb.ReplicaReport(
            topic_id=key.topic_id,
            partition=key.partition,
            leader_epoch=report.partition_leader_epoch,
            end_offset=report.end_offset,
            high_watermark=report.high_watermark,
            epochs=[epoch for epoch, _ in report.leader_epochs],
            epoch_start_offsets=[start for _, start in report.leader_epochs],
            verified=report.is_verified,
            refuses=report.refuses,
            holds_leader_log=report.holds_leader_log,
        )
        for key, report in reports.items()
    ]


def reports_from_pb(messages: Iterable[pb.ReplicaReport]) -> dict[tuple[TopicId, int], ReplicaReport]:
    """Convert messages to reports, by topic ID and partition."""
    return {
        (TopicId(message.topic_id), message.partition): ReplicaReport(
            partition_leader_epoch=message.leader_epoch,
            end_offset=message.end_offset,
            high_watermark=message.high_watermark,
            leader_epochs=tuple(zip(message.epochs, message.epoch_start_offsets, strict=False)),
            is_verified=message.verified,
            refuses=message.refuses,
            holds_leader_log=message.holds_leader_log,
        )
        for message in messages
    }
