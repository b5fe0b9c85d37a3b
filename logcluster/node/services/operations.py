"""The permission that each RPC requires. It also distinguishes the services for nodes from those for clients.

Client requests are authorized in `broker.requests`, where the topic or group is known. Requests of nodes concern
no single resource, so `guard` authorizes them once per connection.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.admin.catalog import PERMISSIONS as ADMIN_PERMISSIONS
from logcluster.model.caller import Caller

_BY_SERVICE: Final[Mapping[str, Mapping[str, Operation]]] = {
    "logcluster.v1.DataService": {
        "Produce": Operation.WRITE_TOPIC,
        "ProduceStream": Operation.WRITE_TOPIC,
        "Fetch": Operation.READ_TOPIC,
        "FetchStream": Operation.READ_TOPIC,
        "ListOffsets": Operation.DESCRIBE_TOPIC,
        "GetEpochEndOffsets": Operation.DESCRIBE_TOPIC,
        "InitProducerId": Operation.IDEMPOTENT_WRITE,
    },
    "logcluster.v1.MetadataService": {
        "GetMetadata": Operation.CONNECT,
        "DescribeQuorum": Operation.SEE_STATUS,
        "GetNodeStatus": Operation.SEE_STATUS,
    },
    "logcluster.v1.AuthenticationService": {
        "Authenticate": Operation.AUTHENTICATE,
        "WhoAmI": Operation.AUTHENTICATE,
    },
    "logcluster.v1.GroupService": {
        "FindCoordinators": Operation.DESCRIBE_GROUP,
        "Heartbeat": Operation.READ_GROUP,
        "WatchMembership": Operation.READ_GROUP,
        "CommitOffsets": Operation.READ_GROUP,
        "FetchOffsets": Operation.DESCRIBE_GROUP,
        "DeleteOffsets": Operation.DELETE_GROUP,
        "ListGroups": Operation.CONNECT,
        "DescribeGroups": Operation.DESCRIBE_GROUP,
        "DeleteGroups": Operation.DELETE_GROUP,
        "ListGroupEvents": Operation.DESCRIBE_GROUP,
    },
    "logcluster.v1.TransactionService": {
        "FindTransactionCoordinators": Operation.DESCRIBE_TRANSACTIONAL_ID,
        "InitTransactions": Operation.WRITE_TRANSACTIONAL_ID,
        "EndTransaction": Operation.WRITE_TRANSACTIONAL_ID,
        "ListTransactions": Operation.CONNECT,
        "DescribeTransactions": Operation.DESCRIBE_TRANSACTIONAL_ID,
        "AbortTransaction": Operation.ALTER_CLUSTER,
        "PrepareTransaction": Operation.WRITE_TRANSACTIONAL_ID,
        "DescribePreparedTransaction": Operation.WRITE_TRANSACTIONAL_ID,
        "EndPreparedTransaction": Operation.WRITE_TRANSACTIONAL_ID,
        "ListPreparedTransactions": Operation.CONNECT,
        "WatchPreparedTransactions": Operation.WRITE_TRANSACTIONAL_ID,
    },
    "logcluster.v1.QueueService": {
        "OpenQueueSession": Operation.READ_GROUP,
        "AcquireRecords": Operation.READ_GROUP,
        "SettleRecords": Operation.READ_GROUP,
        "DescribeQueue": Operation.DESCRIBE_GROUP,
        "PeekQueue": Operation.READ_GROUP,
        "DecideRecords": Operation.ALTER_GROUP,
        "PurgeQueue": Operation.ALTER_GROUP,
        "ListQueues": Operation.CONNECT,
        "DeleteQueue": Operation.DELETE_GROUP,
        "ResetQueue": Operation.READ_GROUP,
    },
    "logcluster.v1.LeaseService": {
        "ReceiveLeases": Operation.READ_GROUP,
        "DeleteLeases": Operation.READ_GROUP,
        "ChangeLeases": Operation.READ_GROUP,
        "AppendOnce": Operation.WRITE_TOPIC,
    },
    "logcluster.v1.MessagingService": {
        # These check their topics, groups and transactional IDs after the caller is admitted.
        "OpenProducer": Operation.CONNECT,
        "Send": Operation.CONNECT,
        "SendBatches": Operation.CONNECT,
        "Subscribe": Operation.CONNECT,
        "Receive": Operation.CONNECT,
        "Settle": Operation.CONNECT,
        "Transact": Operation.CONNECT,
        "CreateTopic": Operation.CONNECT,
        "DescribeTopic": Operation.CONNECT,
        "DescribeLag": Operation.CONNECT,
    },
    "logcluster.v1.ScheduleService": {
        "FindScheduleCoordinators": Operation.DESCRIBE_TOPIC,
        "ScheduleRecords": Operation.WRITE_TOPIC,
        "CancelSchedules": Operation.WRITE_TOPIC,
        "ListSchedules": Operation.READ_TOPIC,
        "FindRecurringCoordinator": Operation.CONNECT,
        "CreateRecurringSchedule": Operation.WRITE_TOPIC,
        # These three check the topic of each schedule after they have found it.
        "DescribeRecurringSchedule": Operation.CONNECT,
        "ListRecurringSchedules": Operation.CONNECT,
        "DeleteRecurringSchedule": Operation.CONNECT,
    },
    "logcluster.v1.RoutingService": {
        "ListDefinitions": Operation.CONNECT,
        "CreateVirtualHost": Operation.ALTER_CLUSTER,
        "DeleteVirtualHost": Operation.ALTER_CLUSTER,
        "ChangePolicies": Operation.ALTER_CLUSTER,
        "ListConnections": Operation.DESCRIBE_CLUSTER,
        "CloseConnection": Operation.ALTER_CLUSTER,
        # These check the ACLs of each entry after the caller is admitted to its virtual host.
        "CountQueues": Operation.CONNECT,
        "DeclareExchange": Operation.CONNECT,
        "DeleteExchange": Operation.CONNECT,
        "DeclareNamedQueue": Operation.CONNECT,
        "DeleteNamedQueue": Operation.CONNECT,
        "PurgeNamedQueue": Operation.CONNECT,
        "PublishMessage": Operation.CONNECT,
        "GetMessages": Operation.CONNECT,
        "Bind": Operation.CONNECT,
        "Unbind": Operation.CONNECT,
    },
    "logcluster.v1.MqttService": {
        "FindMqttShards": Operation.CONNECT,
        "ListMqttSessions": Operation.DESCRIBE_CLUSTER,
        "DescribeMqttSession": Operation.DESCRIBE_CLUSTER,
        "DeleteMqttSession": Operation.ALTER_CLUSTER,
        # These two check the ACLs of each MQTT topic.
        "ListRetainedMessages": Operation.CONNECT,
        "DeleteRetainedMessages": Operation.CONNECT,
    },
    "logcluster.v1.RestoreService": {
        "AppendBatches": Operation.ALTER_CLUSTER,
    },
    "logcluster.v1.BackupStateService": {
        "KeepCut": Operation.ALTER_CLUSTER,
        "HoldCoordinators": Operation.ALTER_CLUSTER,
        "MarkPartitions": Operation.ALTER_CLUSTER,
        "ReleaseCoordinators": Operation.ALTER_CLUSTER,
        "ReadCutMetadata": Operation.ALTER_CLUSTER,
        "ReadCutState": Operation.ALTER_CLUSTER,
        "EndCut": Operation.ALTER_CLUSTER,
        "ImportState": Operation.ALTER_CLUSTER,
        "ExportCloudQueues": Operation.ALTER_CLUSTER,
        "ClearState": Operation.ALTER_CLUSTER,
        "FindDeletedTopics": Operation.ALTER_CLUSTER,
        "HoldRecords": Operation.ALTER_CLUSTER,
        "ImportCloudQueue": Operation.ALTER_CLUSTER,
    },
    "logcluster.internal.v1.NodeService": {
        "Probe": Operation.ACT_AS_NODE,
    },
    "logcluster.internal.v1.CatalogService": {
        "ChangeCatalog": Operation.ACT_AS_NODE,
        "FollowCatalog": Operation.ACT_AS_NODE,
    },
    "logcluster.internal.v1.UsageService": {
        "ReportUsage": Operation.ACT_AS_NODE,
    },
    "logcluster.internal.v1.ReplicationService": {
        "Replicate": Operation.ACT_AS_NODE,
    },
    "logcluster.internal.v1.LightQueueService": {
        "PublishToLightQueues": Operation.ACT_AS_NODE,
        "EndLightTransaction": Operation.ACT_AS_NODE,
        "CountLightQueue": Operation.ACT_AS_NODE,
    },
    "logcluster.internal.v1.LeaderLeaseService": {
        "StartLeases": Operation.ACT_AS_NODE,
        "AwaitAvailable": Operation.ACT_AS_NODE,
        "SettleLeases": Operation.ACT_AS_NODE,
        "PeekVisible": Operation.ACT_AS_NODE,
        "CountUnfinished": Operation.ACT_AS_NODE,
        "PurgeUnfinished": Operation.ACT_AS_NODE,
        "AppendUnique": Operation.ACT_AS_NODE,
        "ApplyActions": Operation.ACT_AS_NODE,
        "AcceptLeases": Operation.ACT_AS_NODE,
        "AbandonLeases": Operation.ACT_AS_NODE,
        "ReportWorkers": Operation.ACT_AS_NODE,
    },
    "logcluster.internal.v1.MqttShardService": {
        "AttachMqttListener": Operation.ACT_AS_NODE,
        "ReadMqttLog": Operation.ACT_AS_NODE,
        "FindRetained": Operation.ACT_AS_NODE,
        "FindShareMembers": Operation.ACT_AS_NODE,
        "ReleaseMqttLog": Operation.ACT_AS_NODE,
    },
    "logcluster.internal.v1.ScrubService": {
        "VerifyReplica": Operation.ACT_AS_NODE,
    },
    "logcluster.internal.v1.TieringService": {
        "ProbeObject": Operation.ACT_AS_NODE,
    },
    "logcluster.internal.v1.RaftService": {
        "Vote": Operation.ACT_AS_NODE,
        "AppendEntries": Operation.ACT_AS_NODE,
        "InstallSnapshot": Operation.ACT_AS_NODE,
        "TimeoutNow": Operation.ACT_AS_NODE,
        "Census": Operation.ACT_AS_NODE,
    },
    "logcluster.internal.v1.ControllerService": {
        "RegisterBroker": Operation.ACT_AS_NODE,
        "BrokerSession": Operation.ACT_AS_NODE,
        "AlterPartitions": Operation.ACT_AS_NODE,
        "CommitRemoteLog": Operation.ACT_AS_NODE,
        "AllocateProducerIds": Operation.ACT_AS_NODE,
        "CreateInternalTopic": Operation.ACT_AS_NODE,
    },
    "logcluster.internal.v1.TransactionCoordinatorService": {
        "AddToTransaction": Operation.ACT_AS_NODE,
        "ReportRefusals": Operation.ACT_AS_NODE,
    },
    "logcluster.internal.v1.ConsumeService": {
        "Link": Operation.ACT_AS_NODE,
        "AwaitAttachments": Operation.ACT_AS_NODE,
    },
    "logcluster.internal.v1.QueueStateService": {
        "ReadQueueState": Operation.ACT_AS_NODE,
        "WriteQueueState": Operation.ACT_AS_NODE,
        "ListPartitionQueues": Operation.ACT_AS_NODE,
        "PeekQueueProgress": Operation.ACT_AS_NODE,
    },
    "logcluster.internal.v1.QueueBoundaryService": {"CheckBoundary": Operation.ACT_AS_NODE},
    "logcluster.internal.v1.TransactionParticipantService": {
        "WriteMarkers": Operation.ACT_AS_NODE,
        "EndOffsets": Operation.ACT_AS_NODE,
        "EndSettlements": Operation.ACT_AS_NODE,
        "FindBatches": Operation.ACT_AS_NODE,
    },
}

OPERATIONS: Final[Mapping[str, Operation]] = {
    **{
        f"/{service}/{method}": operation
        for service, methods in _BY_SERVICE.items()
        for method, operation in methods.items()
    },
    **ADMIN_PERMISSIONS,
}
"""The permission of each RPC, by its path. Admin operations declare their own."""


def guard(access: Access) -> Callable[[Caller, str], None]:
    """What a listener asks before a caller's first call of a method; raises what `Access.check` raises."""

    def check(caller: Caller, method: str) -> None:
        if OPERATIONS.get(method, Operation.ACT_AS_NODE) is Operation.ACT_AS_NODE:
            access.check(caller, Operation.ACT_AS_NODE)

    return check
