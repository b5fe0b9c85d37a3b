"""The backup state service: the cut of a backup, and the export and import of the coordinators' state."""

from __future__ import annotations

from typing import Any

from logcluster.broker.requests.backup_state import AttemptId, BackupStateRequests, MarkedPartition
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.rpc.callers import caller_of
from logcluster.rpc.deadlines import remaining_ms
from logcluster.wire.cloud_queues import definition_from_proto, definition_to_proto
from logcluster.wire.gen.logcluster.v1 import backup_state_pb2 as pb, backup_state_pb2_grpc
from logcluster.wire.status import error_detail

Context = Any
"""`grpc.aio.ServicerContext`, or the lane's equivalent."""


class BackupStateServicer(backup_state_pb2_grpc.BackupStateServiceServicer):
    """Serves `BackupStateService`; backup_state.proto describes the methods."""

    def __init__(self, requests: BackupStateRequests) -> None:
        self._requests = requests

    async def KeepCut(self, request: pb.KeepCutRequest, context: Context) -> pb.KeepCutResponse:  # noqa: N802
        compacted = {_partition(item): item for item in request.compacted}
        overtaken = self._requests.keep(
            caller_of(context),
            request.cut_id,
            checked_topics=request.topics if request.checks_leaders else None,
            compacted=[(partition, item.end_offset) for partition, item in compacted.items()],
            is_exporting=request.is_exporting,
        )
        return pb.KeepCutResponse(overtaken=[compacted[partition] for partition in overtaken])

    async def HoldRecords(  # noqa: N802
        self, request: pb.HoldRecordsRequest, context: Context
    ) -> pb.HoldRecordsResponse:
        offsets = None if request.holds_all else {_partition(item): item.start_offset for item in request.partitions}
        self._requests.hold_records(caller_of(context), request.hold_id, offsets)
        return pb.HoldRecordsResponse()

    async def HoldCoordinators(  # noqa: N802
        self, request: pb.HoldCoordinatorsRequest, context: Context
    ) -> pb.HoldCoordinatorsResponse:
        await self._requests.hold(caller_of(context), _attempt(request.attempt), request.hold_ms)
        return pb.HoldCoordinatorsResponse()

    async def MarkPartitions(  # noqa: N802
        self, request: pb.MarkPartitionsRequest, context: Context
    ) -> pb.MarkPartitionsResponse:
        self._requests.mark(caller_of(context), _attempt(request.attempt))
        return pb.MarkPartitionsResponse()

    async def ReleaseCoordinators(  # noqa: N802
        self, request: pb.ReleaseCoordinatorsRequest, context: Context
    ) -> pb.ReleaseCoordinatorsResponse:
        marks = self._requests.release(caller_of(context), _attempt(request.attempt))
        return pb.ReleaseCoordinatorsResponse(
            partitions=map(_marked, marks.partitions), metadata_offset=marks.metadata_offset, time_ms=marks.time_ms
        )

    async def ReadCutMetadata(  # noqa: N802
        self, request: pb.ReadCutMetadataRequest, context: Context
    ) -> pb.ReadCutMetadataResponse:
        records = self._requests.read_metadata(caller_of(context), _attempt(request.attempt), request.page)
        return pb.ReadCutMetadataResponse(records=records)

    async def ReadCutState(  # noqa: N802
        self, request: pb.ReadCutStateRequest, context: Context
    ) -> pb.ReadCutStateResponse:
        page = await self._requests.read_state(
            caller_of(context), _attempt(request.attempt), _partition(request), request.start_key, request.kinds
        )
        records = [pb.StateRecord(key=key, value=value) for key, value in page.records]
        return pb.ReadCutStateResponse(records=records, next_key=page.next_key)

    async def EndCut(self, request: pb.EndCutRequest, context: Context) -> pb.EndCutResponse:  # noqa: N802
        self._requests.end(caller_of(context), _attempt(request.attempt), ends_lease=request.ends_lease)
        return pb.EndCutResponse()

    async def ImportState(  # noqa: N802
        self, request: pb.ImportStateRequest, context: Context
    ) -> pb.ImportStateResponse:
        entities = [[(record.key, record.value) for record in entity.records] for entity in request.entities]
        results = await self._requests.import_state(
            caller_of(context),
            request.topic,
            entities,
            standby_source=request.standby_source,
            timeout_ms=remaining_ms(context),
        )
        return pb.ImportStateResponse(
            results=[
                pb.ImportStateResult(
                    error=None if result.error is None else error_detail(result.error),
                    coordinator_id=result.coordinator_id,
                )
                for result in results
            ]
        )

    async def ClearState(self, request: pb.ClearStateRequest, context: Context) -> pb.ClearStateResponse:  # noqa: N802
        await self._requests.clear_state(
            caller_of(context),
            request.topic,
            request.partition,
            standby_source=request.standby_source,
            timeout_ms=remaining_ms(context),
        )
        return pb.ClearStateResponse()

    async def FindDeletedTopics(  # noqa: N802
        self, request: pb.FindDeletedTopicsRequest, context: Context
    ) -> pb.FindDeletedTopicsResponse:
        return pb.FindDeletedTopicsResponse(
            topic_ids=self._requests.find_deleted(caller_of(context), request.topic_ids)
        )

    async def ExportCloudQueues(  # noqa: N802
        self, request: pb.ExportCloudQueuesRequest, context: Context
    ) -> pb.ExportCloudQueuesResponse:
        entries = await self._requests.export_cloud_queues(caller_of(context), request.after_name)
        return pb.ExportCloudQueuesResponse(queues=map(definition_to_proto, entries))

    async def ImportCloudQueue(  # noqa: N802
        self, request: pb.ImportCloudQueueRequest, context: Context
    ) -> pb.ImportCloudQueueResponse:
        await self._requests.import_cloud_queue(
            caller_of(context), definition_from_proto(request.queue), standby_source=request.standby_source
        )
        return pb.ImportCloudQueueResponse()


def _attempt(message: pb.CutAttempt) -> AttemptId:
    return AttemptId(message.cut_id, message.number)


def _partition(message: pb.CutPartition | pb.ReadCutStateRequest) -> TopicIdPartition:
    return TopicIdPartition(TopicId(message.topic_id), message.partition)


def _marked(marked: MarkedPartition) -> pb.CutPartition:
    return pb.CutPartition(
        topic_id=marked.partition.topic_id,
        partition=marked.partition.partition,
        leader_epoch=marked.leader_epoch,
        start_offset=marked.start_offset,
        end_offset=marked.end_offset,
        removed_tombstones_end=marked.removed_tombstones.offset,
        removed_tombstones_ms=marked.removed_tombstones.passed_ms,
        boundary_offsets=marked.boundary_offsets,
    )
