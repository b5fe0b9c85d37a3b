"""Maps our errors to Kafka's error codes.

Producers and consumers have a handler for each API, and treat a code that it does not expect as fatal, even one that is
retriable elsewhere. Each of their APIs therefore has a table of the codes that it may return. Admin clients pass any
code on to the application, so their APIs use `error_code`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from logcluster.model import errors
from logcluster.model.errors import LogClusterError
from logcluster.protocols.kafka.codec.partitions import Leader

UNKNOWN_SERVER_ERROR: Final = -1
NONE: Final = 0
POLICY_VIOLATION: Final = 44
INVALID_PRODUCER_ID_MAPPING: Final = 49
KAFKA_NUMBERS_MAX: Final = 999
"""Numbers above are ours; no client of Kafka knows them."""
_LIKE: Final[dict[type[LogClusterError], int]] = {
    errors.ShuttingDown: errors.NotLeaderOrFollower.code,
    errors.NotReady: errors.LeaderNotAvailable.code,
    # Clients take "broker not available" for final.
    errors.BrokerNotAvailable: errors.Disconnected.code,
    errors.CorruptLog: errors.StorageFailure.code,
    # Consumers keep their position after both. They retry the first silently, and report the second.
    errors.RemoteStorageUnavailable: errors.StorageFailure.code,
    errors.RemoteDataDamaged: errors.CorruptMessage.code,
    errors.DiskFull: errors.NotEnoughReplicas.code,
    errors.TopicBeingRestored: errors.LeaderNotAvailable.code,
    errors.NotFound: errors.InvalidRequest.code,
    # Another try would have to wait for the end of a retention time: clients give up at once, and show the message.
    errors.StorageQuotaExceeded: POLICY_VIOLATION,
    errors.LimitExceeded: POLICY_VIOLATION,
    errors.QueueFull: POLICY_VIOLATION,
    errors.TopicReadOnly: POLICY_VIOLATION,
}
Kind = type[LogClusterError]
_SUBSTITUTES: Final[dict[Kind, Kind]] = {
    errors.ConcurrentTransactions: errors.CoordinatorLoadInProgress,
    errors.CorruptLog: errors.StorageFailure,
    errors.FencedMemberEpoch: errors.StaleMemberEpoch,
    errors.LimitExceeded: errors.CoordinatorLoadInProgress,
    errors.NonEmptyGroup: errors.UnknownMemberId,
    errors.NotFound: errors.InvalidRequest,
    errors.NotReady: errors.LeaderNotAvailable,
    errors.OffsetNotAvailable: errors.LeaderNotAvailable,
    errors.PartitionNotAssigned: errors.StaleMemberEpoch,
    errors.ProducerFenced: errors.InvalidProducerEpoch,
    errors.RemoteDataDamaged: errors.CorruptMessage,
    errors.RemoteStorageUnavailable: errors.StorageFailure,
    errors.ShuttingDown: errors.NotLeaderOrFollower,
    errors.StaleMemberEpoch: errors.IllegalGeneration,
    errors.TopicBeingRestored: errors.LeaderNotAvailable,
    errors.TransactionAborted: errors.ProducerFenced,
    errors.UnknownTopicId: errors.UnknownTopicOrPartition,
    errors.UnstableOffsetCommit: errors.CoordinatorLoadInProgress,
}
"""The closest error to try next, if an API version does not have the first."""
_IN_EVERY_API: Final = (
    errors.AuthenticationFailed,
    errors.ClusterAuthorizationFailed,
    errors.InvalidRequest,
    errors.UnsupportedVersion,
)


class ErrorCodes:
    """The error codes that clients handle in the responses of one API.

    Args:
        expected: the errors that every version has.
        retry: replaces any other temporary error.
        since: the errors that later versions added, with the first such version.
    """

    def __init__(self, *expected: Kind, retry: Kind, since: Mapping[Kind, int] | None = None) -> None:
        self._retry = retry
        self._since: dict[Kind, int] = {**dict.fromkeys((*_IN_EVERY_API, *expected), 0), **(since or {})}

    def __call__(self, error: LogClusterError | None, version: int = 0) -> int:
        if error is None:
            return NONE
        if errors.InvalidProducerEpoch in self._since and _is_unknown_transactional_id(error):
            return INVALID_PRODUCER_ID_MAPPING  # the client aborts and asks for a new producer ID
        kind: Kind | None = type(error)
        while kind is not None:
            if kind in self._since and version >= self._since[kind]:
                return kind.code
            kind = _SUBSTITUTES.get(kind)
        return self._retry.code if is_temporary(error) else UNKNOWN_SERVER_ERROR


def is_temporary(error: LogClusterError) -> bool:
    """Whether a Kafka client should retry. It cannot report a full disk or pool and still remain usable."""
    return error.retriable or isinstance(error, errors.DiskFull | errors.LimitExceeded)


def _is_unknown_transactional_id(error: LogClusterError) -> bool:
    return isinstance(error, errors.TransactionalIdNotFound) or "expired_id" in error.facts


_TOPIC: Final = (errors.InvalidTopic, errors.TopicAuthorizationFailed, errors.UnknownTopicOrPartition)
_PARTITION: Final = (*_TOPIC, errors.NotLeaderOrFollower, errors.CorruptMessage)
_LEADER_EPOCH: Final = (errors.FencedLeaderEpoch, errors.UnknownLeaderEpoch)
_GROUP: Final = (errors.GroupAuthorizationFailed, errors.InvalidGroupId)
_MEMBER: Final = (*_GROUP, errors.FencedInstanceId, errors.UnknownMemberId)
_CLASSIC_MEMBER: Final = (*_MEMBER, errors.IllegalGeneration, errors.RebalanceInProgress)
_COORDINATOR: Final = (errors.CoordinatorLoadInProgress, errors.NotCoordinator)
_PRODUCER: Final = (
    errors.InvalidProducerEpoch,
    errors.InvalidTransactionState,
    errors.TransactionalIdAuthorizationFailed,
)
_TRANSACTION: Final = (*_COORDINATOR, *_PRODUCER, errors.ConcurrentTransactions)

METADATA_CODES: Final = ErrorCodes(*_TOPIC, retry=errors.LeaderNotAvailable, since={errors.UnknownTopicId: 10})
_PRODUCE_CODES: Final = ErrorCodes(
    *_PARTITION,
    *_PRODUCER,
    errors.InvalidRecord,
    errors.InvalidRequiredAcks,
    errors.InvalidTimestamp,
    errors.LeaderNotAvailable,
    errors.MessageTooLarge,
    errors.NotEnoughReplicasAfterAppend,
    errors.OutOfOrderSequenceNumber,
    errors.UnknownProducerId,
    errors.UnsupportedCompression,
    retry=errors.NotEnoughReplicas,
    since={errors.StorageFailure: 4, errors.UnknownTopicId: 13},
)
FETCH_CODES: Final = ErrorCodes(
    *_PARTITION,
    errors.OffsetOutOfRange,
    retry=errors.NotLeaderOrFollower,
    since={
        errors.StorageFailure: 6,
        **dict.fromkeys(_LEADER_EPOCH, 9),
        errors.OffsetNotAvailable: 11,
        errors.UnknownTopicId: 13,
    },
)
LIST_OFFSETS_CODES: Final = ErrorCodes(
    *_PARTITION,
    errors.LeaderNotAvailable,
    retry=errors.NotLeaderOrFollower,
    since={errors.StorageFailure: 3, **dict.fromkeys(_LEADER_EPOCH, 4), errors.OffsetNotAvailable: 5},
)
LEADER_EPOCH_CODES: Final = ErrorCodes(*_PARTITION, *_LEADER_EPOCH, retry=errors.NotLeaderOrFollower)
FIND_COORDINATOR_CODES: Final = ErrorCodes(
    *_GROUP, errors.TransactionalIdAuthorizationFailed, retry=errors.CoordinatorNotAvailable
)

# Members retry with NOT_COORDINATOR. COORDINATOR_NOT_AVAILABLE is fatal in OffsetFetch for sarama and older Java
# consumers, and makes kafkajs leave its group.
JOIN_GROUP_CODES: Final = ErrorCodes(
    *_MEMBER,
    *_COORDINATOR,
    errors.GroupMaxSizeReached,
    errors.InconsistentGroupProtocol,
    errors.InvalidSessionTimeout,
    errors.RebalanceInProgress,
    retry=errors.NotCoordinator,
    since={errors.MemberIdRequired: 4},
)
CLASSIC_MEMBER_CODES: Final = ErrorCodes(
    *_CLASSIC_MEMBER, errors.InconsistentGroupProtocol, retry=errors.NotCoordinator
)
"""For SyncGroup, Heartbeat and LeaveGroup."""
GROUP_HEARTBEAT_CODES: Final = ErrorCodes(
    *_MEMBER,
    *_COORDINATOR,
    errors.FencedMemberEpoch,
    errors.GroupIdNotFound,
    errors.GroupMaxSizeReached,
    errors.InconsistentGroupProtocol,
    errors.InvalidRegularExpression,
    errors.InvalidTopic,
    errors.TopicAuthorizationFailed,
    errors.UnreleasedInstanceId,
    errors.UnsupportedAssignor,
    retry=errors.CoordinatorNotAvailable,
)
"""For ConsumerGroupHeartbeat and ShareGroupHeartbeat."""
OFFSET_COMMIT_CODES: Final = ErrorCodes(
    *_CLASSIC_MEMBER,
    *_COORDINATOR,
    *_TOPIC,
    errors.OffsetMetadataTooLarge,
    retry=errors.NotCoordinator,
    since={errors.StaleMemberEpoch: 9, errors.UnknownTopicId: 10},
)
OFFSET_FETCH_CODES: Final = ErrorCodes(
    *_GROUP,
    *_COORDINATOR,
    errors.TopicAuthorizationFailed,
    retry=errors.NotCoordinator,
    since={
        errors.UnstableOffsetCommit: 7,
        errors.StaleMemberEpoch: 9,
        errors.UnknownMemberId: 9,
        errors.UnknownTopicId: 10,
    },
)

PRODUCER_ID_CODES: Final = ErrorCodes(retry=errors.CoordinatorLoadInProgress)
"""For InitProducerId without a transactional ID, where there is no coordinator to look for."""
INIT_TRANSACTIONS_CODES: Final = ErrorCodes(
    *_TRANSACTION,
    errors.InvalidTransactionTimeout,
    retry=errors.CoordinatorNotAvailable,
    since={errors.ProducerFenced: 4, errors.TransactionAborted: 5},
)
ADD_PARTITIONS_CODES: Final = ErrorCodes(
    *_TRANSACTION, *_TOPIC, retry=errors.CoordinatorNotAvailable, since={errors.ProducerFenced: 2}
)
ADD_OFFSETS_CODES: Final = ErrorCodes(
    *_TRANSACTION, *_GROUP, retry=errors.CoordinatorNotAvailable, since={errors.ProducerFenced: 2}
)
TXN_OFFSET_COMMIT_CODES: Final = ErrorCodes(
    *_MEMBER,
    *_COORDINATOR,
    *_PRODUCER,
    *_TOPIC,
    errors.IllegalGeneration,
    errors.OffsetMetadataTooLarge,
    retry=errors.NotCoordinator,
    since={errors.TransactionAborted: 4},
)
END_TXN_CODES: Final = ErrorCodes(
    *_TRANSACTION, retry=errors.CoordinatorNotAvailable, since={errors.ProducerFenced: 2, errors.TransactionAborted: 5}
)
_COORDINATOR_ADMIN_CODES: Final = ErrorCodes(
    *_COORDINATOR, errors.UnknownTopicOrPartition, retry=errors.CoordinatorNotAvailable
)
RETRIED_BY_PRODUCERS: Final = frozenset(
    error.code
    for error in (
        errors.LeaderNotAvailable,
        errors.NotEnoughReplicas,
        errors.NotEnoughReplicasAfterAppend,
        errors.NotLeaderOrFollower,
        errors.RequestTimedOut,
        errors.StorageFailure,
        errors.UnknownTopicId,
        errors.UnknownTopicOrPartition,
    )
)
"""The codes after which producers repeat a batch with the same epoch and sequence."""


def coordinator_error_code(error: LogClusterError) -> int:
    """The code for an admin request to a coordinator. Clients retry only the coordinator's own errors."""
    return _COORDINATOR_ADMIN_CODES(error) if is_temporary(error) else error_code(error)


def produce_error_code(error: LogClusterError, version: int = 0) -> int:
    """Kafka's number for an error of a partition that is written to.

    A passing error gets a code that clients retry. After any other, aiokafka commits a transaction without the batch,
    and librdkafka begins a new epoch, in which it stores its batches in doubt again.
    """
    if isinstance(error, errors.Disconnected):
        return errors.NotLeaderOrFollower.code  # the leader changed before the batch was committed: send it again
    if isinstance(error, errors.CorruptMessage) and "crc" not in error.facts:
        return errors.InvalidRecord.code  # clients retry CORRUPT_MESSAGE, which helps only after a checksum failure
    if error_code(error) == POLICY_VIOLATION:
        return POLICY_VIOLATION
    # ablation kafka-overload-is-retried: error_code(error)
    code = _PRODUCE_CODES(error, version)
    # NOT_ENOUGH_REPLICAS promises that nothing was written.
    return errors.RequestTimedOut.code if code == errors.NotEnoughReplicas.code and not error.definite else code


def leader_of(error: LogClusterError | None) -> Leader | None:
    """Who leads a partition, if an error is about that: clients go there at once."""
    if not isinstance(error, errors.NotLeaderOrFollower | errors.FencedLeaderEpoch):
        return None
    leader_id, leader_epoch = error.facts.get("leader_id"), error.facts.get("leader_epoch")
    return Leader(leader_id, leader_epoch) if isinstance(leader_id, int) and isinstance(leader_epoch, int) else None


def error_code(error: LogClusterError) -> int:
    """Kafka's number for an error."""
    kind = type(error)
    known = _LIKE.get(kind)
    if known is not None:
        return known
    if error.code <= KAFKA_NUMBERS_MAX:
        return error.code
    return errors.RequestTimedOut.code if error.retriable else UNKNOWN_SERVER_ERROR


def error_fields(error: LogClusterError | None) -> dict[str, Any]:
    """The fields of an error, where an answer has number and message.

    Without the second the library writes an empty message, which some clients take for one.
    """
    if error is None:
        return {"error_code": NONE, "error_message": None}
    return {"error_code": error_code(error), "error_message": error.message}
