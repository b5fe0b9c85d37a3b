"""Queries leaders for start offsets, end offsets and record timestamps, for the administration of groups.

Partitions without a leader and missing topics are omitted from the results instead of failing the call, because
operators inspect a group mostly when something is wrong.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from logcluster.client.connections import call
from logcluster.client.context import Context
from logcluster.client.metadata import answer_from_wire
from logcluster.client.metadata_cache import TopicFacts
from logcluster.client.offsets import Query, look_up_offsets, retry_lookup
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicPartition
from logcluster.record.batch import decode_records
from logcluster.record.header import iterate_headers
from logcluster.runtime.fan_out import fan_out
from logcluster.wire.gen.logcluster.v1 import data_pb2, metadata_pb2

_FETCH_MS_MAX = 5_000
_FETCH_PARTITIONS_MAX = 32
"""In one fetch: a broker gives at least a whole batch of each, which may be a MiB."""
_FETCHES_AT_A_TIME = 4
_FETCH_ROUNDS_MAX = 4
"""How often to go on behind batches that hold no record for readers."""
_SKIP_BYTES = 128 * 1024
"""How much of a partition each of those further fetches reads."""


class NextRecord(NamedTuple):
    """The first record at or after an offset."""

    offset: int
    time_ms: int | None
    is_inside_batch: bool
    """Whether its batch starts before the offset that was asked for."""


class LogRange(NamedTuple):
    """What of a log can be read."""

    start: int
    end: int
    """High watermark."""


async def existing_topics(context: Context, names: Iterable[str]) -> dict[str, TopicFacts]:
    """Those of the topics that exist, by name, as a broker knows them now; later refreshes ask about them, too.

    Raises:
        LogClusterError: no broker answered, or one said what is wrong with a topic.
    """
    wanted = sorted(set(names))
    if not wanted:
        return {}
    request = metadata_pb2.GetMetadataRequest(topics=wanted, include_internal=True)
    response = await context.connections.ask_any(
        lambda stubs: stubs.metadata.GetMetadata, request, timeout_ms=context.options.request_timeout_ms
    )
    answer = answer_from_wire(response)
    found = {topic.name: topic for topic in answer.topics}
    context.metadata.add_topics(*found)
    context.cache.apply(answer)
    return found


async def log_ranges(context: Context, partitions: Collection[TopicPartition]) -> dict[TopicPartition, LogRange]:
    """Begin and end of the logs that have a leader; the topics must be known.

    Raises:
        LogClusterError: a leader did not answer within the client's request timeout.
    """
    starts = await ask_leaders(context, dict.fromkeys(partitions, "earliest"))
    ends = await ask_leaders(context, dict.fromkeys(partitions, "latest"))
    return {
        name: LogRange(min(starts[name], ends[name]), ends[name])
        for name in partitions
        if name in starts and name in ends
    }


async def ask_leaders(context: Context, queries: Mapping[TopicPartition, Query]) -> dict[TopicPartition, int]:
    """Offsets by position or time, of the partitions that have a leader.

    Raises:
        LogClusterError: a leader did not answer within the client's request timeout.
    """

    async def attempt(left_ms: int) -> dict[TopicPartition, int]:
        led = {name: query for name, query in queries.items() if _leader_id(context, name) is not None}
        return await look_up_offsets(led, context=context, timeout_ms=left_ms) if led else {}

    return await retry_lookup(attempt, context)


def _leader_id(context: Context, name: TopicPartition) -> int | None:
    leader = context.cache.leader(*name)
    return None if leader is None else leader.broker_id


async def record_times_ms(context: Context, offsets: Mapping[TopicPartition, int]) -> dict[TopicPartition, int]:
    """Timestamps of the first records at or after these offsets; the offsets must lie within the logs."""
    found = await next_records(context, offsets, ends={}, stable={})
    return {name: record.time_ms for name, record in found.items() if record.time_ms is not None}


async def next_records(
    context: Context,
    offsets: Mapping[TopicPartition, int],
    *,
    ends: Mapping[TopicPartition, int],
    stable: Mapping[TopicPartition, int],
) -> dict[TopicPartition, NextRecord]:
    """The first records at or after these offsets; the offsets must lie within the logs.

    There is no call for this, so one batch of each partition is fetched. What a broker does not give is left out,
    and so are partitions with nothing but control records for a long way.

    Args:
        ends: a partition without a record below this offset gets a `NextRecord` at that offset, without a time.
        stable: aborted records below this offset are skipped.
    """
    found: dict[TopicPartition, NextRecord] = {}
    positions = dict(offsets)
    for round_number in range(_FETCH_ROUNDS_MAX):
        by_request: dict[tuple[int, bool], list[TopicPartition]] = {}
        for name, position in positions.items():
            leader_id = _leader_id(context, name)
            if leader_id is not None:
                by_request.setdefault((leader_id, position < stable.get(name, 0)), []).append(name)
        before = dict(positions)
        requests = []
        for (broker_id, is_stable), names in by_request.items():
            for index in range(0, len(names), _FETCH_PARTITIONS_MAX):
                some = {name: positions[name] for name in names[index : index + _FETCH_PARTITIONS_MAX]}
                # A batch comes whole even with a limit of one byte.
                request = _request(context, some, is_stable, max_bytes=_SKIP_BYTES if round_number else 1)
                requests.append((broker_id, request))
        await fan_out(lambda one: _fetch(context, *one, positions, found), requests, limit=_FETCHES_AT_A_TIME)
        for name in [name for name, position in positions.items() if name in ends and position >= ends[name]]:
            found[name] = NextRecord(ends[name], None, is_inside_batch=False)
            del positions[name]
        if positions == before or not positions:
            break
    return found


def _request(
    context: Context, positions: Mapping[TopicPartition, int], is_stable: bool, *, max_bytes: int
) -> data_pb2.FetchRequest:
    request = data_pb2.FetchRequest(min_bytes=1, format=data_pb2.FETCH_FORMAT_BATCHES)
    if is_stable:
        request.isolation = data_pb2.ISOLATION_READ_COMMITTED
    for name, position in positions.items():
        request.partitions.add(
            topic=name.topic,
            partition=name.partition,
            fetch_offset=position,
            max_bytes=max_bytes,
            topic_id=context.cache.topic_id(name.topic) or None,
        )
    return request


async def _fetch(
    context: Context,
    broker_id: int,
    request: data_pb2.FetchRequest,
    positions: dict[TopicPartition, int],
    found: dict[TopicPartition, NextRecord],
) -> None:
    """Move what one broker gives from `positions` to `found`, or its position forward."""
    timeout_ms = min(context.options.request_timeout_ms, _FETCH_MS_MAX)
    try:
        stub = context.connections.stubs(broker_id).data
        response: data_pb2.FetchResponse = await call(stub.Fetch, request, timeout_ms=timeout_ms)
        for answer in response.partitions:
            name = TopicPartition(answer.topic, answer.partition)
            if name not in positions or (answer.HasField("error") and answer.error.code):
                continue
            record, next_offset = _first_record(answer, positions[name])
            if record is not None:
                found[name] = record
                del positions[name]
            else:
                positions[name] = max(positions[name], next_offset, answer.next_offset)
    except LogClusterError as error:
        # An age that cannot be told is no reason to withhold the rest.
        if error.refresh_metadata:
            context.metadata.request_refresh()


def _first_record(answer: data_pb2.PartitionFetch, offset: int) -> tuple[NextRecord | None, int]:
    """The first record at or after an offset that was not aborted, and the offset behind the batches."""
    batches, next_offset = answer.batches, offset
    aborted = {(item.producer_id, item.first_offset) for item in answer.aborted_transactions}
    for position, header in iterate_headers(batches):
        next_offset = header.next_offset
        begun = {item for item in aborted if item[0] == header.producer_id and item[1] <= header.base_offset}
        if header.is_control:
            aborted -= begun
        elif header.next_offset > offset and not (begun and header.is_transactional):
            for record in decode_records(batches[position : position + header.size_bytes]):
                if record.offset >= offset:
                    return NextRecord(record.offset, record.timestamp, offset > header.base_offset), next_offset
    return None, next_offset
