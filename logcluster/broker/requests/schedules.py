"""Requests about scheduled records, with their ACLs, quotas and limits, for every listener."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence, Sized
from typing import Protocol

from logcluster.broker.coordinators.internal_topic import CoordinatorAddress, as_seen_by
from logcluster.broker.coordinators.schedules.host import NamedPartition, NewSchedule, ScheduleListing
from logcluster.broker.coordinators.shares import charge_to
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.quotas import Quotas
from logcluster.broker.requests.storage_quotas import StorageQuotas
from logcluster.core.coordinators.schedules.records import FIRST_KEY, ID_SIZE_BYTES, TIME_MS_MAX, schedule_key
from logcluster.model.caller import Caller
from logcluster.model.errors import InvalidRequest, LogClusterError, ScheduleNotFound
from logcluster.model.limits import SCHEDULES_PER_REQUEST_MAX
from logcluster.model.routing.holding import (
    governing_resource,
)
from logcluster.wire.gen.logcluster.v1 import record_pb2
from logcluster.wire.record_messages import filter_headers

__all__ = ["NamedPartition", "ScheduleHost", "ScheduleRequests"]


class ScheduleName(Protocol):
    """Identifies a scheduled record within its partition."""

    @property
    def id(self) -> bytes: ...
    @property
    def deliver_at_ms(self) -> int: ...


class RecordToSchedule(ScheduleName, Protocol):
    """A record and its delivery time."""

    @property
    def record(self) -> record_pb2.Record: ...


class ScheduleHost(Protocol):
    """Scheduled records on this broker; see `broker.coordinators.schedules.host`."""

    async def locate(
        self, partitions: Sequence[NamedPartition], *, existing_only: bool = False
    ) -> list[CoordinatorAddress | LogClusterError]:
        """The coordinators of these partitions' schedules, in the same order."""
        ...

    async def schedule(
        self, named: NamedPartition, schedules: Sequence[NewSchedule], *, author: str, timeout_ms: int
    ) -> None:
        """Store records."""
        ...

    async def cancel(
        self, named: NamedPartition, keys: Sequence[bytes], *, timeout_ms: int
    ) -> list[ScheduleNotFound | None]:
        """Cancel records."""
        ...

    async def list_schedules(
        self, named: NamedPartition, after: bytes, *, count_max: int, timeout_ms: int
    ) -> ScheduleListing:
        """The pending records of a partition."""
        ...


class ScheduleRequests:
    """Authorizes and runs schedule requests. Every method raises what `Access.check` and the host's method raise.

    Args:
        check_not_deleted: waits for a deletion that a topic's leader has begun, and raises if it has succeeded.
    """

    def __init__(
        self,
        host: ScheduleHost,
        *,
        access: Access,
        quotas: Quotas,
        storage: StorageQuotas,
        check_not_deleted: Callable[[str], Awaitable[None]],
    ) -> None:
        self._check_not_deleted = check_not_deleted
        self._host = host
        self._access = access
        self._quotas = quotas
        self._storage = storage

    async def locate(
        self, caller: Caller, partitions: Sequence[NamedPartition], *, existing_only: bool = False
    ) -> list[CoordinatorAddress | LogClusterError]:
        """The coordinators of these partitions' schedules. Cancellation: the internal topic may be created."""
        _check_count(partitions)
        for partition in partitions:
            self._access.check(caller, Operation.DESCRIBE_TOPIC, partition.topic)
        places = await self._host.locate(partitions, existing_only=existing_only)
        return as_seen_by(caller, places)

    async def schedule(
        self,
        caller: Caller,
        partition: NamedPartition,
        records: Sequence[RecordToSchedule],
        *,
        author: str = "",
        size_bytes: int,
        timeout_ms: int,
        time_remaining_s: Callable[[], float | None],
    ) -> None:
        """Store records until they are due. Returns late if the caller is over its quota.

        Args:
            author: on whose behalf a node makes the request.
            size_bytes: what counts against `producer_byte_rate`.
            time_remaining_s: until the caller gives up; None: it has no deadline.
        Cancellation: they may be stored.
        """
        charge_to(caller)
        self._access.check(caller, Operation.WRITE_TOPIC, partition.topic)
        _check_count(records)
        self._storage.check(partition.topic)
        self._quotas.producing(caller)
        schedules = [(_key(item), item.record) for item in records]
        if (header_filter := self._access.header_filter(caller, partition.topic)) is not None:
            for _, record in schedules:
                filter_headers(record, header_filter)
        author = author if caller.is_node else self._access.author_of(caller)
        await self._host.schedule(partition, schedules, author=author, timeout_ms=timeout_ms)
        await self._check_not_deleted(partition.topic)
        await self._quotas.hold(self._quotas.produced(caller, size_bytes), time_remaining_s())

    async def cancel(
        self, caller: Caller, partition: NamedPartition, schedules: Sequence[ScheduleName], *, timeout_ms: int
    ) -> list[ScheduleNotFound | None]:
        """Cancel records; errors are per record. Cancellation: they may be cancelled."""
        charge_to(caller)
        self._access.check(caller, Operation.WRITE_TOPIC, governing_resource(partition.topic))
        _check_count(schedules)
        return await self._host.cancel(partition, [_key(item) for item in schedules], timeout_ms=timeout_ms)

    async def list_schedules(
        self,
        caller: Caller,
        partition: NamedPartition,
        after: ScheduleName | None,
        *,
        count_max: int,
        with_records: bool,
        timeout_ms: int,
    ) -> ScheduleListing:
        """A page of pending records; `with_records`, they count against `consumer_byte_rate`. Cancellation: atomic."""
        charge_to(caller)
        self._access.check(caller, Operation.READ_TOPIC, partition.topic)
        if with_records:
            self._quotas.browsing(caller)
        listing = await self._host.list_schedules(
            partition,
            FIRST_KEY if after is None else _key(after),
            count_max=min(max(count_max, 1), SCHEDULES_PER_REQUEST_MAX),
            timeout_ms=timeout_ms,
        )
        if with_records:
            self._quotas.fetched(caller, sum(len(content) for _, content in listing.records))
        return listing


def _key(name: ScheduleName) -> bytes:
    schedule_id, deliver_at_ms = name.id, name.deliver_at_ms
    if len(schedule_id) != ID_SIZE_BYTES:
        raise InvalidRequest(f"a schedule id must have {ID_SIZE_BYTES} bytes", size_bytes=len(schedule_id))
    if not 0 <= deliver_at_ms <= TIME_MS_MAX:
        raise InvalidRequest(
            "the time of a schedule must be a Unix timestamp in milliseconds", deliver_at_ms=deliver_at_ms
        )
    return schedule_key(deliver_at_ms, schedule_id)


def _check_count(items: Sized) -> None:
    if len(items) > SCHEDULES_PER_REQUEST_MAX:
        raise InvalidRequest(f"the request has {len(items)} entries; the limit is {SCHEDULES_PER_REQUEST_MAX}")
