"""The limits on the fields of clients' requests. `message_steps` applies them before a request is parsed.

They bound the work of converting a request. A handler may have a lower limit, which it shares with other protocols.
"""

from __future__ import annotations

from typing import Any, Final

from logcluster.model.limits import (
    ACCESS_KEYS_PER_USER_MAX,
    LIST_ENTRIES_MAX,
    MESSAGE_FIELDS_MAX,
    METADATA_BATCH_RECORDS_MAX,
    PARTITIONS_PER_CLUSTER_MAX,
    PARTITIONS_PER_REQUEST_MAX,
    ROLES_PER_USER_MAX,
    TEXT_SIZE_BYTES_MAX,
)

PUBLIC_PACKAGE: Final = "logcluster.v1"

_LONG_LISTS: Final = {
    # Topics whose permissions are checked in one step.
    2 * LIST_ENTRIES_MAX: """
        Subscription.topics DescribeQueueRequest.topics ListQueuesRequest.topics DeleteQueueRequest.topics
    """,
    # For each of the users in an import.
    2 * METADATA_BATCH_RECORDS_MAX: "CreateUserRequest.verifiers CreateUserRequest.old_verifiers",
    ACCESS_KEYS_PER_USER_MAX * METADATA_BATCH_RECORDS_MAX: "CreateUserRequest.access_keys",
    # Partitions, what is said of each, and topics, which may have one partition each.
    PARTITIONS_PER_REQUEST_MAX: """
        ProduceRequest.partitions FetchRequest.partitions ListOffsetsRequest.partitions
        GetEpochEndOffsetsRequest.partitions GetMetadataRequest.topics
        NewTopic.config NewTopic.assignments ElectLeadersRequest.partitions AlterReassignmentsRequest.partitions
        ListReassignmentsRequest.topics DeleteRecordsRequest.partitions DescribeReplicasRequest.topics
        Assignment.topics TopicPartitions.partitions CommitOffsetsRequest.offsets
        FetchOffsetsRequest.topics DeleteOffsetsRequest.topics
        SubscribeRequest.acknowledgements
        OpenQueueSessionRequest.held SettleRecordsRequest.partitions PartitionSettlements.settlements
        KeepCutRequest.topics FindDeletedTopicsRequest.topic_ids DescribeUsersRequest.names
        DeleteRetainedMessagesRequest.topics PreparedRecords.batches
    """,
    # Their handlers count them first. With a lower limit, ordinary small requests would have to be measured.
    4 * LIST_ENTRIES_MAX: """
        SendRequest.records SendBatchesRequest.batches SettleRequest.actions TransactRequest.receipts
        AppendOnceRequest.records
    """,
    # Above the limits of `Transact`, which reports those in its response.
    150_000: "TransactRequest.outputs TopicRecords.records TransactRequest.acknowledgements",
    # Numbers for each of those, and what a backup or a worker cannot divide among requests.
    max(PARTITIONS_PER_CLUSTER_MAX, ROLES_PER_USER_MAX * METADATA_BATCH_RECORDS_MAX): """
        ReplicaAssignment.broker_ids Reassignment.target Settlement.offsets HeldRecords.ranges
        OutgoingBatch.deliver_at_ms AppendBatchesRequest.producer_ids CreateUserRequest.roles SealedAccessKey.seals
        KeepCutRequest.compacted HoldRecordsRequest.partitions CutPartition.boundary_offsets StateEntity.records
    """,
    # The limits of their batches apply.
    MESSAGE_FIELDS_MAX: "RecordList.records Record.headers OutgoingRecord.headers",
}
ENTRIES_MAX: Final = {f"{PUBLIC_PACKAGE}.{name}": most for most, names in _LONG_LISTS.items() for name in names.split()}
"""For the lists that may have more than `LIST_ENTRIES_MAX` entries."""

_LONG_TEXTS: Final = """
    Record.key Record.value Header.key Header.value OutgoingRecord.key OutgoingRecord.value RoutedMessage.body
    PartitionProduce.batch EncodedRecords.data PreparedBatch.batch AppendBatchesRequest.batches
    StateRecord.key StateRecord.value
    Settlement.error Settlement.reason Settlement.traceback ReceiptAction.reason ReceiptAction.traceback
    CloseConnectionRequest.reason
"""
LONG_TEXTS: Final = frozenset(f"{PUBLIC_PACKAGE}.{name}" for name in _LONG_TEXTS.split())
"""Records, which have the limits of their topics, and texts that their handlers cut."""


def entries_max_of(field: Any) -> int:
    """The limit for a list or map. It covers all occurrences of the field in one request."""
    return ENTRIES_MAX.get(field.full_name, LIST_ENTRIES_MAX)


def size_bytes_max_of(field: Any) -> int | None:
    """The limit for one string or bytes value, or None if only the size of a request limits it."""
    return None if field.full_name in LONG_TEXTS else TEXT_SIZE_BYTES_MAX
