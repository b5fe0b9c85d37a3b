"""The admin calls that move partitions between brokers, and their result type."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, Literal

from logcluster.client.admin.calls import READ_ATTEMPT_MS, AdminCalls
from logcluster.client.admin.rights import name_list
from logcluster.client.connections import call
from logcluster.client.metadata import answer_from_wire
from logcluster.client.metadata_cache import TopicFacts
from logcluster.client.retry import is_transient
from logcluster.model.errors import (
    InvalidRequest,
    LogClusterError,
    RequestTimedOut,
    UnknownTopicOrPartition,
)
from logcluster.model.move_errors import NoReassignmentInProgress
from logcluster.model.moves import MoveOrigin, PartitionMove
from logcluster.wire.gen.logcluster.v1 import admin_pb2, metadata_pb2
from logcluster.wire.move_messages import read_move
from logcluster.wire.status import error_from_detail

PARTITIONS_PER_CALL: Final = 1_000
"""A larger change is sent as several requests, so that no broker spends long on decoding one."""
POLL_INTERVAL_MS: Final = 250
_ID_MAX: Final = 2**31 - 1
_THROTTLE_MAX: Final = 2**63 - 1

MoveState = Literal["planned", "moving", "completed", "canceled", "superseded", "deleted", "refused"]


@dataclass(frozen=True, slots=True, kw_only=True)
class MoveFacts:
    """The move of one partition to other brokers."""

    topic: str
    """The topic name."""
    partition: int
    """The partition number."""
    state: MoveState
    """`"moving"`, `"completed"` or `"canceled"`; `"superseded"` if the partition was given another target; `"deleted"`
    if its topic was deleted; `"planned"` after `validate_only`; or `"refused"`, with an `error`."""
    original: tuple[int, ...] = ()
    """The replicas before the move."""
    target: tuple[int, ...] = ()
    """The replicas after the move, with the preferred leader first."""
    throttle_bytes_per_second: int = 0
    """The throttle, or 0 if there is none."""
    origin: MoveOrigin = MoveOrigin.OPERATOR
    """Who started the move, and why."""
    total_bytes: int | None = None
    """The size of the leader's log times the number of adding replicas. `None` if the leader has not reported it."""
    copied_bytes: int | None = None
    """An estimate of how much of `total_bytes` has been copied."""
    rate_bytes_per_second: int | None = None
    """The average copy rate over the last ten seconds."""
    stall_reason: str = ""
    """Why the move makes no progress. Empty if no reason is known."""
    error: LogClusterError | None = None
    """Why the request was refused for this partition, or `None`."""
    topic_id: bytes = b""
    """The topic ID."""
    partition_epoch: int = -1
    """The version of the partition's metadata that this description reflects."""

    @property
    def adding(self) -> tuple[int, ...]:
        """The brokers that gain a replica."""
        return PartitionMove(original=self.original, target=self.target).adding

    @property
    def removing(self) -> tuple[int, ...]:
        """The brokers that lose their replica."""
        return PartitionMove(original=self.original, target=self.target).removing


async def move(
    calls: AdminCalls, targets: Mapping[tuple[str, int], Sequence[int]], throttle: int | None, *, validate_only: bool
) -> list[MoveFacts]:
    """See `Admin.move_partitions`."""
    items = [_item(key, target=target) for key, target in targets.items()]
    results = await _alter(calls, items, throttle, validate_only=validate_only)
    return [
        _result(result, "planned" if validate_only else "moving" if result.is_moving else "completed")
        for result in results
    ]


async def cancel(calls: AdminCalls, partitions: Iterable[tuple[str, int]] | None) -> list[MoveFacts]:
    """See `Admin.cancel_moves`."""
    if partitions is None:
        return without_ended(await cancel(calls, await _moving_partitions(calls)))
    items = [_item(key, cancel=True) for key in dict.fromkeys(partitions)]
    return [_result(result, "canceled") for result in await _alter(calls, items, None)]


async def throttle(calls: AdminCalls, rate: int, partitions: Iterable[tuple[str, int]] | None) -> list[MoveFacts]:
    """See `Admin.throttle_moves`."""
    if partitions is None:
        return without_ended(await throttle(calls, rate, await _moving_partitions(calls)))
    results = await _alter(calls, [_item(key) for key in dict.fromkeys(partitions)], rate, throttle_only=True)
    return [_result(result, "moving" if result.is_moving else "completed") for result in results]


def without_ended(results: list[MoveFacts]) -> list[MoveFacts]:
    """Omit the results for listed moves that had ended when the request arrived."""
    return [one for one in results if not isinstance(one.error, NoReassignmentInProgress | UnknownTopicOrPartition)]


def _item(key: tuple[str, int], *, target: Sequence[int] = (), cancel: bool = False) -> admin_pb2.Reassignment:
    topic, partition = key
    for what, number in (("partition number", partition), *(("broker ID", member) for member in target)):
        if not isinstance(number, int) or not 0 <= number <= _ID_MAX:
            raise InvalidRequest(f"a {what} must be an integer from 0 to {_ID_MAX}, not {number!r}")
    return admin_pb2.Reassignment(topic=topic, partition=partition, target=target, cancel=cancel)


async def _alter(
    calls: AdminCalls, items: list[admin_pb2.Reassignment], rate: int | None, **flags: bool
) -> list[admin_pb2.ReassignmentResult]:
    if rate is not None and (not isinstance(rate, int) or not 0 <= rate <= _THROTTLE_MAX):
        raise InvalidRequest(
            f"the throttle must be an integer from 0 to {_THROTTLE_MAX}, not {rate!r}", hint="use 0 for no limit"
        )
    results: list[admin_pb2.ReassignmentResult] = []
    for start in range(0, len(items), PARTITIONS_PER_CALL):
        request = admin_pb2.AlterReassignmentsRequest(
            partitions=items[start : start + PARTITIONS_PER_CALL], throttle_bytes_per_second=rate, **flags
        )
        results += (await calls.ask(lambda stubs: stubs.admin.AlterReassignments, request)).partitions
    return results


def _result(result: admin_pb2.ReassignmentResult, state: MoveState) -> MoveFacts:
    if result.HasField("error"):
        error = error_from_detail(result.error)
        return MoveFacts(topic=result.topic, partition=result.partition, state="refused", error=error)
    return _facts(result, state)


def _facts(message: admin_pb2.ReassignmentResult | admin_pb2.OngoingReassignment, state: MoveState) -> MoveFacts:
    known = read_move(message.move)
    return MoveFacts(
        topic=message.topic,
        partition=message.partition,
        state=state,
        original=known.original,
        target=known.target,
        throttle_bytes_per_second=known.throttle_bytes_per_second,
        origin=known.origin,
        topic_id=message.topic_id,
        partition_epoch=message.partition_epoch,
    )


async def _listed(calls: AdminCalls, topics: Sequence[str]) -> list[admin_pb2.OngoingReassignment]:
    request = admin_pb2.ListReassignmentsRequest(topics=topics)
    return list((await calls.ask(lambda stubs: stubs.admin.ListReassignments, request)).partitions)


async def _moving_partitions(calls: AdminCalls) -> list[tuple[str, int]]:
    return sorted((one.topic, one.partition) for one in await _listed(calls, ()))


async def list_moves(calls: AdminCalls, topics: Sequence[str]) -> list[MoveFacts]:
    """See `Admin.list_moves`. Any broker lists the moves, and their leaders add the progress."""
    names = name_list(topics)
    listed = {(one.topic, one.partition): one for one in await _listed(calls, names)}
    leader_ids = {
        one.leader_id for one in listed.values() if one.HasField("leader_id") and not one.HasField("progress")
    }
    if leader_ids:
        calls.context.cache.apply(answer_from_wire(await _metadata(calls, ())))
    request = admin_pb2.ListReassignmentsRequest(topics=names, led_only=True)
    for leader_id in sorted(leader_ids):
        try:
            stub = calls.context.connections.stubs(leader_id).admin
            response = await call(stub.ListReassignments, request, timeout_ms=2 * READ_ATTEMPT_MS)
        except LogClusterError as error:
            if not is_transient(error):
                raise
            continue  # The progress of this leader's moves stays unknown.
        for one in response.partitions:
            key = (one.topic, one.partition)
            if key in listed and one.partition_epoch >= listed[key].partition_epoch:
                listed[key] = one
    return [_ongoing(listed[key]) for key in sorted(listed)]


def _ongoing(message: admin_pb2.OngoingReassignment) -> MoveFacts:
    facts = replace(_facts(message, "moving"), stall_reason=message.stall_reason)
    if not message.HasField("progress"):
        return facts
    progress = message.progress
    return replace(
        facts,
        total_bytes=progress.total_bytes,
        copied_bytes=progress.copied_bytes,
        rate_bytes_per_second=progress.rate_bytes_per_second,
    )


async def _metadata(calls: AdminCalls, topics: Sequence[str]) -> Any:
    request = metadata_pb2.GetMetadataRequest(topics=topics, include_internal=True)
    return await calls.ask(lambda stubs: stubs.metadata.GetMetadata, request)


async def describe(calls: AdminCalls, moves: list[MoveFacts]) -> list[MoveFacts]:
    """See `Admin.describe_moves`. Metadata that is older than a move's description says nothing about it."""
    moving = [one for one in moves if one.state == "moving"]
    if not moving:
        return moves
    listed = {(one.topic, one.partition): one for one in await list_moves(calls, sorted({m.topic for m in moving}))}
    names = sorted({one.topic for one in moving if (one.topic, one.partition) not in listed})
    topics: dict[str, TopicFacts] = {}
    if names:
        topics = {topic.name: topic for topic in answer_from_wire(await _metadata(calls, names)).topics}
    return [_updated(one, listed.get((one.topic, one.partition)), topics.get(one.topic)) for one in moves]


def _updated(before: MoveFacts, listed: MoveFacts | None, topic: TopicFacts | None) -> MoveFacts:
    if before.state != "moving":
        return before
    current = listed or topic
    if current is None or current.topic_id != before.topic_id:
        return _ended(before, "deleted")
    if isinstance(current, MoveFacts):
        if current.partition_epoch < before.partition_epoch:
            return before
        return current if current.target == before.target else _ended(before, "superseded")
    partition = current.partitions[before.partition] if before.partition < len(current.partitions) else None
    if partition is None or partition.partition_epoch < before.partition_epoch or partition.move is not None:
        return before
    outcomes: dict[tuple[int, ...], MoveState] = {before.original: "canceled", before.target: "completed"}
    return _ended(before, outcomes.get(partition.replicas, "superseded"))


def _ended(before: MoveFacts, state: MoveState) -> MoveFacts:
    copied_bytes = before.total_bytes if state == "completed" else before.copied_bytes
    return replace(before, state=state, copied_bytes=copied_bytes, rate_bytes_per_second=None, stall_reason="")


async def wait(calls: AdminCalls, moves: list[MoveFacts], timeout_ms: int | None) -> list[MoveFacts]:
    """See `Admin.wait_for_moves`."""
    clock = calls.context.clock
    started_ms = clock.monotonic_ms()
    while True:
        try:
            moves = await describe(calls, moves)
        except LogClusterError as error:
            if not is_transient(error):
                raise
        moving = next((one for one in moves if one.state == "moving"), None)
        if moving is None:
            return moves
        if timeout_ms is not None and clock.monotonic_ms() - started_ms >= timeout_ms:
            reason = f": {moving.stall_reason}" if moving.stall_reason else ""
            raise RequestTimedOut(
                f"partition {moving.topic}-{moving.partition} is still moving after {timeout_ms} ms{reason}",
                hint="the move continues in the background; `logcluster partition moves` shows its progress",
                waiting_for="moves",
            )
        await clock.sleep_ms(POLL_INTERVAL_MS)
