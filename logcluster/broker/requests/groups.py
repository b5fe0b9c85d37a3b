"""Requests about groups, with their ACLs, for every listener.

Except for `locate`, each request is about groups that this broker coordinates.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from dataclasses import replace
from typing import Protocol

from logcluster.broker.coordinators.internal_topic import CoordinatorAddress, as_seen_by
from logcluster.broker.coordinators.shares import charge_to
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.audit import audited
from logcluster.broker.requests.visibility import (
    hidden_topics_error,
    refusal_by_id,
    topics_of,
    visible_events,
    visible_group,
)
from logcluster.core.coordinators.coverage import Coverage
from logcluster.core.coordinators.groups.classic_requests import (
    ClassicHeartbeat,
    JoinGroup,
    JoinResult,
    LeaveGroup,
    LeaveResult,
    SyncGroup,
    SyncResult,
)
from logcluster.core.coordinators.groups.requests import (
    LEAVE_EPOCH,
    CommitOffsets,
    CommitResult,
    DeleteOffsets,
    FetchedOffset,
    FetchOffsets,
    GroupDescription,
    GroupEvents,
    GroupListing,
    Heartbeat,
    HeartbeatResult,
)
from logcluster.model.caller import Caller
from logcluster.model.errors import (
    InvalidRequest,
    LogClusterError,
    NotCoordinator,
    TopicAuthorizationFailed,
    UnstableOffsetCommit,
)
from logcluster.model.ids import TopicId
from logcluster.model.rights import AclOperation, ResourceType


class GroupHost(Protocol):
    """Groups on this broker; see `broker.coordinators.groups.host`."""

    async def locate(self, groups: Sequence[str]) -> list[CoordinatorAddress | LogClusterError]:
        """Who coordinates these groups, in their order."""
        ...

    async def heartbeat(self, request: Heartbeat, *, timeout_ms: int) -> HeartbeatResult:
        """Join, stay, leave."""
        ...

    def watch(self, group: str, member_id: str) -> AsyncIterator[None]:
        """Yield when a heartbeat is due at once; closing it tells that the connection is lost."""
        ...

    async def join(self, request: JoinGroup, *, timeout_ms: int) -> JoinResult:
        """Have a classic member take part in the next generation."""
        ...

    async def sync(self, request: SyncGroup, *, timeout_ms: int) -> SyncResult:
        """Give a classic member its assignment."""
        ...

    async def classic_heartbeat(self, request: ClassicHeartbeat, *, timeout_ms: int) -> None:
        """Hear a classic member."""
        ...

    async def leave(self, request: LeaveGroup, *, timeout_ms: int) -> LeaveResult:
        """Let classic members go."""
        ...

    def lose(self, group: str, member_id: str) -> None:
        """Note that a member which watches nothing has lost its connection."""
        ...

    async def commit(self, request: CommitOffsets, *, timeout_ms: int) -> CommitResult:
        """Keep offsets."""
        ...

    async def fetch(self, request: FetchOffsets, *, timeout_ms: int) -> tuple[FetchedOffset, ...]:
        """Read offsets."""
        ...

    def topic_name(self, topic_id: TopicId) -> str | None:
        """The name of a topic that is only named by its id; None: there is none."""
        ...

    async def delete_offsets(self, request: DeleteOffsets, *, timeout_ms: int) -> CommitResult:
        """Forget offsets."""
        ...

    async def list_groups(self) -> tuple[list[GroupListing], Coverage]:
        """Groups here, and the shards that they cover."""
        ...

    async def describe(self, group: str, *, timeout_ms: int) -> GroupDescription:
        """Show a group."""
        ...

    async def delete(self, group: str, *, timeout_ms: int) -> None:
        """Forget a group."""
        ...

    async def events(self, group: str, after_sequence: int, count_max: int, *, timeout_ms: int) -> GroupEvents:
        """What happened in a group."""
        ...


class GroupForwarder(Protocol):
    """Forwards a request to a group's current coordinator; see `broker.coordinators.groups.forwarder`."""

    async def pass_on(self, request: Heartbeat) -> HeartbeatResult:
        """Have a member leave there."""
        ...

    async def pass_on_classic(self, request: LeaveGroup) -> LeaveResult:
        """Have classic members leave there."""
        ...

    async def commit(self, request: CommitOffsets, *, timeout_ms: int) -> CommitResult:
        """Keep a member's offsets there."""
        ...


class GroupRequests:
    """Authorizes and runs group requests. Every method raises what `Access.check` and the host's method raise.

    Args:
        forwarder: for members that do not rediscover the coordinator when they leave or commit; None if they do.
    """

    def __init__(self, host: GroupHost, *, access: Access, forwarder: GroupForwarder | None = None) -> None:
        self._host = host
        self._access = access
        self._forwarder = forwarder

    async def locate(self, caller: Caller, groups: Sequence[str]) -> list[CoordinatorAddress | LogClusterError]:
        """Who coordinates these groups, or why it is not said, in their order.

        Cancellation: the internal topic may be made.
        """
        places = await self._access.ask_for_allowed(caller, Operation.DESCRIBE_GROUP, groups, self._host.locate)
        return as_seen_by(caller, places)

    async def heartbeat(self, caller: Caller, request: Heartbeat, *, timeout_ms: int) -> HeartbeatResult:
        """Join, stay, leave; who may not read a topic that it names does not. Cancellation: it may be done."""
        charge_to(caller)
        self._access.check(caller, Operation.READ_GROUP, request.group)
        for topic in () if request.subscription is None else request.subscription.topics or ():
            self._access.check(caller, Operation.READ_TOPIC, topic)
        request = replace(request, principal=caller.principal, roles=caller.roles)
        try:
            return await self._host.heartbeat(request, timeout_ms=timeout_ms)
        except NotCoordinator:
            if self._forwarder is None or request.member_epoch > LEAVE_EPOCH:
                raise
        return await self._forwarder.pass_on(request)

    def watch(self, caller: Caller, group: str, member_id: str) -> AsyncIterator[None]:
        """Yield when a heartbeat is due at once; closing it tells that the connection is lost."""
        self._access.check(caller, Operation.READ_GROUP, group)
        return self._host.watch(group, member_id)

    async def join(self, caller: Caller, request: JoinGroup, *, timeout_ms: int) -> JoinResult:
        """Have a classic member take part in the next generation; waits for the others.

        Cancellation: the member has not joined.
        """
        charge_to(caller)
        self._access.check(caller, Operation.READ_GROUP, request.group)
        return await self._host.join(replace(request, principal=caller.principal), timeout_ms=timeout_ms)

    async def sync(self, caller: Caller, request: SyncGroup, *, timeout_ms: int) -> SyncResult:
        """Give a classic member its assignment; waits for the leader's. Cancellation: what it brought may be taken."""
        charge_to(caller)
        self._access.check(caller, Operation.READ_GROUP, request.group)
        return await self._host.sync(request, timeout_ms=timeout_ms)

    async def classic_heartbeat(self, caller: Caller, request: ClassicHeartbeat, *, timeout_ms: int) -> None:
        """Hear a classic member. Cancellation: it may be heard."""
        charge_to(caller)
        self._access.check(caller, Operation.READ_GROUP, request.group)
        await self._host.classic_heartbeat(request, timeout_ms=timeout_ms)

    async def leave(self, caller: Caller, request: LeaveGroup, *, timeout_ms: int) -> LeaveResult:
        """Let classic members go; errors of single ones are in the result. Cancellation: they may be gone."""
        charge_to(caller)
        self._access.check(caller, Operation.READ_GROUP, request.group)
        try:
            return await self._host.leave(request, timeout_ms=timeout_ms)
        except NotCoordinator:
            # Who names only an instance id is a tool, and looks for the coordinator.
            if self._forwarder is None or not all(member.member_id for member in request.members):
                raise
        return await self._forwarder.pass_on_classic(request)

    def lose(self, group: str, member_id: str) -> None:
        """Note that a member which watches nothing has lost its connection."""
        self._host.lose(group, member_id)

    async def commit(self, caller: Caller, request: CommitOffsets, *, timeout_ms: int) -> CommitResult:
        """Keep offsets; errors of single partitions are in the result. Cancellation: they may be kept."""
        charge_to(caller)
        self._access.check(caller, Operation.READ_GROUP, request.group)
        if request.transaction is not None:
            self._access.check(caller, Operation.WRITE_TRANSACTIONAL_ID, request.transaction.transactional_id)
        if not request.reason:
            return await self._commit(caller, request, timeout_ms=timeout_ms)
        with audited(caller, "set_offsets", request.group, partitions=len(request.items), reason=request.reason):
            return await self._commit(caller, request, timeout_ms=timeout_ms)

    async def _commit(self, caller: Caller, request: CommitOffsets, *, timeout_ms: int) -> CommitResult:
        """Keep the offsets of topics that the caller may read."""
        refusals = self._refusals(
            caller, Operation.READ_TOPIC, [(item.topic, item.topic_id, item.partition) for item in request.items]
        )
        if not any(refusals):
            result = await self._commit_allowed(request, timeout_ms=timeout_ms)
            return self._results(caller, result.errors) if any(result.errors) else result
        allowed = tuple([item for item, refusal in zip(request.items, refusals, strict=True) if refusal is None])
        result = CommitResult(errors=())
        if allowed:
            result = await self._commit_allowed(replace(request, items=allowed), timeout_ms=timeout_ms)
        return self._results(caller, _merged(refusals, result.errors))

    async def _commit_allowed(self, request: CommitOffsets, *, timeout_ms: int) -> CommitResult:
        try:
            return await self._host.commit(request, timeout_ms=timeout_ms)
        except NotCoordinator:
            # A transaction has a coordinator of its own, and a static member an error that calls do not carry.
            if not (self._forwarder and request.member_id) or request.transaction or request.instance_id:
                raise
            if any(item.offset < 0 for item in request.items):
                raise  # the native call that forwards a commit accepts no negative offsets
        return await self._forwarder.commit(request, timeout_ms=timeout_ms)

    async def fetch(
        self, caller: Caller, request: FetchOffsets, *, refuses_if_hidden: bool = False, timeout_ms: int
    ) -> tuple[FetchedOffset, ...]:
        """Read offsets; a request for all gets those of the topics that the caller may describe.

        Args:
            refuses_if_hidden: fail if the group has offsets and all are hidden. Kafka's protocol has an empty result.
        """
        charge_to(caller)
        self._access.check(caller, Operation.DESCRIBE_GROUP, request.group)
        if request.start == "latest":
            self._access.check(caller, Operation.READ_GROUP, request.group)
        elif request.start is not None and not self._access.may(caller, Operation.READ_GROUP, request.group):
            request = replace(request, start=None)  # only a consumer changes the group
        if request.partitions is None:
            found = await self._fetch(caller, request, timeout_ms=timeout_ms)
            shown = tuple([item for item in found if self._access.may(caller, Operation.DESCRIBE_TOPIC, item.topic)])
            if refuses_if_hidden and found and not shown:
                raise hidden_topics_error(caller, f"group {request.group!r}")
            return shown
        refusals = self._refusals(caller, Operation.DESCRIBE_TOPIC, request.partitions)
        if not any(refusals):
            return await self._fetch(caller, request, timeout_ms=timeout_ms)
        allowed = tuple([item for item, refusal in zip(request.partitions, refusals, strict=True) if refusal is None])
        found = (
            await self._fetch(caller, replace(request, partitions=allowed), timeout_ms=timeout_ms) if allowed else ()
        )
        refused = [
            None
            if error is None
            else FetchedOffset(topic=topic, topic_id=topic_id, partition=partition, value=None, error=error)
            for (topic, topic_id, partition), error in zip(request.partitions, refusals, strict=True)
        ]
        return _merged(refused, found)

    async def _fetch(self, caller: Caller, request: FetchOffsets, *, timeout_ms: int) -> tuple[FetchedOffset, ...]:
        found = await self._host.fetch(request, timeout_ms=timeout_ms)
        return tuple(
            [item if item.error is None else replace(item, error=self._shown(caller, item.error)) for item in found]
        )

    def _shown(self, caller: Caller, error: LogClusterError) -> LogClusterError:
        """The error of an offset, without the name of a transaction that the caller may not describe."""
        name = error.facts.get("transactional_id") if isinstance(error, UnstableOffsetCommit) else None
        if name is None or self._access.may(caller, Operation.DESCRIBE_TRANSACTIONAL_ID, str(name)):
            return error
        return UnstableOffsetCommit("the offset is pending in a transaction that has not completed")

    def _results(self, caller: Caller, errors: Sequence[LogClusterError | None]) -> CommitResult:
        return CommitResult(errors=tuple([None if error is None else self._shown(caller, error) for error in errors]))

    async def delete_offsets(self, caller: Caller, request: DeleteOffsets, *, timeout_ms: int) -> CommitResult:
        """Forget offsets. Cancellation: they may be forgotten."""
        charge_to(caller)
        self._access.check(caller, Operation.DELETE_GROUP, request.group)
        refusals = self._refusals(caller, Operation.READ_TOPIC, request.partitions)
        allowed = tuple([item for item, refusal in zip(request.partitions, refusals, strict=True) if refusal is None])
        result = CommitResult(errors=())
        if allowed or not refusals:
            with audited(caller, "delete_offsets", request.group):
                result = await self._host.delete_offsets(replace(request, partitions=allowed), timeout_ms=timeout_ms)
        return self._results(caller, _merged(refusals, result.errors))

    async def list_groups(self, caller: Caller) -> tuple[list[GroupListing], Coverage]:
        """Groups here that the caller may see, and the shards that they cover. Cancellation: atomic."""
        charge_to(caller)
        self._access.check(caller, Operation.CONNECT)
        listings, coverage = await self._host.list_groups()
        return [listing for listing in listings if may_see_group(self._access, caller, listing.group)], coverage

    async def describe(self, caller: Caller, group: str, *, timeout_ms: int) -> GroupDescription:
        """Describe a group and its offsets, without the topics that the caller may not describe.

        Raises:
            TopicAuthorizationFailed: the group uses topics, and all are hidden.
        Cancellation: atomic.
        """
        charge_to(caller)
        self._access.check(caller, Operation.DESCRIBE_GROUP, group)
        shown = visible_group(await self._host.describe(group, timeout_ms=timeout_ms), self._may_see(caller))
        if shown.hidden_topic_count and not topics_of(shown):
            raise hidden_topics_error(caller, f"group {group!r}")
        return shown

    async def describe_members(
        self, caller: Caller, group: str, *, refuses_if_hidden: bool = False, timeout_ms: int
    ) -> GroupDescription:
        """As `describe`, without offsets, for protocols that cannot mark a description as partial.

        Args:
            refuses_if_hidden: fail if a member of a consumer group has any hidden topic.
        """
        charge_to(caller)
        self._access.check(caller, Operation.DESCRIBE_GROUP, group)
        whole = replace(await self._host.describe(group, timeout_ms=timeout_ms), offsets=())
        shown = visible_group(whole, self._may_see(caller))
        if refuses_if_hidden and shown.hidden_topic_count and shown.kind == "consumer":
            raise hidden_topics_error(caller, f"group {group!r}")
        return shown

    def allowed_operations(self, caller: Caller, group: str) -> frozenset[AclOperation]:
        """What the caller may do with a group."""
        return self._access.allowed_operations(caller, ResourceType.GROUP, group)

    def _may_see(self, caller: Caller) -> Callable[[str], bool]:
        return lambda topic: self._access.may(caller, Operation.DESCRIBE_TOPIC, topic)

    async def delete(self, caller: Caller, group: str, *, timeout_ms: int) -> None:
        """Forget a group without members. Cancellation: it may be forgotten."""
        charge_to(caller)
        self._access.check(caller, Operation.DELETE_GROUP, group)
        with audited(caller, "delete_group", group):
            await self._host.delete(group, timeout_ms=timeout_ms)

    async def events(
        self, caller: Caller, group: str, after_sequence: int, count_max: int, *, timeout_ms: int
    ) -> GroupEvents:
        """What happened in a group. Cancellation: atomic."""
        charge_to(caller)
        self._access.check(caller, Operation.DESCRIBE_GROUP, group)
        events = await self._host.events(group, after_sequence, count_max, timeout_ms=timeout_ms)
        return visible_events(events, self._may_see(caller))

    def _refusals(
        self, caller: Caller, operation: Operation, items: Iterable[tuple[str, TopicId | None, int]]
    ) -> list[LogClusterError | None]:
        """Why a caller may not do it with the topics of these partitions; None where it may."""
        refusals: list[LogClusterError | None] = []
        known: dict[tuple[str, TopicId | None], LogClusterError | None] = {}
        for topic, topic_id, _ in items:
            if (topic, topic_id) not in known:
                known[topic, topic_id] = self._refusal(caller, operation, topic, topic_id)
            refusals.append(known[topic, topic_id])
        return refusals

    def _refusal(
        self, caller: Caller, operation: Operation, topic: str, topic_id: TopicId | None
    ) -> LogClusterError | None:
        name = topic or (None if topic_id is None else self._host.topic_name(topic_id))
        if name:  # otherwise there is no such topic, as the answer will say
            try:
                self._access.check(caller, operation, name)
            except TopicAuthorizationFailed as error:
                return error if topic or topic_id is None else refusal_by_id(caller, topic_id, error)
            except LogClusterError as error:
                return error
        return None


def may_see_group(access: Access, caller: Caller, group: str) -> bool:
    """Whether a list shows the group."""
    return access.may(caller, Operation.DESCRIBE_CLUSTER) or access.may(caller, Operation.DESCRIBE_GROUP, group)


def _merged[Answer](refused: Sequence[Answer | None], answered: Iterable[Answer]) -> tuple[Answer, ...]:
    """The answers in the order of what was asked: what was refused here, and the others."""
    answers = iter(answered)
    return tuple([next(answers) if refusal is None else refusal for refusal in refused])


def check_count(count: int, count_max: int, what: str) -> None:
    """Refuse a message with too many parts before they are read: there is room for millions.

    Raises:
        InvalidRequest: there are more.
    """
    if count > count_max:
        raise InvalidRequest(f"the request has {count} {what}; the limit is {count_max}")
