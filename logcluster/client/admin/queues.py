"""`client.admin.queues`: the admin calls for queues.

The leader of a partition knows the progress of its queues, and the coordinators of the queue state know which queues
exist. Listing and describing therefore query every broker. See docs/protocol/queues.md.
"""

from __future__ import annotations

import builtins
import shlex
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final, NamedTuple

from logcluster.client.admin.calls import AdminCalls
from logcluster.client.admin.listings import ask_every_broker, ask_every_coordinator, retry_rule
from logcluster.client.admin.queue_descriptions import (
    DECISIONS,
    Decision,
    QueuedRecord,
    QueueFacts,
    QueueListing,
    QueuePartitionFacts,
    exclusive_facts,
    join_sessions,
    partition_facts,
    queued_record,
)
from logcluster.client.admin.queue_directory import QueueDirectory, directory_of, own_listing
from logcluster.client.admin.routing import DefinitionListing, RoutingAdmin
from logcluster.client.admin.topics import find_topic
from logcluster.client.connections import call
from logcluster.client.context import Context
from logcluster.client.records import ConsumerRecord
from logcluster.client.retry import Doubt, retry
from logcluster.core.catalog.cloud_rules import is_valid_name
from logcluster.core.coordinators.coverage import offline_partitions
from logcluster.model.cloud.queues import TOPIC_PREFIX
from logcluster.model.denials import DENIAL_TYPES
from logcluster.model.errors import (
    CoordinatorNotAvailable,
    InvalidRecordState,
    InvalidRequest,
    LeaderNotAvailable,
    LogClusterError,
    QueueNotFound,
    RequestTimedOut,
    TopicAuthorizationFailed,
    UnknownTopicOrPartition,
)
from logcluster.model.ids import TopicPartition
from logcluster.model.queue_names import QueueName, amqp_name, cloud_name
from logcluster.model.queues import QueueStall
from logcluster.model.routing.entries import NamedQueue
from logcluster.record.dead_letters import content_checksum
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.time_limit import time_limit
from logcluster.wire.coverage import coverage_of
from logcluster.wire.gen.logcluster.v1 import admin_pb2, queues_pb2 as pb
from logcluster.wire.queue_stalls import stall_from_message
from logcluster.wire.status import error_from_detail

_ATTEMPT_MS: Final = 5_000
_PATIENCE_MS: Final = 3_000
"""So long partitions are asked again that have no leader, or another one than a moment ago."""
_PAUSE_MS: Final = 100


class _Listed(NamedTuple):
    """Queues, and what the list leaves out. See the fields of `QueueFacts`."""

    queues: list[QueueListing]
    hidden_partition_count: int = 0
    offline_coordinator_count: int = 0


class QueueAdmin:
    """The admin calls for queues. Available as `Admin.queues`."""

    def __init__(self, context: Context, delete_topic: Callable[[str], Awaitable[object]]) -> None:
        self._delete_topic = delete_topic
        self._context = context
        self._routing = RoutingAdmin(context)

    async def list(self, *, allow_partial: bool = False) -> builtins.list[QueueListing]:
        """Return all queues, sorted by group and topic.

        Args:
            allow_partial: Omit partitions whose coordinator is offline, instead of failing.

        Raises:
            CoordinatorNotAvailable: A coordinator stayed offline for half of the client's request timeout.
            LogClusterError: A broker did not respond within the client's request timeout.
        """
        return (await self._list(pb.ListQueuesRequest(), allow_partial=allow_partial)).queues

    async def directory(self, *, allow_partial: bool = False) -> QueueDirectory:
        """Return the queues of all protocols, with the names that their clients use.

        Args:
            allow_partial: Omit what an offline coordinator knows, instead of failing.

        Raises:
            LogClusterError: As `list`.
        """
        listings = await self.list(allow_partial=allow_partial)
        try:
            async with time_limit(_PATIENCE_MS if allow_partial else None):
                amqp = await self._routing.definitions(with_bindings=False)
        except (LogClusterError, TimeoutError) as error:
            if not allow_partial:
                raise
            why = error.message if isinstance(error, LogClusterError) else "the catalog did not respond"
            return directory_of(listings, DefinitionListing(), f"the AMQP queues could not be listed: {why}")
        if any(queue.options.dead_letter_exchange for queue in amqp.queues):
            amqp = await self._routing.definitions()
        return directory_of(listings, amqp)

    async def find(self, name: str) -> builtins.list[QueueName]:
        """Return the AMQP and SQS queues that have a name or a group, among those that the caller may describe.

        Args:
            name: The name that the queue's clients use, such as `orders`, or its group, such as `sqs.orders`.
        """
        amqp = await self._routing.definitions(with_bindings=False)
        found = [amqp_name(one) for one in amqp.queues if name in (one.name, one.topic)]
        for group in (name, TOPIC_PREFIX + name):
            if group.startswith(TOPIC_PREFIX) and is_valid_name(group.removeprefix(TOPIC_PREFIX)):
                with suppress(QueueNotFound, UnknownTopicOrPartition, *DENIAL_TYPES.values()):
                    if await find_topic(AdminCalls(self._context), group):
                        await self._of(group, [group], allow_partial=True)
                        found.append(cloud_name(group))
        return found

    async def _list(self, request: pb.ListQueuesRequest, *, allow_partial: bool) -> _Listed:
        answers = await ask_every_coordinator(
            self._context, lambda stubs: stubs.queues.ListQueues, request, what="queues", allow_partial=allow_partial
        )
        found: dict[tuple[str, str], set[int]] = {}
        for _, answer in answers:
            for item in answer.queues:
                found.setdefault((item.group, item.topic), set()).update(item.partitions)
        queues = [
            QueueListing(group=group, topic=topic, partitions=tuple(sorted(partitions)))
            for (group, topic), partitions in sorted(found.items())
        ]
        offline = offline_partitions([coverage_of(answer) for _, answer in answers])
        return _Listed(queues, sum(answer.hidden_partition_count for _, answer in answers), len(offline))

    async def configured_groups(self) -> builtins.list[str]:
        """Return the sorted names of the groups that have queue settings, including groups without a queue.

        Raises:
            ClusterAuthorizationFailed: The caller lacks the describe-configs permission on the cluster.
        """
        request = admin_pb2.ListConfiguredGroupsRequest()
        response = await AdminCalls(self._context).ask(lambda stubs: stubs.admin.ListConfiguredGroups, request)
        return [*response.groups]

    async def stalls(self) -> builtins.list[QueueStall]:
        """Return the queue partitions of all groups that have made no progress for several seconds, with the reasons.

        Raises:
            LogClusterError: A broker did not respond within the client's request timeout.
        """
        request = pb.ListQueuesRequest(stalls_only=True)
        responses = await ask_every_broker(self._context, lambda stubs: stubs.queues.ListQueues, request)
        return sorted(stall_from_message(item) for _, response in responses for item in response.stalls)

    async def describe(self, group: str | QueueName, *, listings: Collection[QueueListing] = ()) -> QueueFacts:
        """Return the backlog of each partition and the workers of a group. Unreachable partitions are in `failures`.

        So are partitions whose coordinator is offline. If that applies to all partitions of a topic, the topic is
        omitted; this is possible only if `offline_coordinator_count` is positive.

        Args:
            group: The group name, or a name from `directory` or `find`. Only the latter can describe an AMQP queue that
                is exclusive or has never been used.
            listings: A recent result of `list`. If it includes the group, the queues are not listed again, which is
                most of the brokers' work. `hidden_partition_count` and `offline_coordinator_count` are then 0.

        Raises:
            QueueNotFound: No worker of the group has received records from any topic.
            GroupAuthorizationFailed: The caller is not authorized to describe the group.
            TopicAuthorizationFailed: The caller is not authorized to describe any topic of the group.
            LogClusterError: A broker did not respond within the client's request timeout.
        """
        if isinstance(group, QueueName):
            if group.is_exclusive:
                return await self._describe_exclusive(group)
            if group.protocol != "native":
                topic = await find_topic(AdminCalls(self._context), group.group)
                if topic is None or topic.is_read_only:
                    what = "does not exist" if topic is None else "is inactive, because this cluster is a standby"
                    raise QueueNotFound(f"{group.kind} {group.name!r} {what}", hint="", group=group.group)
                listings = [own_listing(group)]
            return replace(await self.describe(group.group, listings=listings), name=group)
        listed = [queue for queue in listings if queue.group == group]
        queues, hidden_count, offline_count = (
            _Listed(listed) if listed else await self._of(group, (), allow_partial=True)
        )
        wanted = {TopicPartition(queue.topic, partition) for queue in queues for partition in queue.partitions}
        clock = self._context.clock
        deadline_ms = clock.monotonic_ms() + min(_PATIENCE_MS, self._context.options.request_timeout_ms)
        answers: dict[int, pb.DescribeQueueResponse] = {}
        while True:
            found, failures = await self._describe(group, wanted, answers)
            missing = wanted - found.keys()
            if not missing or clock.monotonic_ms() + _PAUSE_MS >= deadline_ms:
                break
            await clock.sleep_ms(_PAUSE_MS)
            self._context.metadata.request_refresh()
        missing |= {name for name, error in failures.items() if isinstance(error, CoordinatorNotAvailable)} - {*found}
        return QueueFacts(
            group=group,
            partitions=tuple([found[name] for name in sorted(found)]),
            sessions=join_sessions(answers),
            failures={name: failures.get(name) or _no_leader(name) for name in sorted(missing)},
            hidden_partition_count=hidden_count,
            offline_coordinator_count=offline_count,
        )

    async def _describe_exclusive(self, name: QueueName) -> QueueFacts:
        (counts,) = await self._routing.count([NamedQueue(virtual_host=name.virtual_host or "", name=name.name)])
        if isinstance(counts, LogClusterError):
            raise counts
        return QueueFacts(group=name.group, partitions=(exclusive_facts(counts),), sessions=(), name=name)

    async def _describe(
        self, group: str, wanted: Collection[TopicPartition], answers: dict[int, pb.DescribeQueueResponse]
    ) -> tuple[dict[TopicPartition, QueuePartitionFacts], dict[TopicPartition, LogClusterError]]:
        """Ask every broker once; their answers are kept in `answers`."""
        context = self._context
        request = pb.DescribeQueueRequest(group=group, topics=sorted({topic for topic, _ in wanted}))
        refusals: dict[int, LogClusterError] = {}
        answers.clear()

        async def ask(broker_id: int) -> None:
            try:
                stub = context.connections.stubs(broker_id).queues
                answers[broker_id] = await call(stub.DescribeQueue, request, timeout_ms=_ATTEMPT_MS)
            except LogClusterError as error:
                refusals[broker_id] = error

        async with TaskScope("describe-queue") as scope:
            active = [broker.broker_id for broker in context.cache.brokers.values() if broker.is_active]
            for task in [scope.spawn(ask(broker_id), name="broker") for broker_id in active]:
                await task
        found: dict[TopicPartition, QueuePartitionFacts] = {}
        failures: dict[TopicPartition, LogClusterError] = {}
        for name in wanted:
            leader = context.cache.leader(*name)
            if leader is not None and leader.broker_id in refusals:
                failures[name] = refusals[leader.broker_id]
        for answer in answers.values():
            for item in answer.partitions:
                name = TopicPartition(item.topic, item.partition)
                if item.error.code:
                    failures[name] = error_from_detail(item.error)
                else:
                    found[name] = partition_facts(item)
        return found, failures

    async def peek(
        self, group: str, topic: str, *, partition: int | None = None, from_offset: int = 0, limit: int = 10
    ) -> builtins.list[QueuedRecord]:
        """Return unfinished records with their delivery state, without locking or consuming them.

        Args:
            group: The group name.
            topic: The topic name.
            partition: The partition to read. Defaults to all partitions, in order.
            from_offset: The first offset to consider in each partition.
            limit: The maximum number of records, over all partitions.

        Raises:
            QueueNotFound: No worker of the group has received records from the topic or partition.
            UnknownTopicOrPartition: The topic or partition does not exist.
            CoordinatorNotAvailable: The coordinator of a partition is offline.
        """
        if limit < 1 or from_offset < 0:
            raise InvalidRequest(
                f"`limit` must be at least 1 and `from_offset` at least 0, not {limit} and {from_offset}"
            )
        if partition is None:
            queues = (await self._whole(group, (topic,))).queues
            partitions = [number for queue in queues for number in queue.partitions]
        else:
            partitions = [partition]
        found: builtins.list[QueuedRecord] = []
        for number in partitions:
            offset = from_offset
            while len(found) < limit and (
                page := await self.peek_once(group, topic, number, offset, limit - len(found))
            ):
                found += page
                offset = page[-1].record.offset + 1
        return found

    async def peek_once(
        self, group: str, topic: str, partition: int, from_offset: int, limit: int
    ) -> builtins.list[QueuedRecord]:
        """As `peek`, but return only as many records as fit in one response. The list is empty at the queue's end.

        Args:
            group: The group name.
            topic: The topic name.
            partition: The partition to read.
            from_offset: The first offset to consider.
            limit: The maximum number of records.
        """
        request = pb.PeekQueueRequest(
            group=group, topic=topic, partition=partition, from_offset=from_offset, max_records=limit
        )
        answer = await self._ask_leader(topic, partition, lambda queues: queues.PeekQueue, request)
        return [queued_record(topic, partition, item) for item in answer.records]

    async def decide(self, group: str, topic: str, partition: int, *offsets: int, decision: Decision) -> None:
        """Retry, dead-letter or drop unfinished records that no worker holds. This unblocks a blocked partition.

        Args:
            group: The group name.
            topic: The topic name.
            partition: The partition number.
            *offsets: The offsets of the records.
            decision: `"retry"` delivers the records immediately, `"dead-letter"` copies them to the dead-letter topic,
                and `"drop"` marks them as finished.

        Raises:
            InvalidRecordState: Some records are finished, held by a worker or being dead-lettered. The decision is
                applied to the others.
            QueueNotFound: No worker of the group has received records from the partition.

        Cancellation:
            The decision may or may not have been applied.
        """
        wire = DECISIONS.get(decision)
        if wire is None:
            raise InvalidRequest(f"decision {decision!r} is unknown", hint=f"use one of {', '.join(DECISIONS)}")
        request = pb.DecideRecordsRequest(group=group, topic=topic, partition=partition, offsets=offsets, decision=wire)
        hint = f"see `logcluster queue peek {shlex.quote(group)} {topic} -p {partition}`"
        with Doubt("the decision was applied", hint=hint) as doubt:
            answer = await self._ask_leader(
                topic, partition, lambda queues: queues.DecideRecords, request, on_failure=doubt.note
            )
            if answer.refused:
                first = error_from_detail(answer.refused[0].error)
                refused = [str(item.first_offset) for item in answer.refused]
                raise InvalidRecordState(f"offset {', '.join(refused)}: {first.message}", hint=hint)

    async def requeue(
        self, group: str, topic: str, partition: int, copies: Mapping[int, ConsumerRecord]
    ) -> dict[int, str]:
        """Make finished records available to a group again. `DeadLetters.redrive` uses this for `only_group`.

        Args:
            group: The group name.
            topic: The topic name.
            partition: The partition number.
            copies: A copy of each record by offset, up to 1,000. Its key and value must match the record in the log.

        Returns:
            The reason for each offset that was rejected.

        Raises:
            QueueNotFound: No worker of the group has received records from the partition.

        Cancellation:
            The records may or may not have been requeued.
        """
        request = pb.DecideRecordsRequest(
            group=group,
            topic=topic,
            partition=partition,
            offsets=list(copies),
            decision=pb.QUEUE_DECISION_REQUEUE,
            checksums=[content_checksum(record.key, record.value) for record in copies.values()],
        )
        with Doubt("the records were requeued") as doubt:
            answer = await self._ask_leader(
                topic, partition, lambda queues: queues.DecideRecords, request, on_failure=doubt.note
            )
        return {item.first_offset: error_from_detail(item.error).message for item in answer.refused}

    async def purge(self, group: str, *topics: str) -> int:
        """Discard the records that wait in a group's queues, including delayed and blocked ones.

        Records that workers hold, or that are being dead-lettered, are not affected. Purged records remain in their
        topic for other groups. The partitions are purged one after another.

        Args:
            group: The group name.
            *topics: The topics whose queues to purge. Defaults to all topics of the group.

        Returns:
            The number of purged records.

        Raises:
            QueueNotFound: The group has no queue on one of these topics. Nothing was purged.
            TopicAuthorizationFailed: The caller is not authorized for a topic of the group.
            CoordinatorNotAvailable: A coordinator is offline, so not all partitions are known. Nothing was purged.
            PreconditionFailed: A transaction that has written to a partition stayed open. Nothing was purged.
            RequestTimedOut: Only some partitions may have been purged. A purge with an unknown outcome is not retried,
                because that would also discard the records that have arrived since.

        Cancellation:
            Some partitions may have been purged.
        """
        queues, hidden_count, _ = await self._whole(group, topics)
        if hidden_count:
            raise TopicAuthorizationFailed(
                f"group {group!r} also uses topics that you are not authorized to describe",
                hint="name the topics to purge",
                group=group,
            )
        if missing := sorted({*topics} - {queue.topic for queue in queues}):
            raise QueueNotFound(f"group {group!r} has no queue on {', '.join(missing)}", group=group)
        count = 0
        for topic, partition in [(queue.topic, partition) for queue in queues for partition in queue.partitions]:
            request = pb.PurgeQueueRequest(group=group, topic=topic, partition=partition)
            try:
                response = await self._ask_leader(
                    topic, partition, lambda stub: stub.PurgeQueue, request, is_idempotent=False
                )
            except LogClusterError as error:
                if not count:
                    raise
                raise RequestTimedOut(
                    f"the purge stopped at {topic}-{partition} after {count} records: {error.message}",
                    hint=error.hint or f"see `logcluster queue describe {shlex.quote(group)}`",
                ) from error
            count += response.record_count
        return count

    async def reset(self, group: str, topic: str, partition: int, offset: int) -> None:
        """Restart a group's queue in one partition. Earlier records count as finished, and all others as new.

        Args:
            group: The group name.
            topic: The topic name.
            partition: The partition number.
            offset: The first offset to deliver. One outside the log selects the log's start or end.

        Raises:
            QueueNotFound: The group has no queue on this topic.
            NonEmptyGroup: The queue has workers.
            CoordinatorNotAvailable: The partition's coordinator is offline.
            RequestTimedOut: The queue may or may not have been reset.

        Cancellation:
            The queue may or may not have been reset.
        """
        await self._of(group, [topic], allow_partial=True)
        request = pb.ResetQueueRequest(group=group, topic=topic, partition=partition, start_offset=offset)
        with Doubt("the queue was reset", hint=f"see `logcluster queue describe {shlex.quote(group)}`") as doubt:
            await self._ask_leader(topic, partition, lambda queues: queues.ResetQueue, request, on_failure=doubt.note)

    async def delete(self, group: str, *topics: str) -> None:
        """Delete the progress of a group's queues. New workers then start at `queue.auto.offset.reset`.

        Args:
            group: The group name.
            *topics: The topics whose progress to delete. Defaults to all topics of the group.

        Raises:
            QueueNotFound: The group has no queue on these topics.
            NonEmptyGroup: The queue has workers. The progress of some partitions may have been deleted.
            CoordinatorNotAvailable: A coordinator is offline. Nothing was deleted.
            RequestTimedOut: The progress of some partitions may have been deleted. Repeat the call.

        Cancellation:
            The progress of some partitions may have been deleted.
        """
        await self._of(group, topics)
        request = pb.DeleteQueueRequest(group=group, topics=topics)
        try:
            await ask_every_coordinator(
                self._context, lambda stubs: stubs.queues.DeleteQueue, request, what="queues", allow_partial=False
            )
        except LogClusterError as error:
            if not (error.definite and error.retriable):
                raise
            # The other brokers have deleted their part.
            raise RequestTimedOut(
                f"the progress of some partitions may have been deleted: {error.message}", hint="delete it again"
            ) from error

    async def remove(self, name: QueueName, *topics: str) -> None:
        """Delete an AMQP or SQS queue with its messages. For the queues of a group, this is `delete`.

        Args:
            name: A name from `directory` or `find`.
            *topics: As for `delete`. Only a group has several.

        Cancellation:
            The queue may or may not have been deleted.
        """
        if name.protocol == "amqp":
            await self._routing.delete_queue(name.name, virtual_host=name.virtual_host or "")
        elif name.protocol == "sqs":
            await self._delete_topic(name.group)
        else:
            await self.delete(name.group, *topics)

    async def _whole(self, group: str, topics: Collection[str]) -> _Listed:
        """As `_of`, but offline coordinators do not matter if every partition of the named topics is found."""
        listed = await self._of(group, topics, allow_partial=True)
        if not listed.offline_coordinator_count:
            return listed
        counts = {queue.topic: len(queue.partitions) for queue in listed.queues}
        # Not from the cache, which may lack partitions that were added recently.
        found = [await find_topic(AdminCalls(self._context), topic) for topic in topics]
        if found and all(facts is not None and counts.get(facts.name) == len(facts.partitions) for facts in found):
            return listed
        return await self._of(group, topics)

    async def _of(self, group: str, topics: Collection[str], *, allow_partial: bool = False) -> _Listed:
        """The group's queues, at least one.

        Args:
            topics: none: of all.
            allow_partial: whether some queues suffice while a coordinator is offline.
        """
        if not all(isinstance(topic, str) for topic in topics):
            raise TypeError(f"pass each topic name as a separate string argument, not {topics!r}")
        found, hidden_count, offline_count = await self._list(
            pb.ListQueuesRequest(group=group, topics=topics), allow_partial=allow_partial
        )
        if not found and offline_count:  # only a complete list shows that there is none
            return await self._of(group, topics)
        if not found and hidden_count:
            raise TopicAuthorizationFailed(
                f"group {group!r} uses only topics that you are not authorized to describe", group=group
            )
        if not found:
            on = f" on {', '.join(topics)}" if topics else ""
            raise QueueNotFound(f"group {group!r} has no queue{on}", group=group)
        return _Listed(found, hidden_count, offline_count)

    async def _ask_leader(
        self,
        topic: str,
        partition: int,
        method: Callable[[Any], Any],
        request: object,
        *,
        on_failure: Callable[[LogClusterError], None] | None = None,
        is_idempotent: bool = True,
    ) -> Any:
        context, is_retried = self._context, retry_rule(self._context)
        await context.metadata.topic(topic)

        async def attempt(left_ms: int) -> Any:
            leader = context.cache.leader(topic, partition)
            if leader is None:
                raise UnknownTopicOrPartition(f"partition {topic}-{partition} does not exist", topic=topic)
            if leader.broker_id is None:
                raise _no_leader(TopicPartition(topic, partition))
            stubs = context.connections.stubs(leader.broker_id)
            return await call(
                method(stubs.queues), request, timeout_ms=min(left_ms, _ATTEMPT_MS) if is_idempotent else left_ms
            )

        def failed(error: LogClusterError) -> None:
            context.metadata.request_refresh()
            if on_failure is not None:
                on_failure(error)

        return await retry(
            attempt,
            clock=context.clock,
            generator=context.generator,
            policy=context.policy,
            timeout_ms=context.options.request_timeout_ms,
            on_failure=failed,
            is_worth_it=lambda error: is_retried(error) and (is_idempotent or error.definite),
        )


def _no_leader(name: TopicPartition) -> LeaderNotAvailable:
    return LeaderNotAvailable(f"{name} has no reachable leader", topic=name.topic, partition=name.partition)
