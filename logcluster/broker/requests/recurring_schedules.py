"""Requests about recurring schedules, with their ACLs, quotas and audit events. A schedule has its topic's ACLs."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from logcluster.broker.coordinators.internal_topic import CoordinatorAddress, as_seen_by
from logcluster.broker.coordinators.schedules.recurring_host import (
    NEXT_TIMES_COUNT,
    Reading,
    RecurringHost,
    ScheduleState,
)
from logcluster.broker.coordinators.shares import charge_to
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.audit import UNKNOWN, AuditRecord, log_change
from logcluster.broker.requests.quotas import Quotas
from logcluster.broker.requests.storage_quotas import StorageQuotas
from logcluster.model.caller import Caller
from logcluster.model.errors import LogClusterError, TopicAuthorizationFailed
from logcluster.wire.gen.logcluster.v1 import schedules_pb2 as pb
from logcluster.wire.record_messages import filter_headers

__all__ = ["NEXT_TIMES_COUNT", "RecurringRequests", "ScheduleState"]


class RecurringRequests:
    """Authorizes and runs the requests. Every method raises what `Access.check` and the host's method raise."""

    def __init__(self, host: RecurringHost, *, access: Access, quotas: Quotas, storage: StorageQuotas) -> None:
        self._host = host
        self._access = access
        self._quotas = quotas
        self._storage = storage

    async def locate(self, caller: Caller, *, existing_only: bool) -> CoordinatorAddress | LogClusterError:
        """The coordinator. Cancellation: the internal topic may be created."""
        self._access.check(caller, Operation.CONNECT)
        return as_seen_by(caller, [await self._host.locate(existing_only=existing_only)])[0]

    async def create(
        self,
        caller: Caller,
        request: pb.CreateRecurringScheduleRequest,
        *,
        timeout_ms: int,
        time_remaining_s: Callable[[], float | None],
    ) -> ScheduleState:
        """Create or replace a schedule. Only a change counts against quotas. Cancellation: it may be made."""
        charge_to(caller)
        self._access.check(caller, Operation.WRITE_TOPIC, request.topic)
        if (header_filter := self._access.header_filter(caller, request.topic)) is not None:
            filter_headers(request.record, header_filter)

        def admit(replaced_topic: str | None) -> None:
            if replaced_topic is not None:
                self._check(caller, Operation.WRITE_TOPIC, request.name, replaced_topic)
            self._storage.check(request.topic)
            self._quotas.producing(caller)

        change = {"topic": request.topic, "cron": request.cron, "timezone": request.timezone or "UTC"}
        audit = AuditRecord("create_schedule", [request.name], change)
        with _audited_if_unknown(caller, audit):
            reading, is_changed = await self._host.create(
                request,
                admit=admit,
                author=self._access.author_of(caller),
                may_write=lambda author: self._access.author_may(author, Operation.WRITE_TOPIC, request.topic),
                timeout_ms=timeout_ms,
            )
        if is_changed:
            log_change(caller, audit)
            await self._quotas.hold(self._quotas.produced(caller, request.ByteSize()), time_remaining_s())
        assert reading.schedule is not None
        return reading.schedule

    async def describe(self, caller: Caller, name: str, *, with_record: bool, timeout_ms: int) -> tuple[Reading, bool]:
        """The state of a name, and whether the caller gets the schedule's record. Cancellation: atomic."""
        charge_to(caller)
        self._access.check(caller, Operation.CONNECT)
        reading = await self._host.describe(name, timeout_ms=timeout_ms)
        schedule = reading.schedule
        if schedule is None:
            return reading, False
        self._check(caller, Operation.DESCRIBE_TOPIC, name, schedule.topic)
        if not with_record or not self._access.may(caller, Operation.READ_TOPIC, schedule.topic):
            return reading, False
        self._quotas.browsing(caller)
        self._quotas.fetched(caller, len(schedule.definition.content))
        return reading, True

    async def list_schedules(
        self, caller: Caller, *, topic: str, after: str, timeout_ms: int
    ) -> tuple[list[ScheduleState], bool]:
        """A page of the schedules that the caller may see, and whether more follow. Cancellation: atomic."""
        charge_to(caller)
        self._access.check(caller, Operation.DESCRIBE_TOPIC if topic else Operation.CONNECT, topic)

        def is_wanted(name: str) -> bool:
            return name == topic if topic else self._access.may(caller, Operation.DESCRIBE_TOPIC, name)

        return await self._host.list_schedules(after, is_wanted=is_wanted, timeout_ms=timeout_ms)

    async def delete(self, caller: Caller, name: str, created_version: int, *, timeout_ms: int) -> None:
        """Delete a schedule. Cancellation: it may be deleted."""
        charge_to(caller)
        self._access.check(caller, Operation.CONNECT)
        audit = AuditRecord("delete_schedule", [name])
        with _audited_if_unknown(caller, audit):
            is_deleted = await self._host.delete(
                name,
                created_version,
                admit=lambda topic: self._check(caller, Operation.WRITE_TOPIC, name, topic),
                timeout_ms=timeout_ms,
            )
        if is_deleted:
            log_change(caller, audit)

    def _check(self, caller: Caller, operation: Operation, name: str, topic: str) -> None:
        """As `Access.check`, but the error does not name a topic that the caller may not see."""
        try:
            self._access.check(caller, operation, topic)
        except TopicAuthorizationFailed:
            if self._access.may(caller, Operation.DESCRIBE_TOPIC, topic):
                raise
            raise TopicAuthorizationFailed(
                f"schedule {name!r} belongs to a topic that {caller.principal!r} may not describe",
                principal=caller.principal,
                hint="schedule names are shared by the whole cluster; use another name, or ask for access",
            ) from None


@contextmanager
def _audited_if_unknown(caller: Caller, audit: AuditRecord) -> Iterator[None]:
    try:
        yield
    except LogClusterError as error:
        if not error.definite:
            log_change(caller, audit, UNKNOWN, error)
        raise
