"""The admin calls on topics that take more than one request, or interpret the result of a retry."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from typing import Any

from logcluster.client.admin.calls import ATTEMPT_MS, TOPIC_SPREAD_MS, AdminCalls
from logcluster.client.admin.config_values import config_text
from logcluster.client.admin.group_descriptions import detail_error
from logcluster.client.admin.topic_counts import check_counts
from logcluster.client.connections import call
from logcluster.client.metadata import answer_from_wire
from logcluster.client.metadata_cache import TopicFacts
from logcluster.client.offsets import look_up_offsets, retry_lookup
from logcluster.client.records import Point, Timestamp, normalize_point
from logcluster.client.retry import AfterUnknownOutcome
from logcluster.model.errors import (
    InvalidRequest,
    LogClusterError,
    RequestTimedOut,
    TopicAlreadyExists,
    UnknownTopicId,
    UnknownTopicOrPartition,
)
from logcluster.model.ids import TopicPartition
from logcluster.runtime.loop_budget import in_turns
from logcluster.wire.gen.logcluster.v1 import admin_pb2, metadata_pb2

_POLL_MS = 20


async def create_topic(
    calls: AdminCalls,
    name: str,
    *,
    partitions: int | None,
    replication_factor: int | None,
    config: Mapping[str, object] | None,
    assignments: Sequence[Sequence[int]] | None,
    exist_ok: bool,
    validate_only: bool,
    timeout_ms: int | None,
    if_standby_source: str = "",
) -> TopicFacts:
    """Create a topic. "Already exists" after an attempt with an unknown outcome counts as success."""
    check_counts(partitions, replication_factor)
    topic = admin_pb2.NewTopic(
        name=name,
        partitions=partitions or 0,
        replication_factor=replication_factor or 0,
        config={key: config_text(value) for key, value in (config or {}).items()},
        assignments=[admin_pb2.ReplicaAssignment(broker_ids=ids) for ids in assignments or ()],
    )
    request = admin_pb2.CreateTopicsRequest(
        topics=[topic], validate_only=validate_only, if_standby_source=if_standby_source
    )
    try:
        response = await calls.ask(
            lambda stubs: stubs.admin.CreateTopics,
            request,
            first_error=_first_topic_error,
            timeout_ms=timeout_ms,
            repeats_ok=False,
        )
    except AfterUnknownOutcome as repeated:
        if not isinstance(repeated.error, TopicAlreadyExists):
            raise repeated.error from repeated
    except TopicAlreadyExists:
        if not exist_ok:
            raise
    else:
        if validate_only:
            result = response.topics[0] if response.topics else admin_pb2.TopicResult(name=name)
            return TopicFacts(name=name, topic_id=result.topic_id)
    return await _wait_until_led(calls, name, timeout_ms)


async def delete_topic(
    calls: AdminCalls, name: str, *, missing_ok: bool, topic_id: bytes | None, timeout_ms: int | None
) -> None:
    """Delete a topic. "Does not exist" after an attempt with an unknown outcome counts as success."""
    request = admin_pb2.DeleteTopicsRequest(names=[name], topic_ids={} if topic_id is None else {name: topic_id})
    try:
        response = await calls.ask(
            lambda stubs: stubs.admin.DeleteTopics,
            request,
            first_error=_first_topic_error,
            timeout_ms=timeout_ms,
            repeats_ok=False,
            final_errors=(UnknownTopicId,),  # the controller has compared the ids
        )
    except AfterUnknownOutcome as repeated:
        if not isinstance(repeated.error, UnknownTopicOrPartition):
            raise repeated.error from repeated
    except UnknownTopicOrPartition:
        if not missing_ok:
            raise
    else:
        if response.topics and response.topics[0].topic_id:
            calls.context.metadata.forget_topic(name, response.topics[0].topic_id)
            return
    calls.context.metadata.request_refresh()


async def list_topics(calls: AdminCalls, *, include_internal: bool) -> dict[str, TopicFacts]:
    """Describe all topics. A long list is decoded in several turns of the event loop."""
    request = metadata_pb2.GetMetadataRequest(all_topics=True, include_internal=include_internal)
    response = await calls.ask(lambda stubs: stubs.metadata.GetMetadata, request)
    found: dict[str, TopicFacts] = {}
    async for some in in_turns(response.topics, calls.context.clock):
        answer = answer_from_wire(metadata_pb2.GetMetadataResponse(topics=some))
        found.update((topic.name, topic) for topic in _existing(calls, answer.topics))
    return {name: found[name] for name in sorted(found)}


async def describe_topic(calls: AdminCalls, name: str) -> TopicFacts:
    """Describe a topic, allowing time for a new one to reach every broker."""
    deadline_ms = calls.context.clock.monotonic_ms() + TOPIC_SPREAD_MS
    while (facts := await find_topic(calls, name)) is None:
        if calls.context.clock.monotonic_ms() >= deadline_ms:
            raise UnknownTopicOrPartition(f"topic {name!r} does not exist", topic=name)
        await calls.context.clock.sleep_ms(_POLL_MS)
    return facts


async def create_partitions(
    calls: AdminCalls,
    name: str,
    partitions: int,
    *,
    assignments: Sequence[Sequence[int]] | None,
    validate_only: bool,
    if_standby_source: str = "",
) -> TopicFacts:
    """Add partitions, and wait for their leaders."""
    check_counts(partitions, None)
    request = admin_pb2.CreatePartitionsRequest(
        topic=name,
        partitions=partitions,
        assignments=[admin_pb2.ReplicaAssignment(broker_ids=ids) for ids in assignments or ()],
        validate_only=validate_only,
        if_standby_source=if_standby_source,
    )
    await calls.ask(
        lambda stubs: stubs.admin.CreatePartitions,
        request,
        first_error=lambda response: detail_error(response.topic),
    )
    return await _wait_until_led(calls, name, None, partition_count=0 if validate_only else partitions)


async def delete_records(calls: AdminCalls, before: Mapping[tuple[str, int], int | None]) -> dict[TopicPartition, int]:
    """Send each leader the deletions for its partitions, until all have succeeded."""
    names = [TopicPartition(*name) for name in before]
    offsets = {TopicPartition(*name): offset for name, offset in before.items()}
    context = calls.context
    for topic in dict.fromkeys(name.topic for name in names):
        await context.metadata.topic(topic)
    starts: dict[TopicPartition, int] = {}

    async def attempt(left_ms: int) -> None:
        by_leader: dict[int, list[TopicPartition]] = {}
        for name in names:
            leader = context.cache.leader(*name)
            if leader is None:
                raise UnknownTopicOrPartition(f"partition {name} does not exist")
            if name not in starts and leader.broker_id is not None:
                by_leader.setdefault(leader.broker_id, []).append(name)
        try:
            for broker_id, led in by_leader.items():
                request = admin_pb2.DeleteRecordsRequest()
                for name in led:
                    offset = offsets[name]
                    request.partitions.add(
                        topic=name.topic, partition=name.partition, before_offset=-1 if offset is None else offset
                    )
                stub = context.connections.stubs(broker_id).admin
                response = await call(stub.DeleteRecords, request, timeout_ms=min(left_ms, ATTEMPT_MS))
                for result in response.partitions:
                    _raise_detail(result)
                    starts[TopicPartition(result.topic, result.partition)] = result.log_start_offset
        except LogClusterError:
            context.metadata.request_refresh()
            raise
        if len(starts) < len(names):
            context.metadata.request_refresh()
            raise RequestTimedOut("some partitions have no leader")

    await calls.retry(attempt)
    return starts


async def list_offsets(calls: AdminCalls, topic: str, point: Point, *, isolation: str) -> list[int]:
    """Look up one position in every partition of a topic."""
    facts = await calls.context.metadata.topic(topic)
    normal = normalize_point(point)
    if isinstance(normal, int) and not isinstance(normal, Timestamp):
        raise InvalidRequest(
            "an offset cannot be looked up by offset", hint='pass "earliest", "latest", a datetime or a Timestamp'
        )
    names = [TopicPartition(topic, partition.partition) for partition in facts.partitions]
    found = await retry_lookup(
        lambda left_ms: look_up_offsets(
            dict.fromkeys(names, normal), context=calls.context, isolation=isolation, timeout_ms=left_ms
        ),
        calls.context,
    )
    return [found[name] for name in names]


async def find_topic(calls: AdminCalls, name: str) -> TopicFacts | None:
    """Describe a topic, or return None at once if the responding broker does not know it."""
    request = metadata_pb2.GetMetadataRequest(topics=[name], include_internal=True)
    response = await calls.ask(lambda stubs: stubs.metadata.GetMetadata, request)
    answer = answer_from_wire(response)
    return next((topic for topic in _existing(calls, answer.topics) if topic.name == name), None)


def _existing(calls: AdminCalls, topics: Sequence[TopicFacts]) -> list[TopicFacts]:
    return [topic for topic in topics if not calls.context.cache.was_deleted(topic.name, topic.topic_id)]


async def _wait_until_led(
    calls: AdminCalls, name: str, timeout_ms: int | None, *, partition_count: int = 1
) -> TopicFacts:
    """Wait until the responding broker knows the topic and the leader of every partition."""
    clock = calls.context.clock
    deadline_ms = clock.monotonic_ms() + calls.timeout_ms(timeout_ms, calls.context.options.request_timeout_ms)
    while True:
        facts = await find_topic(calls, name)
        if (
            facts is not None
            and len(facts.partitions) >= partition_count
            and all(partition.leader_id is not None for partition in facts.partitions)
        ):
            with contextlib.suppress(LogClusterError):
                await _update_cache(calls, facts, deadline_ms)
            return facts
        if clock.monotonic_ms() >= deadline_ms:
            raise RequestTimedOut(
                f"topic {name!r} was created, but some partition has no leader yet", topic=name, waiting_for="leaders"
            )
        await clock.sleep_ms(_POLL_MS)


async def _update_cache(calls: AdminCalls, facts: TopicFacts, deadline_ms: int) -> None:
    """Refresh what this client's producers and consumers know about a topic that was created again or has grown."""
    cache, metadata, clock = calls.context.cache, calls.context.metadata, calls.context.clock
    if cache.topic_id(facts.name) not in {b"", facts.topic_id}:
        await metadata.refresh()
    while (
        cache.topic_id(facts.name) == facts.topic_id
        and 0 < cache.partition_count(facts.name) < len(facts.partitions)
        and clock.monotonic_ms() < deadline_ms
    ):
        metadata.add_topics(facts.name)
        await metadata.refresh()  # repeated, because another broker may respond, and lag behind


def _first_topic_error(response: Any) -> LogClusterError | None:
    return next(filter(None, map(detail_error, response.topics)), None)


def _raise_detail(result: Any) -> None:
    error = detail_error(result)
    if error is not None:
        raise error
