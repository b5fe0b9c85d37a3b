"""Handles the requests of one shard in one turn of the event loop, and appends their records together.

A handler never sees an entity that has decided but unappended records: in that case, the batch is appended first.
Records are replayed into their entity only after the append succeeds. A rejected append therefore changes nothing, and
its error is definite. A response waits until all state that it reveals is committed. A linearizable query waits for a
record that was appended after it was handled; a barrier record is appended if there is no other.

Every coordinator of every protocol writes through here, so this is where clients are kept out of the disk's reserve.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple, Protocol

from logcluster.broker.coordinators.requests import Held, Request
from logcluster.broker.replication.leadership import Leadership
from logcluster.core.coordinators.machine import RecordCodec, Result
from logcluster.model.errors import (
    CoordinatorNotAvailable,
    Disconnected,
    DiskFull,
    LogClusterError,
    NotCoordinator,
    NotLeaderOrFollower,
)
from logcluster.model.internal_topics import BARRIER_KEY
from logcluster.model.limits import COORDINATOR_BATCH_BYTES_MAX
from logcluster.model.probes import probe
from logcluster.record.batch import read_header
from logcluster.record.builder import build_batch
from logcluster.record.compression import Compression
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.failpoints import failpoint

log = get_logger("coordinators")

_PLAIN_SIZE_BYTES_MAX = 4096
"""Batches up to here are not worth compressing."""
_NEVER_MS: Final = 1 << 62


_Decided = tuple[Request, Held[Any], Result[Any, Any]]
"""A request whose records are in the open batch."""


class _Query(NamedTuple):
    """A request without records whose response or rejection waits for the next append."""

    request: Request
    settle: Callable[[LogClusterError | None], None]


class RequestBatchHost(Protocol):
    """The services that a request batch needs from the shard's leader."""

    leadership: Leadership

    def on_changed(self, request: Request, held: Held[Any]) -> None:
        """The entity may have changed: its deadline, its size."""

    def on_committed(self, key: str, result: Result[Any, Any]) -> None:
        """What the result shows is committed: tell whom it names."""

    def on_append_refused(self, request: Request) -> None:
        """One of the runtime's own requests has come to nothing."""


class Times(NamedTuple):
    """The time of a request batch, in milliseconds."""

    now_ms: int
    wall_ms: int


class RequestBatch:
    """Handles requests, each with its entity. Call `finish` at the end."""

    def __init__(self, host: RequestBatchHost, codec: RecordCodec[Any], times: Times) -> None:
        self._host = host
        self._codec = codec
        self._times = times
        self._decided: dict[str, _Decided] = {}
        """By entity."""
        self._records: list[tuple[bytes, bytes | None]] = []
        self._queries: list[_Query] = []
        self._size_bytes = 0

    def handle(self, request: Request, held: Held[Any]) -> None:
        """Run one handler."""
        if request.key in self._decided:
            self._append()
        try:
            result = request.handler(held.entity, self._times.now_ms, self._times.wall_ms)
        except LogClusterError as error:
            if request.is_linearizable:
                self._queries.append(_Query(request, partial(_refuse_when_proved, request, error)))
            else:
                self._when_committed(request, held.last_offset, partial(_refuse, request, error))
            return
        except Exception as error:  # one request that meets a bug does not keep the others from being served
            partition = str(self._host.leadership.replica.topic_partition)
            log.error("coordinator_failed", partition=partition, key=request.key, error=repr(error), exc_info=error)
            request.fail(error)
            return
        if result.records:
            self._add(request, held, result)
            return
        if result.on_appended is not None:
            result.on_appended()
            self._host.on_changed(request, held)
        if request.is_linearizable:
            # ablation fetch-is-not-stale: self._respond_later(request, result, held.last_offset)
            self._queries.append(_Query(request, partial(self._settle, request, result)))
        else:
            self._respond_later(request, result, held.last_offset)

    def finish(self) -> None:
        """Append what is left."""
        if self._queries and not self._records:
            self._records.append((BARRIER_KEY, None))
        self._append()

    def _add(self, request: Request, held: Held[Any], result: Result[Any, Any]) -> None:
        records = list(map(self._codec.encode, result.records))
        size_bytes, is_deletion = 0, True
        for key, value in records:
            size_bytes += len(key)
            if value is not None:
                size_bytes += len(value)
                is_deletion = False
        if not is_deletion and not request.uses_reserve:
            try:
                self._host.leadership.check_room_for_state()
            except DiskFull as error:
                request.fail(_no_room(error))
                return
        if self._records and self._size_bytes + size_bytes > COORDINATOR_BATCH_BYTES_MAX:
            probe("coordinator.batch.full")
            self._append()
        self._decided[request.key] = request, held, result
        self._records.extend(records)
        self._size_bytes += size_bytes

    def _append(self) -> None:
        """Append the open batch, if there is one, and what it decided."""
        records, decided, queries = self._records, self._decided.values(), self._queries
        if not records:
            return
        self._records, self._decided, self._queries = [], {}, []
        size_bytes, self._size_bytes = self._size_bytes, 0
        try:
            next_offset = append_records(self._host.leadership, records, size_bytes, self._times.wall_ms)
        except LogClusterError as error:
            probe("coordinator.append.refused")
            for request in (*(item[0] for item in decided), *(item.request for item in queries)):
                _refuse(request, error, None)
                if request.future is None:
                    self._host.on_append_refused(request)
            return
        failpoint("coordinator.append.after")
        for request, held, result in decided:
            for record in result.records:
                held.entity.replay(record)
            held.last_offset = next_offset
            request.was_appended = True
            if result.on_appended is not None:
                result.on_appended()
            self._host.on_changed(request, held)
            self._respond_later(request, result, next_offset)
        for query in queries:
            self._when_committed(query.request, next_offset, query.settle)

    def _respond_later(self, request: Request, result: Result[Any, Any], next_offset: int) -> None:
        def settle(error: LogClusterError | None) -> None:
            self._settle(request, result, error)
            if error is not None and (result.records or result.wake):
                self._notify_when_committed(request.key, result, next_offset)

        self._when_committed(request, next_offset, settle)

    def _settle(self, request: Request, result: Result[Any, Any], error: LogClusterError | None) -> None:
        if error is not None:
            _fail(request, error)
            return
        self._host.on_committed(request.key, result)
        request.respond(result.response)

    def _notify_when_committed(self, key: str, result: Result[Any, Any], next_offset: int) -> None:
        """The caller's time is over, and the decision stands in the log: whoever acts on it still has to hear of it."""
        leadership = self._host.leadership
        if leadership.is_over:
            return  # the next one acts on what it finds

        def notify(error: LogClusterError | None) -> None:
            if error is None:
                self._host.on_committed(key, result)
            else:
                self._notify_when_committed(key, result, next_offset)

        if not leadership.when_committed(next_offset, _NEVER_MS, notify):
            notify(None)

    def _when_committed(
        self, request: Request, next_offset: int, notify: Callable[[LogClusterError | None], None]
    ) -> None:
        leadership = self._host.leadership
        if leadership.is_over:  # since this turn began: the disk has failed
            notify(Disconnected("the leader changed before the record was committed"))
        # ablation answer-after-commit: True
        elif not leadership.when_committed(next_offset, request.deadline_ms, notify):
            notify(None)


def _fail(request: Request, error: LogClusterError) -> None:
    """A commit whose outcome is not known; of a question nothing is in doubt, it was not answered, that is all."""
    if not request.was_appended and not error.definite:
        request.fail(NotCoordinator(f"the coordinator could not respond to the request: {error.message}"))
    else:
        request.fail(error)


def _refuse(request: Request, refusal: LogClusterError, _error: LogClusterError | None) -> None:
    """Give the refusal, whatever became of the records that it is based on."""
    if isinstance(refusal, NotLeaderOrFollower):
        refusal = NotCoordinator(refusal.message, leader_id=refusal.facts.get("leader_id"))
    request.fail(refusal)


def _refuse_when_proved(request: Request, refusal: LogClusterError, error: LogClusterError | None) -> None:
    """Give the refusal, unless it is in doubt who leads: then it may be stale."""
    if error is not None:
        _fail(request, error)
    else:
        _refuse(request, refusal, None)


def append_records(
    leadership: Leadership, records: list[tuple[bytes, bytes | None]], size_bytes: int, wall_ms: int
) -> int:
    """Append records as one batch that must be committed; returns the offset behind it.

    Raises:
        LogClusterError: as `Leadership.append`; MessageTooLarge. Nothing was written, but for StorageFailure.
    """
    batch = build_batch(
        [(wall_ms, key, value, []) for key, value in records],
        compression=Compression.NONE if size_bytes <= _PLAIN_SIZE_BYTES_MAX else Compression.LZ4,
    )
    try:
        return leadership.append(batch, read_header(batch), acks_all=True).next_offset
    except DiskFull as error:
        raise _no_room(error) from None


def _no_room(error: DiskFull) -> CoordinatorNotAvailable:
    """Unlike `DiskFull`, it is retriable: compaction or another leader may soon have room."""
    return CoordinatorNotAvailable(
        f"the coordinator cannot store the request: {error.message}", hint=error.hint, **error.facts
    )
