"""Admin operations on topics, and on the configuration of topics and groups."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Final

from logcluster.broker.requests.access import Operation
from logcluster.broker.requests.admin.operation import (
    ADMIN_SERVICE,
    AdminOperation,
    Audit,
    Authorization,
    Codec,
    LocalOperation,
    Outcome,
    all_applied,
    if_validate_only,
    no_partitions,
    no_result,
    read_error,
    split_by_error,
    submit,
    write_error,
)
from logcluster.broker.requests.admin.retries import RESEND, Evidence, Retry
from logcluster.broker.requests.audit import AuditRecord
from logcluster.core.controller.requests import (
    AlterGroupConfig,
    AlterTopicConfig,
    CreatePartitions,
    CreateTopics,
    DeleteTopics,
    NewTopic,
    TopicResult,
)
from logcluster.core.controller.topics import PARTITIONS_DEFAULT
from logcluster.core.metadata.group_config import DEAD_LETTER_AUTHOR_KEY
from logcluster.core.metadata.image import MetadataImage, TopicImage
from logcluster.core.metadata.topic_config import QUEUE_GROUP_KEY
from logcluster.model.errors import (
    InvalidPartitions,
    LogClusterError,
    TopicAlreadyExists,
    UnknownTopicOrPartition,
)
from logcluster.model.ids import TopicId
from logcluster.model.internal_topics import is_internal
from logcluster.wire.gen.logcluster.v1 import admin_pb2 as pb

TopicResults = tuple[TopicResult, ...]


def _read_assignments(messages: Iterable[pb.ReplicaAssignment]) -> tuple[tuple[int, ...], ...]:
    return tuple(tuple(assignment.broker_ids) for assignment in messages)


def _write_assignments(assignments: Iterable[tuple[int, ...]]) -> list[pb.ReplicaAssignment]:
    return [pb.ReplicaAssignment(broker_ids=broker_ids) for broker_ids in assignments]


def _read_topic(message: pb.TopicResult) -> TopicResult:
    return TopicResult(
        name=message.name,
        topic_id=TopicId(message.topic_id) if message.topic_id else None,
        partitions=message.partitions,
        replication_factor=message.replication_factor,
        error=read_error(message),
    )


def _write_topic(result: TopicResult) -> pb.TopicResult:
    return pb.TopicResult(
        name=result.name,
        topic_id=result.topic_id or b"",
        partitions=result.partitions,
        replication_factor=result.replication_factor,
        error=write_error(result.error),
    )


def _topic_outcomes(record: AuditRecord, results: TopicResults) -> Iterator[Outcome]:
    return split_by_error(record, ((result.name, result.error) for result in results))


def _changed_ids(results: TopicResults) -> list[TopicId]:
    """The ids of the topics that were created or deleted."""
    return [result.topic_id for result in results if result.topic_id]


def _partition_count(image: MetadataImage, name: str) -> int:
    topic = image.topic_by_name(name)
    return 0 if topic is None else len(topic.partitions)


def _result_for(topic: TopicImage) -> TopicResult:
    return TopicResult(
        name=topic.name,
        topic_id=topic.topic_id,
        partitions=len(topic.partitions),
        replication_factor=len(topic.partitions[0].replicas),
    )


# CreateTopics.


def _read_create_topics(message: pb.CreateTopicsRequest) -> CreateTopics:
    return CreateTopics(
        topics=tuple(
            NewTopic(
                name=topic.name,
                partitions=topic.partitions,
                replication_factor=topic.replication_factor,
                config=dict(topic.config),
                assignments=_read_assignments(topic.assignments),
            )
            for topic in message.topics
        ),
        validate_only=message.validate_only,
        if_standby_source=message.if_standby_source,
    )


def _write_create_topics(request: CreateTopics) -> pb.CreateTopicsRequest:
    topics = [
        pb.NewTopic(
            name=topic.name,
            partitions=topic.partitions,
            replication_factor=topic.replication_factor,
            config=topic.config,
            assignments=_write_assignments(topic.assignments),
        )
        for topic in request.topics
    ]
    return pb.CreateTopicsRequest(
        topics=topics, validate_only=request.validate_only, if_standby_source=request.if_standby_source
    )


class _RetryCreateTopics(Retry[CreateTopics, TopicResults]):
    """A topic that exists now, and did not exist before, was created by an earlier attempt."""

    async def after_result(self, request: CreateTopics, result: TopicResults, evidence: Evidence) -> TopicResults:
        return result if request.validate_only else tuple([await self._corrected(item, evidence) for item in result])

    async def _corrected(self, result: TopicResult, evidence: Evidence) -> TopicResult:
        name = result.name
        if evidence.before.topic_by_name(name) is not None or not isinstance(result.error, TopicAlreadyExists):
            return result
        topic = (await evidence.wait_for(lambda image: image.topic_by_name(name) is not None)).topic_by_name(name)
        return result if topic is None else _result_for(topic)


def _queue_permissions(*configs: Mapping[str, str]) -> Iterator[tuple[Operation, str]]:
    """The cluster runs the queue of `queue.group`, and writes that group's dead letters, on the caller's behalf."""
    for config in configs:
        if group := config.get(QUEUE_GROUP_KEY):
            yield Operation.READ_GROUP, group


CREATE_TOPICS: Final = AdminOperation[CreateTopics, TopicResults](
    rpc=ADMIN_SERVICE.rpc("CreateTopics"),
    request_type=CreateTopics,
    codec=Codec(
        read_request=_read_create_topics,
        write_request=_write_create_topics,
        read_result=lambda message: tuple(map(_read_topic, message.topics)),
        write_result=lambda results: pb.CreateTopicsResponse(topics=map(_write_topic, results)),
    ),
    permission=Authorization(
        Operation.CREATE_TOPIC,
        lambda request: (topic.name for topic in request.topics),
        lambda request, _image: _queue_permissions(*(topic.config for topic in request.topics)),
    ),
    audit=Audit(lambda request: AuditRecord("create_topic", [topic.name for topic in request.topics]), _topic_outcomes),
    is_dry_run=if_validate_only,
    partition_mutations=lambda request, _image: sum(
        len(topic.assignments) or topic.partitions or PARTITIONS_DEFAULT for topic in request.topics
    ),
    execute=submit,
    is_visible=lambda _request, results, image: all(topic_id in image.topics for topic_id in _changed_ids(results)),
    retry=_RetryCreateTopics(),
)


# DeleteTopics.


class _RetryDeleteTopics(Retry[DeleteTopics, TopicResults]):
    """A topic that existed before, and is unknown now, was deleted by an earlier attempt."""

    def next_request(self, request: DeleteTopics, evidence: Evidence) -> DeleteTopics | None:
        # The retry names the topics by id, because another client may reuse a name between two attempts.
        topics = (evidence.before.topic_by_name(name) for name in request.names)
        topic_ids = {**{topic.name: topic.topic_id for topic in topics if topic is not None}, **request.topic_ids}
        return replace(request, topic_ids=topic_ids) if topic_ids.keys() >= set(request.names) else None

    async def after_result(self, request: DeleteTopics, result: TopicResults, evidence: Evidence) -> TopicResults:
        return result if request.validate_only else tuple(self._corrected(item, evidence) for item in result)

    def _corrected(self, result: TopicResult, evidence: Evidence) -> TopicResult:
        known = evidence.before.topic_by_name(result.name)
        if known is None or not isinstance(result.error, UnknownTopicOrPartition):
            return result
        return TopicResult(name=result.name, topic_id=known.topic_id, partitions=len(known.partitions))


DELETE_TOPICS: Final = AdminOperation[DeleteTopics, TopicResults](
    rpc=ADMIN_SERVICE.rpc("DeleteTopics"),
    request_type=DeleteTopics,
    codec=Codec(
        read_request=lambda message: DeleteTopics(
            names=tuple(message.names),
            validate_only=message.validate_only,
            topic_ids={name: TopicId(topic_id) for name, topic_id in message.topic_ids.items()},
            leader_epoch_max=message.leader_epoch_max if message.HasField("leader_epoch_max") else None,
            if_standby_source=message.if_standby_source if message.HasField("if_standby_source") else None,
        ),
        write_request=lambda request: pb.DeleteTopicsRequest(
            names=request.names,
            validate_only=request.validate_only,
            topic_ids=request.topic_ids,
            leader_epoch_max=request.leader_epoch_max,
            if_standby_source=request.if_standby_source,
        ),
        read_result=lambda message: tuple(map(_read_topic, message.topics)),
        write_result=lambda results: pb.DeleteTopicsResponse(topics=map(_write_topic, results)),
    ),
    permission=Authorization(Operation.DELETE_TOPIC, lambda request: request.names),
    audit=Audit(lambda request: AuditRecord("delete_topic", request.names), _topic_outcomes),
    is_dry_run=if_validate_only,
    partition_mutations=lambda request, image: sum(_partition_count(image, name) for name in request.names),
    execute=submit,
    is_visible=lambda _request, results, image: not any(topic_id in image.topics for topic_id in _changed_ids(results)),
    retry=_RetryDeleteTopics(),
)


# CreatePartitions.


def _read_create_partitions(message: pb.CreatePartitionsRequest) -> CreatePartitions:
    return CreatePartitions(
        topic=message.topic,
        partitions=message.partitions,
        assignments=_read_assignments(message.assignments),
        validate_only=message.validate_only,
        if_standby_source=message.if_standby_source,
    )


def _write_create_partitions(request: CreatePartitions) -> pb.CreatePartitionsRequest:
    return pb.CreatePartitionsRequest(
        topic=request.topic,
        partitions=request.partitions,
        assignments=_write_assignments(request.assignments),
        validate_only=request.validate_only,
        if_standby_source=request.if_standby_source,
    )


def _has_partitions(request: CreatePartitions, image: MetadataImage) -> bool:
    topic = image.topic_by_name(request.topic)
    return topic is not None and len(topic.partitions) >= request.partitions


class _RetryCreatePartitions(Retry[CreatePartitions, TopicResult]):
    """A topic that has the requested partition count now, and had fewer before, was grown by an earlier attempt."""

    async def after_error(self, request: CreatePartitions, error: LogClusterError, evidence: Evidence) -> TopicResult:
        if isinstance(error, InvalidPartitions) and not request.validate_only:
            known = evidence.before.topic_by_name(request.topic)
            if known is not None and len(known.partitions) < request.partitions:
                topic = (await evidence.wait_for(lambda image: _has_partitions(request, image))).topic_by_name(
                    request.topic
                )
                if topic is not None and len(topic.partitions) == request.partitions:
                    return _result_for(topic)
        raise error


CREATE_PARTITIONS: Final = AdminOperation[CreatePartitions, TopicResult](
    rpc=ADMIN_SERVICE.rpc("CreatePartitions"),
    request_type=CreatePartitions,
    codec=Codec(
        read_request=_read_create_partitions,
        write_request=_write_create_partitions,
        read_result=lambda message: _read_topic(message.topic),
        write_result=lambda result: pb.CreatePartitionsResponse(topic=_write_topic(result)),
    ),
    permission=Authorization(Operation.ALTER_TOPIC, lambda request: [request.topic]),
    audit=Audit(
        lambda request: AuditRecord("create_partitions", [request.topic], {"partitions": request.partitions}),
        all_applied,
    ),
    is_dry_run=if_validate_only,
    partition_mutations=lambda request, image: max(0, request.partitions - _partition_count(image, request.topic)),
    execute=submit,
    is_visible=lambda request, _result, image: _has_partitions(request, image),
    retry=_RetryCreatePartitions(),
)


# AlterTopicConfig and AlterGroupConfig.


def _settings(request: AlterTopicConfig | AlterGroupConfig) -> dict[str, object]:
    values = {key: value for key, value in request.set_values.items() if key != DEAD_LETTER_AUTHOR_KEY}
    return {**values, **dict.fromkeys(request.unset_keys)}


def _has_changes(config: Mapping[str, str], request: AlterTopicConfig | AlterGroupConfig) -> bool:
    return all(config.get(key) == value for key, value in request.set_values.items()) and not any(
        key in config for key in request.unset_keys
    )


def _topic_config_is_visible(request: AlterTopicConfig, _result: None, image: MetadataImage) -> bool:
    topic = image.topic_by_name(request.topic)
    return topic is not None and _has_changes(topic.config, request)


def _catalog_permissions(request: AlterTopicConfig | AlterGroupConfig) -> Iterator[tuple[Operation, str]]:
    if request.catalog_epoch is not None:
        yield Operation.ACT_AS_NODE, ""


def _group_permissions(request: AlterGroupConfig, image: MetadataImage) -> Iterator[tuple[Operation, str]]:
    """The cluster writes to the dead-letter topic on the caller's behalf, and creates it if it does not exist."""
    yield from _catalog_permissions(request)
    topic = request.set_values.get("queue.dead.letter.topic", "")
    if topic and not is_internal(topic):  # the controller rejects an internal topic
        yield Operation.WRITE_TOPIC, topic
        if image.topic_by_name(topic) is None:
            yield Operation.CREATE_TOPIC, topic


def _topic_config_permissions(request: AlterTopicConfig, image: MetadataImage) -> Iterator[tuple[Operation, str]]:
    yield from _catalog_permissions(request)
    yield from _queue_permissions(request.set_values)
    topic, group = image.topic_by_name(request.topic), request.set_values.get(QUEUE_GROUP_KEY)
    if group and topic is not None and group != topic.config.get(QUEUE_GROUP_KEY):
        yield Operation.READ_TOPIC, request.topic  # the group's dead letters could otherwise reveal every record


ALTER_TOPIC_CONFIG: Final = AdminOperation[AlterTopicConfig, None](
    rpc=ADMIN_SERVICE.rpc("AlterTopicConfig"),
    request_type=AlterTopicConfig,
    codec=Codec(
        read_request=lambda message: AlterTopicConfig(
            topic=message.topic,
            set_values=dict(message.set),
            unset_keys=tuple(message.unset),
            validate_only=message.validate_only,
            catalog_epoch=message.catalog_epoch if message.HasField("catalog_epoch") else None,
            if_standby_source=message.if_standby_source if message.HasField("if_standby_source") else None,
        ),
        write_request=lambda request: pb.AlterTopicConfigRequest(
            if_standby_source=request.if_standby_source,
            topic=request.topic,
            set=request.set_values,
            unset=request.unset_keys,
            validate_only=request.validate_only,
            catalog_epoch=request.catalog_epoch,
        ),
        read_result=no_result,
        write_result=lambda _result: pb.AlterTopicConfigResponse(),
    ),
    permission=Authorization(
        Operation.ALTER_TOPIC_CONFIG,
        lambda request: [request.topic],
        _topic_config_permissions,
    ),
    audit=Audit(lambda request: AuditRecord("alter_topic_config", [request.topic], _settings(request)), all_applied),
    is_dry_run=if_validate_only,
    partition_mutations=no_partitions,
    execute=submit,
    is_visible=_topic_config_is_visible,
    retry=RESEND,
)


ALTER_GROUP_CONFIG: Final = AdminOperation[AlterGroupConfig, None](
    rpc=ADMIN_SERVICE.rpc("AlterGroupConfig"),
    request_type=AlterGroupConfig,
    codec=Codec(
        read_request=lambda message: AlterGroupConfig(
            group=message.group,
            set_values=dict(message.set),
            unset_keys=tuple(message.unset),
            validate_only=message.validate_only,
            catalog_epoch=message.catalog_epoch if message.HasField("catalog_epoch") else None,
        ),
        write_request=lambda request: pb.AlterGroupConfigRequest(
            group=request.group,
            set=request.set_values,
            unset=request.unset_keys,
            validate_only=request.validate_only,
            catalog_epoch=request.catalog_epoch,
        ),
        read_result=no_result,
        write_result=lambda _result: pb.AlterGroupConfigResponse(),
    ),
    permission=Authorization(Operation.ALTER_GROUP, lambda request: [request.group], _group_permissions),
    audit=Audit(lambda request: AuditRecord("alter_group_config", [request.group], _settings(request)), all_applied),
    is_dry_run=if_validate_only,
    partition_mutations=no_partitions,
    execute=submit,
    is_visible=lambda request, _result, image: _has_changes(image.group_config(request.group), request),
    retry=RESEND,
)


# Handled by the broker that receives the request.

DESCRIBE_TOPIC_CONFIG: Final = LocalOperation(
    rpc=ADMIN_SERVICE.rpc("DescribeTopicConfig"), permission=Operation.DESCRIBE_TOPIC_CONFIG
)
DESCRIBE_GROUP_CONFIG: Final = LocalOperation(
    rpc=ADMIN_SERVICE.rpc("DescribeGroupConfig"), permission=Operation.DESCRIBE_GROUP_CONFIG
)
LIST_CONFIGURED_GROUPS: Final = LocalOperation(
    rpc=ADMIN_SERVICE.rpc("ListConfiguredGroups"), permission=Operation.DESCRIBE_CLUSTER_CONFIG
)
DELETE_RECORDS: Final = LocalOperation(rpc=ADMIN_SERVICE.rpc("DeleteRecords"), permission=Operation.DELETE_RECORDS)
