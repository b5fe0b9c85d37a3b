"""Serves the committed changes of one leadership to the brokers that follow them, and tracks what they have applied."""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Sequence
from itertools import islice
from typing import Final, NamedTuple

from logcluster.broker.catalog.environment import CatalogEnvironment
from logcluster.core.catalog.leases import LEASE_MS, Leases
from logcluster.core.catalog.records import Position, Record, StoredCatalog
from logcluster.model.errors import NotCoordinator
from logcluster.runtime.wakeups import Signal
from logcluster.wire.catalog_records import position_from_proto, position_to_proto
from logcluster.wire.gen.logcluster.internal.v1 import catalog_pb2 as pb

HISTORY_RECORDS_MAX: Final = 20_000
HISTORY_SIZE_BYTES_MAX: Final = 16 << 20
"""A broker that is further behind than these two limits receives a snapshot."""
PART_RECORDS_MAX: Final = 2_000
PART_SIZE_BYTES_MAX: Final = 1 << 20


class _Snapshot(NamedTuple):
    position: Position
    keys: list[bytes]
    values: list[bytes]
    taken_ms: int


class Feed:
    """The committed state of the catalog, and its recent history.

    Args:
        confirm: raises unless this broker still leads. A replaced coordinator must not grant leases.

    Attributes:
        position: that of the last committed change.
        changed: notified when a broker acknowledges changes or may have been fenced.
    """

    def __init__(
        self,
        environment: CatalogEnvironment,
        committed: StoredCatalog,
        position: Position,
        confirm: Callable[[], Awaitable[None]],
    ) -> None:
        self.position = position
        self.changed = Signal()
        self._metadata, self._clock = environment.metadata, environment.clock
        self._committed, self._confirm = committed, confirm
        self._history: deque[Record] = deque()
        self._history_size_bytes = 0
        self._snapshots: dict[int, _Snapshot] = {}
        self._leases = Leases(self._clock.monotonic_ms(), session_timeout_ms=environment.session_timeout_ms)
        self._settled_sequence = -1
        self._metadata_offset = self._metadata.image.offset
        self._published = Signal()
        self._is_closed = False

    def close(self) -> None:
        self._is_closed = True
        self._published.notify()

    def publish(self, records: Sequence[Record], *, has_new_topics: bool) -> None:
        """Pass on committed records."""
        for record in records:
            self._committed.replay(record)
        self._history.extend(records)
        self._history_size_bytes += sum(map(_size_of, records))
        while len(self._history) > HISTORY_RECORDS_MAX or self._history_size_bytes > HISTORY_SIZE_BYTES_MAX:
            self._history_size_bytes -= _size_of(self._history.popleft())
        self.position = Position(self.position.leader_epoch, self.position.sequence + len(records))
        if has_new_topics:
            self._metadata_offset = self._metadata.image.offset
        self._published.notify()

    async def settle(self, sequence: int) -> None:
        """Wait until no broker treats a view from before a committed change as current; at most `LEASE_MS`."""
        while sequence > self._settled_sequence and (wait_ms := self._wait_ms(sequence)):
            await self.changed.wait(wait_ms)
        self._settled_sequence = max(self._settled_sequence, sequence)

    def _wait_ms(self, sequence: int) -> int:
        return self._leases.wait_ms(sequence, self._fencing(), self._clock.monotonic_ms())

    def _fencing(self) -> dict[int, bool]:
        return {broker_id: broker.is_fenced for broker_id, broker in self._metadata.image.brokers.items()}

    def follow_brokers(self) -> None:
        """The registration of a broker has changed."""
        self._leases.note_fencing(self._fencing(), self._clock.monotonic_ms())
        self.changed.notify()

    async def follow(self, request: pb.FollowCatalogRequest) -> pb.FollowCatalogResponse:
        """Answer a broker's poll.

        Raises:
            NotCoordinator: the leadership has ended, or the broker knows a later one.
        """
        applied = position_from_proto(request.position)
        if applied.leader_epoch > self.position.leader_epoch:
            raise NotCoordinator("the catalog has a newer coordinator")
        if applied.leader_epoch == self.position.leader_epoch and applied <= self.position:
            self._leases.acknowledge(request.broker_id, applied.sequence)
            self.changed.notify()
        if applied == self.position and request.wait_ms and not self._is_closed:
            await self._published.wait(request.wait_ms)
        await self._confirm()
        if self._is_closed:
            raise NotCoordinator("the coordinator has moved to another broker")
        now_ms = self._clock.monotonic_ms()
        self._snapshots = {key: one for key, one in self._snapshots.items() if now_ms - one.taken_ms < 6 * LEASE_MS}
        missing_count = self.position.sequence - applied.sequence
        if applied.leader_epoch == self.position.leader_epoch and 0 <= missing_count <= len(self._history):
            records = _part(reversed(list(islice(reversed(self._history), missing_count))))
            reached = Position(applied.leader_epoch, applied.sequence + len(records))
            response = pb.FollowCatalogResponse(records=records, position=position_to_proto(reached))
        else:
            response = self._snapshot_part(request, now_ms)
        if not response.has_more and response.position.sequence == self.position.sequence:
            response.grants_lease = self._leases.grant(request.broker_id, self.position.sequence, now_ms)
        response.settled_sequence = self._settled_sequence
        response.metadata_offset = self._metadata_offset
        return response

    def _snapshot_part(self, request: pb.FollowCatalogRequest, now_ms: int) -> pb.FollowCatalogResponse:
        snapshot, index = self._snapshots.pop(request.broker_id, None), request.snapshot_index
        if snapshot is None or not index or snapshot.position != position_from_proto(request.snapshot):
            values = self._committed.values
            snapshot, index = _Snapshot(self.position, list(values), list(values.values()), now_ms), 0
        end = index + PART_RECORDS_MAX
        records = _part(map(Record, snapshot.keys[index:end], snapshot.values[index:end], strict=False))
        has_more = index + len(records) < len(snapshot.keys)
        if has_more:
            self._snapshots[request.broker_id] = snapshot
        return pb.FollowCatalogResponse(
            records=records, position=position_to_proto(snapshot.position), snapshot_index=index, has_more=has_more
        )


def _size_of(record: Record) -> int:
    return len(record.key) + len(record.value or b"")


def _part(records: Iterable[Record]) -> list[pb.CatalogRecord]:
    part: list[pb.CatalogRecord] = []
    size_bytes = 0
    for record in islice(records, PART_RECORDS_MAX):
        part.append(pb.CatalogRecord(key=record.key, value=record.value))
        size_bytes += _size_of(record)
        if size_bytes >= PART_SIZE_BYTES_MAX:
            break
    return part
