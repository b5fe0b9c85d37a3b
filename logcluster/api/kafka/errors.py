"""Maps our errors to Kafka's error codes. Most have the same code; the rest get one that clients can handle."""

from __future__ import annotations

from typing import Any, Final

from logcluster.api.kafka.codec.partitions import Leader
from logcluster.model import errors
from logcluster.model.errors import LogClusterError

UNKNOWN_SERVER_ERROR: Final = -1
NONE: Final = 0
POLICY_VIOLATION: Final = 44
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
_KNOWN_OF_COORDINATORS: Final = frozenset(
    {
        errors.ConcurrentTransactions,
        errors.CoordinatorLoadInProgress,
        errors.NotCoordinator,
        errors.UnknownTopicId,
        errors.UnknownTopicOrPartition,
        errors.UnstableOffsetCommit,
    }
)
"""Where another try may help, and clients know what to do."""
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
    """Kafka's number for an error of a coordinator.

    Clients take numbers that they do not expect from one for final. So whatever else may pass has them look for the
    coordinator, and ask again.
    """
    if isinstance(error, errors.LimitExceeded):
        return errors.CoordinatorLoadInProgress.code  # a share frees up, but POLICY_VIOLATION is fatal in librdkafka
    if error.retriable and type(error) not in _KNOWN_OF_COORDINATORS:
        return errors.CoordinatorNotAvailable.code
    return error_code(error)


def membership_error_code(error: LogClusterError) -> int:
    """Kafka's number for an error of who coordinates a classic group, or keeps offsets, told to who uses the group.

    Whatever may pass is "not the coordinator" here: every client looks for the coordinator then, and goes on. "Not
    available" is final for Java's consumers before 4.1 and for sarama when they read offsets, and kafkajs gives up its
    membership over it.
    """
    code = coordinator_error_code(error)
    return errors.NotCoordinator.code if code == errors.CoordinatorNotAvailable.code else code


def produce_error_code(error: LogClusterError) -> int:
    """Kafka's number for an error of a partition that is written to.

    A passing error gets a code that clients retry. After any other, aiokafka commits a transaction without the batch,
    and librdkafka begins a new epoch, in which it stores its batches in doubt again.
    """
    if isinstance(error, errors.Disconnected):
        return errors.NotLeaderOrFollower.code  # the leader changed before the batch was committed: send it again
    if isinstance(error, errors.ProducerFenced | errors.TransactionAborted):
        return errors.InvalidProducerEpoch.code
    if isinstance(error, errors.CorruptMessage) and "crc" not in error.facts:
        return errors.InvalidRecord.code  # clients retry CORRUPT_MESSAGE, which helps only after a checksum failure
    code = error_code(error)
    if not error.retriable or code in RETRIED_BY_PRODUCERS or code == POLICY_VIOLATION:
        return code
    return errors.NotEnoughReplicas.code if error.definite else errors.RequestTimedOut.code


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
    return error.code if error.code <= KAFKA_NUMBERS_MAX else UNKNOWN_SERVER_ERROR


def error_fields(error: LogClusterError | None) -> dict[str, Any]:
    """The fields of an error, where an answer has number and message.

    Without the second the library writes an empty message, which some clients take for one.
    """
    if error is None:
        return {"error_code": NONE, "error_message": None}
    return {"error_code": error_code(error), "error_message": error.message}
