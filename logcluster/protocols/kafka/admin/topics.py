"""CreateTopics, DeleteTopics, CreatePartitions and DeleteRecords. Each topic succeeds or fails separately."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from itertools import islice
from typing import Any, Final

from logcluster.broker.requests.admin import AdminRequests
from logcluster.broker.requests.admin.requests import DELETIONS_MAX
from logcluster.broker.requests.visibility import refusal_by_id
from logcluster.core.controller.requests import CreatePartitions, CreateTopics, DeleteTopics, NewTopic, TopicResult
from logcluster.model.caller import Caller
from logcluster.model.errors import (
    InvalidConfig,
    InvalidPartitions,
    InvalidReplicaAssignment,
    InvalidReplicationFactor,
    InvalidRequest,
    LogClusterError,
    OffsetOutOfRange,
    TopicAuthorizationFailed,
    UnknownTopicId,
)
from logcluster.model.ids import TopicId
from logcluster.protocols.kafka.admin.config_entries import OF_TOPICS, ConfigEntry
from logcluster.protocols.kafka.brokers import KafkaBrokers
from logcluster.protocols.kafka.codec.costs import CHANGE_COST, PART_COST
from logcluster.protocols.kafka.codec.messages import MessageApi, from_uuid, to_uuid
from logcluster.protocols.kafka.errors import POLICY_VIOLATION, error_code, error_fields
from logcluster.protocols.kafka.requests import Request, Served, slow_down
from logcluster.runtime.fan_out import fan_out

CREATE_TOPICS: Final = MessageApi("CreateTopics", (2, 7))
DELETE_TOPICS: Final = MessageApi("DeleteTopics", (1, 6))
CREATE_PARTITIONS: Final = MessageApi("CreatePartitions", (0, 3))
DELETE_RECORDS: Final = MessageApi("DeleteRecords", (0, 2))

UNSET: Final = -1
"""In place of a count: the cluster's default, or as many as are assigned."""
HIGH_WATERMARK: Final = -1
"""In place of an offset: delete everything that is committed."""
TOPIC_COST: Final = 200
"""Of telling how a new one is set, in the unit of `LoopTurns`."""
DELETION_COST: Final = 100
"""Of records of one partition."""
_NO_OFFSET: Final = -1


class TopicRequests:
    """Handles the requests that create and delete topics, partitions and records.

    Args:
        changes: sends changes to the active controller. Records are deleted by the leader of their partition.
        partitions: the partition count of a topic that is created without one; 0 means the cluster's default.
    """

    def __init__(self, changes: AdminRequests, brokers: KafkaBrokers, *, partitions: int = 0) -> None:
        self.partitions = partitions
        self._changes = changes
        self._brokers = brokers

    def served(self) -> tuple[Served, ...]:
        """What is answered here."""
        return (
            CREATE_TOPICS.served_to(self.create_topics),
            DELETE_TOPICS.served_to(self.delete_topics),
            CREATE_PARTITIONS.served_to(self.create_partitions),
            DELETE_RECORDS.served_to(self.delete_records),
        )

    async def create_topics(self, message: Any, request: Request) -> Any:
        """Create topics, or see whether they could be."""
        wanted, results = [], []
        for topic, error in _each_once(message.topics):
            try:
                if error is not None:
                    raise error
                new = _new_topic(topic, self.partitions)
                self._changes.check(request.caller, CreateTopics(topics=(new,)))
                wanted.append(new)
            except LogClusterError as refusal:
                results.append(TopicResult(name=topic.name, error=refusal))
        if wanted:
            change = CreateTopics(topics=tuple(wanted), validate_only=message.validate_only)
            results += await self._change_topics(request, change, [topic.name for topic in wanted])
        configs = {topic.name: topic.config for topic in wanted}
        answers: list[Any] = []
        for result in results:
            await request.turns.begin(TOPIC_COST)
            answers.append(self._created(request.caller, result, configs.get(result.name, {})))
        return CREATE_TOPICS.response(topics=answers)

    def _created(self, caller: Caller, result: TopicResult, wanted: Mapping[str, str]) -> Any:
        topic = CREATE_TOPICS.response.CreatableTopicResult
        if result.error is not None:
            return topic(name=result.name, configs=None, **error_fields(result.error))
        try:
            if result.topic_id is None:
                entries = self._changes.new_topic_config(result.name, wanted)
            else:
                entries = self._changes.topic_config(caller, result.name)
        except LogClusterError as error:
            # It is made, but this broker does not know it yet, or the caller may not see its settings.
            return topic(**_made(result), configs=None, topic_config_error_code=error_code(error))
        return topic(**_made(result), configs=list(map(_config, OF_TOPICS.entries(entries))))

    async def delete_topics(self, message: Any, request: Request) -> Any:
        """Delete topics by name, or from version 6 by id."""
        answer = DELETE_TOPICS.response.DeletableTopicResult
        names: list[str] = []
        topic_ids: dict[str, TopicId] = {}
        answers: list[Any] = []
        by_name = [DELETE_TOPICS.request.DeleteTopicState(name=name) for name in message.topic_names]
        topics = [*by_name, *message.topics]
        counts = Counter((topic.name, topic.topic_id) for topic in topics)
        for key, topic in {(topic.name, topic.topic_id): topic for topic in topics}.items():
            await request.turns.begin(PART_COST)
            try:
                if counts[key] > 1:
                    raise InvalidRequest("duplicate topic in the request")
                name, topic_id = self._find(topic)
                self._changes.check(request.caller, DeleteTopics(names=(name,)))
            except LogClusterError as error:
                is_hidden = topic.name is None and isinstance(error, TopicAuthorizationFailed)
                shown = refusal_by_id(request.caller, TopicId(from_uuid(topic.topic_id)), error) if is_hidden else error
                answers.append(answer(name=topic.name, topic_id=topic.topic_id, **error_fields(shown)))
                continue
            names.append(name)
            if topic_id is not None:
                topic_ids[name] = topic_id
        if names:
            change = DeleteTopics(names=tuple(names), topic_ids=topic_ids)
            for result in await self._change_topics(request, change, names):
                topic_id = result.topic_id or topic_ids.get(result.name)
                known = {} if topic_id is None else {"topic_id": to_uuid(topic_id)}
                answers.append(answer(name=result.name, **known, **error_fields(result.error)))
        return DELETE_TOPICS.response(responses=answers)

    def _find(self, asked: Any) -> tuple[str, TopicId | None]:
        """The topic that is to be deleted: its name, and its id if it was named by that.

        Raises:
            InvalidRequest, UnknownTopicId: there is none.
        """
        topic_id = TopicId(from_uuid(asked.topic_id))
        if any(topic_id) == (asked.name is not None):
            raise InvalidRequest("exactly one of topic name and topic id must be specified")
        if asked.name is not None:
            return asked.name, None
        topic = self._brokers.image.topics.get(topic_id)
        if topic is None:
            raise UnknownTopicId("unknown topic id")
        return topic.name, topic_id

    async def _change_topics(
        self, request: Request, change: CreateTopics | DeleteTopics, names: Iterable[str]
    ) -> list[TopicResult]:
        """What became of each; an answer has no room for an error of the whole request."""
        try:
            results = await self._changes.change(request.caller, change)
        except LogClusterError as error:
            slow_down(request, error)
            return [TopicResult(name=name, error=error) for name in names]
        assert isinstance(results, tuple)
        return [result for result in results if isinstance(result, TopicResult)]

    async def create_partitions(self, message: Any, request: Request) -> Any:
        """Have topics grow, one after another."""
        answer = CREATE_PARTITIONS.response.CreatePartitionsTopicResult
        answers: list[Any] = []
        for topic, error in _each_once(message.topics):
            await request.turns.begin(CHANGE_COST)
            if error is None:
                change = CreatePartitions(
                    topic=topic.name,
                    partitions=topic.count,
                    assignments=tuple(tuple(assignment.broker_ids) for assignment in topic.assignments or ()),
                    validate_only=message.validate_only,
                )
                try:
                    await self._changes.change(request.caller, change)
                except LogClusterError as refusal:
                    slow_down(request, refusal)
                    error = refusal
            answers.append(answer(name=topic.name, **error_fields(error)))
        return CREATE_PARTITIONS.response(results=answers)

    async def delete_records(self, message: Any, request: Request) -> Any:
        """Delete records below offsets, of partitions that are led here."""
        response = DELETE_RECORDS.response

        async def delete(item: tuple[str, Any]) -> Any:
            await request.turns.begin(DELETION_COST)
            return await self._delete_before(request.caller, *item)

        asked = [(topic.name, partition) for topic in message.topics for partition in topic.partitions]
        results = iter(await fan_out(delete, asked, limit=DELETIONS_MAX))
        return response(
            topics=[
                response.DeleteRecordsTopicResult(
                    name=topic.name, partitions=list(islice(results, len(topic.partitions)))
                )
                for topic in message.topics
            ]
        )

    async def _delete_before(self, caller: Caller, topic: str, asked: Any) -> Any:
        answer = DELETE_RECORDS.response.DeleteRecordsTopicResult.DeleteRecordsPartitionResult
        before_offset = None if asked.offset == HIGH_WATERMARK else asked.offset
        try:
            if before_offset is not None and before_offset < 0:
                raise OffsetOutOfRange(offset=before_offset)
            log_start_offset = await self._changes.delete_records(
                caller, topic, asked.partition_index, before_offset, obeys_cleanup_policy=True
            )
        except LogClusterError as error:
            code = POLICY_VIOLATION if isinstance(error, InvalidConfig) else error_code(error)
            return answer(partition_index=asked.partition_index, low_watermark=_NO_OFFSET, error_code=code)
        return answer(partition_index=asked.partition_index, low_watermark=log_start_offset)


def _each_once(topics: Sequence[Any]) -> list[tuple[Any, LogClusterError | None]]:
    """Every topic of a request, once; with an error if it stands there more often."""
    counts = Counter(topic.name for topic in topics)
    return [
        (topic, InvalidRequest(f"duplicate topic name {name!r} in the request") if counts[name] > 1 else None)
        for name, topic in {topic.name: topic for topic in topics}.items()
    ]


def _new_topic(asked: Any, partitions_default: int) -> NewTopic:
    """Raises: InvalidPartitions, InvalidReplicationFactor, InvalidReplicaAssignment, InvalidRequest, InvalidConfig."""
    without_value = [entry.name for entry in asked.configs if entry.value is None]
    if without_value:
        raise InvalidConfig(
            f"null value not supported for topic configs: {', '.join(without_value)}",
            hint="give each config a value, or omit it",
        )
    config = dict(filter(None, (OF_TOPICS.take(entry.name, entry.value) for entry in asked.configs)))
    if asked.assignments:
        if asked.num_partitions != UNSET or asked.replication_factor != UNSET:
            raise InvalidRequest(
                "the number of partitions and the replication factor must be -1 when a manual assignment is specified"
            )
        assignments = {entry.partition_index: tuple(entry.broker_ids) for entry in asked.assignments}
        if sorted(assignments) != list(range(len(asked.assignments))):
            raise InvalidReplicaAssignment(
                "the partitions of a manual assignment must be a consecutive sequence that starts at 0"
            )
        return NewTopic(
            name=asked.name, config=config, assignments=tuple(assignments[index] for index in sorted(assignments))
        )
    if asked.num_partitions != UNSET and asked.num_partitions < 1:
        raise InvalidPartitions(
            f"the number of partitions must be larger than 0, or -1 for the default, but is {asked.num_partitions}"
        )
    if asked.replication_factor != UNSET and asked.replication_factor < 1:
        raise InvalidReplicationFactor(
            f"the replication factor must be larger than 0, or -1 for the default, but is {asked.replication_factor}"
        )
    return NewTopic(
        name=asked.name,
        partitions=partitions_default if asked.num_partitions == UNSET else asked.num_partitions,
        replication_factor=max(0, asked.replication_factor),
        config=config,
    )


def _made(result: TopicResult) -> dict[str, Any]:
    """The fields of a topic that is made, or could be."""
    known = {} if result.topic_id is None else {"topic_id": to_uuid(result.topic_id)}
    return {
        "name": result.name,
        "num_partitions": result.partitions,
        "replication_factor": result.replication_factor,
        "error_message": None,
        **known,
    }


@lru_cache(maxsize=4096)  # most settings of most topics are the same
def _config(entry: ConfigEntry) -> Any:
    return CREATE_TOPICS.response.CreatableTopicResult.CreatableTopicConfigs(
        name=entry.name, value=entry.value, config_source=entry.source
    )
