"""Converts the remote logs of tiered partitions to and from protobuf."""

from __future__ import annotations

from logcluster.core.metadata.records import RemoteLogRecord
from logcluster.model.ids import TopicId
from logcluster.model.tiering.remote_log import RemoteLog
from logcluster.wire.gen.logcluster.internal.v1 import records_pb2 as pb


def remote_log_to_pb(remote_log: RemoteLog) -> pb.RemoteLog:
    return pb.RemoteLog(
        start_offset=remote_log.start_offset,
        revision=remote_log.revision,
        end_offset=remote_log.end_offset,
        last_leader_epoch=remote_log.last_leader_epoch,
        size_bytes=remote_log.size_bytes,
        segment_count=remote_log.segment_count,
        manifest=remote_log.manifest,
        max_timestamp_ms=remote_log.max_timestamp_ms,
    )


def remote_log_from_pb(message: pb.RemoteLog) -> RemoteLog:
    return RemoteLog(
        start_offset=message.start_offset,
        revision=message.revision,
        end_offset=message.end_offset,
        last_leader_epoch=message.last_leader_epoch,
        size_bytes=message.size_bytes,
        segment_count=message.segment_count,
        manifest=message.manifest,
        max_timestamp_ms=message.max_timestamp_ms if message.HasField("max_timestamp_ms") else None,
    )


def remote_log_record_to_pb(record: RemoteLogRecord) -> pb.RemoteLogRecord:
    return pb.RemoteLogRecord(
        topic_id=record.topic_id, partition=record.partition, remote_log=remote_log_to_pb(record.remote_log)
    )


def remote_log_record_from_pb(message: pb.RemoteLogRecord) -> RemoteLogRecord:
    return RemoteLogRecord(
        topic_id=TopicId(message.topic_id),
        partition=message.partition,
        remote_log=remote_log_from_pb(message.remote_log),
    )
