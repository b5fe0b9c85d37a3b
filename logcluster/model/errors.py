"""The error tree that brokers and clients share.

    LogClusterError
    |- RequestError       the request is invalid or not permitted
    |- StaleEpochError    the sender's metadata is outdated: refresh it and retry
    |- FencedError        a newer instance has taken over, or an identity is invalid
    |- UnavailableError   temporary; the same request may succeed later
    |- OverloadedError    a limit or quota was reached
    |- CorruptionError    corrupt data, in transit or on disk
    `- InternalError      a bug

Each class has Kafka's error code where one exists; other codes start at 1001. Three flags determine how a client
reacts: `retriable`, `definite` (promise P9) and `refresh_metadata`. Programs read `facts` and never parse the message.

The first paragraph of a class docstring is the default message. The docstrings and default hints are also the source
of docs/reference/errors.md.
"""

from __future__ import annotations

from logcluster.model.backup_errors import (
    BackupDamaged as BackupDamaged,
    BackupRefused as BackupRefused,
    BackupStoreFailed as BackupStoreFailed,
    TopicBeingRestored as TopicBeingRestored,
)
from logcluster.model.data_errors import (
    CorruptLog as CorruptLog,
    CorruptMessage as CorruptMessage,
    StorageFailure as StorageFailure,
    UndecodableRecord as UndecodableRecord,
)
from logcluster.model.error_families import (
    CorruptionError as CorruptionError,
    FencedError as FencedError,
    InternalError as InternalError,
    LogClusterError as LogClusterError,
    OverloadedError as OverloadedError,
    RequestError as RequestError,
    StaleEpochError as StaleEpochError,
    UnavailableError as UnavailableError,
)
from logcluster.model.group_errors import (
    CoordinatorLoadInProgress as CoordinatorLoadInProgress,
    CoordinatorNotAvailable as CoordinatorNotAvailable,
    FencedInstanceId as FencedInstanceId,
    FencedMemberEpoch as FencedMemberEpoch,
    GroupIdNotFound as GroupIdNotFound,
    GroupMaxSizeReached as GroupMaxSizeReached,
    GroupSubscribedToTopic as GroupSubscribedToTopic,
    IllegalGeneration as IllegalGeneration,
    InconsistentGroupProtocol as InconsistentGroupProtocol,
    InvalidGroupId as InvalidGroupId,
    InvalidRegularExpression as InvalidRegularExpression,
    InvalidSessionTimeout as InvalidSessionTimeout,
    MemberIdRequired as MemberIdRequired,
    NonEmptyGroup as NonEmptyGroup,
    NotCoordinator as NotCoordinator,
    OffsetMetadataTooLarge as OffsetMetadataTooLarge,
    PartitionNotAssigned as PartitionNotAssigned,
    RebalanceInProgress as RebalanceInProgress,
    StaleMemberEpoch as StaleMemberEpoch,
    UnknownMemberId as UnknownMemberId,
    UnreleasedInstanceId as UnreleasedInstanceId,
    UnsupportedAssignor as UnsupportedAssignor,
)
from logcluster.model.move_errors import (
    InvalidReplicaAssignment as InvalidReplicaAssignment,
    NoReassignmentInProgress as NoReassignmentInProgress,
)
from logcluster.model.queue_errors import (
    FencedQueueState as FencedQueueState,
    InconsistentQueueOrder as InconsistentQueueOrder,
    InvalidQueueSessionEpoch as InvalidQueueSessionEpoch,
    InvalidReceipt as InvalidReceipt,
    InvalidRecordState as InvalidRecordState,
    LeaseExpired as LeaseExpired,
    QueueNotFound as QueueNotFound,
    QueueSessionNotFound as QueueSessionNotFound,
    QueueStalled as QueueStalled,
    ScheduleAlreadyExists as ScheduleAlreadyExists,
    ScheduleChanged as ScheduleChanged,
    ScheduleLimitReached as ScheduleLimitReached,
    ScheduleNotFound as ScheduleNotFound,
)
from logcluster.model.rights_errors import (
    AuthenticationFailed as AuthenticationFailed,
    ClusterAuthorizationFailed as ClusterAuthorizationFailed,
    GroupAuthorizationFailed as GroupAuthorizationFailed,
    IllegalSaslState as IllegalSaslState,
    LimitExceeded as LimitExceeded,
    StorageQuotaExceeded as StorageQuotaExceeded,
    TopicAuthorizationFailed as TopicAuthorizationFailed,
    TransactionalIdAuthorizationFailed as TransactionalIdAuthorizationFailed,
    UnacceptableCredential as UnacceptableCredential,
    UnsupportedSaslMechanism as UnsupportedSaslMechanism,
    UserExists as UserExists,
    UserNotFound as UserNotFound,
)
from logcluster.model.routing.errors import (
    ExchangeNotFound as ExchangeNotFound,
    PreconditionFailed as PreconditionFailed,
    QueueFull as QueueFull,
    QueueInExclusiveUse as QueueInExclusiveUse,
    QueueLocked as QueueLocked,
    ReservedName as ReservedName,
    VirtualHostNotFound as VirtualHostNotFound,
)
from logcluster.model.standby.errors import (
    StandbyDiverged as StandbyDiverged,
    StandbyFenced as StandbyFenced,
    StandbyRefused as StandbyRefused,
    TopicReadOnly as TopicReadOnly,
)
from logcluster.model.tiering.errors import (
    RemoteDataDamaged as RemoteDataDamaged,
    RemoteStorageUnavailable as RemoteStorageUnavailable,
)
from logcluster.model.transaction_errors import (
    ConcurrentTransactions as ConcurrentTransactions,
    InvalidTransactionState as InvalidTransactionState,
    InvalidTransactionTimeout as InvalidTransactionTimeout,
    ProducerFenced as ProducerFenced,
    TransactionAborted as TransactionAborted,
    TransactionalIdNotFound as TransactionalIdNotFound,
    TransactionCoordinatorFenced as TransactionCoordinatorFenced,
    UnstableOffsetCommit as UnstableOffsetCommit,
)


class UnknownTopicOrPartition(RequestError):
    """The topic or partition does not exist, or the broker has not yet learned that it was created."""

    code = 3
    retriable = True
    definite = True
    refresh_metadata = True
    default_hint = "create the topic with `logcluster topic create NAME`, or check the name with `logcluster topic ls`"


class UnknownTopicId(RequestError):
    """No topic has this id. The topic was deleted, and may have been recreated with the same name."""

    code = 100
    retriable = True
    definite = True
    refresh_metadata = True
    default_hint = "refresh the metadata to get the current topic id"


class InvalidTopic(RequestError):
    """The topic name is invalid or reserved."""

    code = 17
    retriable = False
    definite = True
    default_hint = "use 1 to 249 characters from a-z A-Z 0-9 . _ - (the names `.` and `..` are not allowed)"


class TopicAlreadyExists(RequestError):
    """A topic with this name already exists."""

    code = 36
    retriable = False
    definite = True
    default_hint = "choose another name, or inspect the existing topic with `logcluster topic describe NAME`"


class InvalidPartitions(RequestError):
    """The number of partitions is invalid."""

    code = 37
    retriable = False
    definite = True


class InvalidReplicationFactor(RequestError):
    """The replication factor is less than 1 or greater than the number of available brokers."""

    code = 38
    retriable = False
    definite = True
    default_hint = "use a replication factor from 1 to the number of brokers that `logcluster broker ls` shows"


class InvalidConfig(RequestError):
    """A setting or option is unknown, or its value is invalid."""

    code = 40
    retriable = False
    definite = True


class InvalidRequest(RequestError):
    """The request or call is malformed, incomplete or not allowed in the current state."""

    code = 42
    retriable = False
    definite = True


class InvalidRecord(RequestError):
    """A record is malformed or violates a requirement of its topic, such as a key for a compacted topic."""

    code = 87
    retriable = False
    definite = True
    default_hint = "correct the record before sending it again"


class InvalidTimestamp(RequestError):
    """The timestamp of a record is outside the range that the topic accepts."""

    code = 32
    retriable = False
    definite = True
    default_hint = "check the clock of the producer"


class InvalidRequiredAcks(RequestError):
    """The value of `acks` is invalid."""

    code = 21
    retriable = False
    definite = True
    default_hint = "set `acks` to all, 1 or 0"


class UnsupportedCompression(RequestError):
    """The compression codec is not supported."""

    code = 76
    retriable = False
    definite = True
    default_hint = "use none, gzip, snappy, lz4 or zstd"


class UnsupportedVersion(RequestError):
    """The peer does not support this request, protocol version or record format."""

    code = 35
    retriable = False
    definite = True
    default_hint = "upgrade the client or node that runs the older version"


class MessageTooLarge(RequestError):
    """A record or batch exceeds the size limit of the topic or the broker."""

    code = 10
    retriable = False
    definite = True
    default_hint = "increase `max.message.bytes` of the topic, or send smaller records"


class OffsetOutOfRange(RequestError):
    """The offset is before the start of the log or after its end."""

    code = 1
    retriable = False
    definite = True
    default_hint = "start from `earliest`, `latest` or a timestamp"


class NotFound(RequestError):
    """The broker, voter or other resource named in the request does not exist."""

    code = 1004
    retriable = False
    definite = True


class NotLeaderOrFollower(StaleEpochError):
    """The broker is not the leader of the partition."""

    code = 6
    retriable = True
    definite = True
    refresh_metadata = True
    default_hint = "retry on the current leader; `logcluster partition ls` shows the leaders"


class FencedLeaderEpoch(StaleEpochError):
    """The leader epoch in the request is older than the current epoch of the partition."""

    code = 74
    retriable = True
    definite = True
    refresh_metadata = True
    default_hint = "refresh the metadata and retry"


class UnknownLeaderEpoch(StaleEpochError):
    """The leader epoch in the request is newer than the latest epoch that the broker knows."""

    code = 75
    retriable = True
    definite = True
    refresh_metadata = True
    default_hint = "retry after the broker has caught up with the cluster metadata"


class StaleBrokerEpoch(StaleEpochError):
    """The broker epoch belongs to an earlier registration of the broker."""

    code = 77
    retriable = False
    definite = True
    default_hint = "no action is needed: the broker registers again automatically"


class InvalidUpdateVersion(StaleEpochError):
    """The partition epoch in an ISR change is older than the current epoch of the partition."""

    code = 95
    retriable = False
    definite = True
    refresh_metadata = True
    default_hint = "no action is needed: the leader retries with current metadata"


class IneligibleReplica(StaleEpochError):
    """A replica proposed for the ISR is fenced, is shutting down or has an outdated broker epoch."""

    code = 107
    retriable = False
    definite = True
    refresh_metadata = True
    default_hint = "no action is needed: the replica joins the ISR when it is eligible"


class NewLeaderElected(StaleEpochError):
    """The ISR change was applied and made another broker the leader."""

    code = 108
    retriable = False
    definite = True
    refresh_metadata = True
    default_hint = "no action is needed: the broker becomes a follower"


class NotController(StaleEpochError):
    """The node is not the active controller."""

    code = 41
    retriable = True
    definite = True
    refresh_metadata = True
    default_hint = "retry; `logcluster cluster quorum` shows the active controller"


class InvalidProducerEpoch(FencedError):
    """The producer epoch is outdated: a newer instance of the producer has replaced this one."""

    code = 47
    retriable = False
    definite = True
    default_hint = "close this producer"


class OutOfOrderSequenceNumber(FencedError):
    """The sequence number of a batch does not follow the last one accepted from the producer."""

    code = 45
    retriable = False
    definite = True
    default_hint = "send the records again with a new producer id or epoch"


class UnknownProducerId(FencedError):
    """The partition no longer has any state for the producer id."""

    code = 59
    retriable = False
    definite = True
    default_hint = "send the records again with a new producer id or epoch"


class DuplicateBrokerRegistration(FencedError):
    """Another running process is registered with this broker id."""

    code = 101
    retriable = False
    definite = True
    default_hint = "give each broker its own `node.id`, or stop the other process"


class InconsistentClusterId(FencedError):
    """The data directory of the node belongs to a different cluster."""

    code = 104
    retriable = False
    definite = True
    default_hint = "set `data.dir` to a directory of this cluster, or to an empty directory"


class BrokerIdNotRegistered(FencedError):
    """The broker is not registered with the controller."""

    code = 102
    retriable = True
    definite = True
    default_hint = "a running broker registers automatically; `logcluster broker ls` lists the registered brokers"


class InconsistentVoterSet(FencedError):
    """The node does not match the voter that the metadata quorum has recorded for this id."""

    code = 1005
    retriable = False
    definite = True
    default_hint = "compare `node.id` and `quorum.voters` with the output of `logcluster cluster quorum`"


class LeaderNotAvailable(UnavailableError):
    """The partition currently has no leader."""

    code = 5
    retriable = True
    definite = True
    refresh_metadata = True
    default_hint = "retry later; `logcluster partition ls` shows which replicas are offline"


class NotEnoughReplicas(UnavailableError):
    """The partition has fewer in-sync replicas than `min.insync.replicas`. Nothing was written."""

    code = 19
    retriable = True
    definite = True
    default_hint = "start the missing brokers; `logcluster cluster health` lists them"


class NotEnoughReplicasAfterAppend(UnavailableError):
    """The record was written, but the ISR shrank below `min.insync.replicas` before it was committed."""

    code = 20
    retriable = True
    definite = False
    default_hint = "start the missing brokers; `logcluster cluster health` lists them"


class DiskFull(UnavailableError):
    """The disk of the broker is full. Nothing was written.

    Clients do not retry this error, because an operator must free space. While another replica can take over, the
    broker returns `LeaderNotAvailable` instead.
    """

    code = 1010
    retriable = False
    definite = True
    default_hint = (
        "delete topics, shorten `retention.ms` or grow the disk; `logcluster broker ls` shows which disk is full"
    )


class OffsetNotAvailable(UnavailableError):
    """The partition has a new leader, which has not yet established the high watermark."""

    code = 78
    retriable = True
    definite = True
    default_hint = "retry shortly"


class RequestTimedOut(UnavailableError):
    """No response arrived before the timeout. The request may or may not have been applied."""

    code = 7
    retriable = True
    definite = False
    default_hint = "check the cluster with `logcluster cluster health`"


class Disconnected(UnavailableError):
    """The connection closed before the response arrived. The request may or may not have been applied."""

    code = 13
    retriable = True
    definite = False
    refresh_metadata = True
    default_hint = "check the cluster with `logcluster cluster health`"


class BrokerNotAvailable(UnavailableError):
    """The broker is unreachable. The request was not sent."""

    code = 8
    retriable = True
    definite = True
    refresh_metadata = True
    default_hint = "check the address and that the broker is running: `logcluster doctor`"


class TlsHandshakeFailed(BrokerNotAvailable):
    """The TLS handshake failed: only one side uses TLS, or a certificate was rejected.

    The request was not sent. An open client retries, because certificates can be replaced while it runs. `connect`
    fails immediately.
    """

    code = 1008
    retriable = True
    definite = True
    refresh_metadata = True
    default_hint = (
        "enable TLS on both sides or on neither; each side must trust the other's certificate (docs/certificates.md)"
    )


class ShuttingDown(UnavailableError):
    """The broker is shutting down, or the client object is closed."""

    code = 1001
    retriable = True
    definite = True
    refresh_metadata = True
    default_hint = "retry on another broker, or with a client that is open"


class NotReady(UnavailableError):
    """The node is still starting."""

    code = 1002
    retriable = True
    definite = True
    default_hint = "retry shortly; `logcluster cluster wait` waits until the cluster is ready"


class PreferredLeaderNotAvailable(UnavailableError):
    """The preferred leader is offline or not in sync."""

    code = 80
    retriable = True
    definite = True
    default_hint = "retry when the preferred replica is in sync; see `logcluster partition ls`"


class ElectionNotNeeded(UnavailableError):
    """The partition already has the requested leader."""

    code = 84
    retriable = False
    definite = True
    default_hint = "no action is needed"


class Overloaded(OverloadedError):
    """The broker rejected the request because a limit or quota was reached. Nothing was applied."""

    code = 89
    retriable = True
    definite = True
    default_hint = "reduce the request rate, and retry after a pause"


class BufferFull(OverloadedError):
    """The buffer of the producer is full: records are sent faster than the cluster acknowledges them."""

    code = 1003
    retriable = True
    definite = True
    default_hint = "use `await send()`, which waits for space, or increase `buffer_size_bytes`"


class UnknownServerError(InternalError):
    """An unexpected error occurred. If the error has an incident id, the broker's log has the details."""

    code = -1
    retriable = False
    definite = False
    default_hint = "check the broker logs; `logcluster debug bundle` collects the data for a bug report"


def _concrete(error_type: type[LogClusterError]) -> list[type[LogClusterError]]:
    found: list[type[LogClusterError]] = []
    for child in error_type.__subclasses__():
        if "code" in vars(child):  # A family has no code of its own.
            found.append(child)
        found.extend(_concrete(child))
    return found


ERRORS_BY_CODE: dict[int, type[LogClusterError]] = {
    error_type.code: error_type for error_type in _concrete(LogClusterError)
}
"""Every concrete error class by its code. A test checks that the codes are unique."""


def error_from_code(
    code: int, message: str, *, hint: str | None = None, facts: dict[str, str] | None = None
) -> LogClusterError:
    """Build the error for a code received from a peer. An unknown code gives `UnknownServerError`."""
    error_type = ERRORS_BY_CODE.get(code, UnknownServerError)
    error = error_type(message, hint=hint)
    error.facts = dict(facts or {})
    return error
