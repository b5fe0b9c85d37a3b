"""Errors of queues and schedules; part of the tree in `errors`, where everybody imports them from."""

from __future__ import annotations

from logcluster.model.error_families import FencedError, RequestError, StaleEpochError, UnavailableError


class InvalidRecordState(RequestError):
    """The record is not in the hands of this worker any more, or ended otherwise."""

    code = 121
    retriable = False
    definite = True
    default_hint = "renew what takes longer than the lock; another worker may have it by now"


class QueueSessionNotFound(FencedError):
    """The session is over; what it held went back to the queue."""

    code = 122
    retriable = False
    definite = True


class InvalidQueueSessionEpoch(StaleEpochError):
    """A request of a session came out of turn: one before it was lost, or it comes twice. Begin a new session."""

    code = 123
    retriable = False
    definite = True


class FencedQueueState(StaleEpochError):
    """The queue's state is not what this leader knows: a later one has read it, or it was deleted. Read it again."""

    code = 124
    retriable = False
    definite = True


class InconsistentQueueOrder(RequestError):
    """Other workers of the queue want another order."""

    code = 1011
    retriable = False
    definite = True
    default_hint = "give all workers of a group the same `ordered`"


class QueueNotFound(RequestError):
    """No worker of this group has taken records of the topic."""

    code = 1012
    retriable = False
    definite = True
    default_hint = "see `logcluster queue ls`"


class QueueStalled(UnavailableError):
    """A limit or a fault on the broker keeps a queue from making progress in a partition. It recovers by itself."""

    code = 1015
    retriable = True
    definite = True


class ScheduleNotFound(RequestError):
    """Nothing is scheduled under this id: it was delivered or cancelled, or never there."""

    code = 1013
    retriable = False
    definite = True
