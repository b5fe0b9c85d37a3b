"""OffsetCommit, OffsetFetch and OffsetDelete. Kafka clients and native clients share the same offsets.

Two behaviours follow Kafka and differ from the native protocol. Any offset is accepted: clients have no error code
for one beyond the end of the log, and kafkajs commits -1 or -2 to reset its position. And a commit never adds an
event to the group's history, because this protocol does not distinguish an operator's reset from the commit of a
standalone consumer.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from logcluster.broker.requests.groups import GroupRequests, check_count
from logcluster.core.coordinators.groups.requests import (
    NO_MEMBER_EPOCH,
    CommitItem,
    CommitOffsets,
    DeleteOffsets,
    FetchedOffset,
    FetchOffsets,
)
from logcluster.model.caller import Caller
from logcluster.model.errors import (
    LogClusterError,
    NotCoordinator,
    UnstableOffsetCommit,
)
from logcluster.model.ids import TopicId
from logcluster.model.limits import GROUPS_PER_REQUEST_MAX, OFFSETS_PER_REQUEST_MAX
from logcluster.protocols.kafka.codec.messages import MessageApi, from_uuid, to_uuid
from logcluster.protocols.kafka.errors import OFFSET_COMMIT_CODES, OFFSET_FETCH_CODES, coordinator_error_code
from logcluster.protocols.kafka.requests import REQUEST_TIMEOUT_MS, Request, Served

OFFSET_COMMIT: Final = MessageApi("OffsetCommit", (2, 10))
OFFSET_FETCH: Final = MessageApi("OffsetFetch", (1, 10))
OFFSET_DELETE: Final = MessageApi("OffsetDelete", (0, 0), code_of=coordinator_error_code)
ERROR_OF_PARTITIONS_UNTIL: Final = 3
"""Up to this version of OffsetFetch, the group's error is repeated for each partition. Kafka does that only for version
1, but aiokafka, which uses version 3, ignores the group's error and would apply its reset policy."""
MANY_GROUPS_FROM: Final = 8
UNKNOWN: Final = -1


class GroupOffsetRequests:
    """Handles offset requests for the groups that this broker coordinates, whatever their type."""

    def __init__(self, groups: GroupRequests) -> None:
        self._groups = groups

    def served(self) -> tuple[Served, ...]:
        """What is answered here."""
        return (
            OFFSET_COMMIT.served(self.commit),
            OFFSET_FETCH.served_to(self.fetch),
            OFFSET_DELETE.served(self.delete),
        )

    # -- commit ----------------------------------------------------------------------------------------------------

    async def commit(self, request: Any, caller: Caller) -> Any:
        """Keep offsets; every error is one of partitions."""
        response = OFFSET_COMMIT.response
        part = response.OffsetCommitResponseTopic
        errors = await commit_each(self._groups, caller, request, _commit)
        return response(
            topics=[
                part(
                    name=topic.name,
                    topic_id=topic.topic_id,
                    partitions=[
                        part.OffsetCommitResponsePartition(
                            partition_index=partition.partition_index,
                            error_code=OFFSET_COMMIT_CODES(next(errors), request.version),
                        )
                        for partition in topic.partitions
                    ],
                )
                for topic in request.topics
            ]
        )

    # -- fetch -----------------------------------------------------------------------------------------------------

    async def fetch(self, request: Any, origin: Request) -> Any:
        """Read offsets; of many groups from version 8 on, with an error for each."""
        response = OFFSET_FETCH.response
        if request.version >= MANY_GROUPS_FROM:
            return response(groups=[await self._of_group(request, asked, origin) for asked in request.groups])
        part = response.OffsetFetchResponseTopic
        code = 0
        try:
            found = await self._fetch(request, request, origin)
        except LogClusterError as error:
            code = OFFSET_FETCH_CODES(error, request.version)
            found = _after_error(request, request, error)
        return response(
            error_code=code, topics=_by_topic(found, request.version, part, part.OffsetFetchResponsePartition)
        )

    async def _of_group(self, request: Any, asked: Any, origin: Request) -> Any:
        group = OFFSET_FETCH.response.OffsetFetchResponseGroup
        part = group.OffsetFetchResponseTopics
        code = 0
        try:
            check_count(len(request.groups), GROUPS_PER_REQUEST_MAX, "groups")
            found = await self._fetch(request, asked, origin)
        except LogClusterError as error:
            code = OFFSET_FETCH_CODES(error, request.version)
            found = _after_error(request, asked, error)
        topics = _by_topic(found, request.version, part, part.OffsetFetchResponsePartitions)
        return group(group_id=asked.group_id, error_code=code, topics=topics)

    async def _fetch(self, request: Any, asked: Any, origin: Request) -> Iterable[FetchedOffset]:
        """The offsets of one group.

        Args:
            asked: the part of the request that is about it.
        """
        topics = asked.topics
        if topics is not None:
            check_count(sum(len(topic.partition_indexes) for topic in topics), OFFSETS_PER_REQUEST_MAX, "partitions")
        # Older versions do not say which member asks.
        member_id = getattr(asked, "member_id", None) or None
        wanted = FetchOffsets(
            group=asked.group_id,
            partitions=None if topics is None else tuple(_wanted(topics)),
            member_id=member_id,
            member_epoch=NO_MEMBER_EPOCH if member_id is None else asked.member_epoch,
            require_stable=request.require_stable,
            start="unknown",
            connected_ms=0 if origin.presence is None else origin.presence.age_ms(),
        )
        return await self._groups.fetch(origin.caller, wanted, timeout_ms=REQUEST_TIMEOUT_MS)

    # -- delete ----------------------------------------------------------------------------------------------------

    async def delete(self, request: Any, caller: Caller) -> Any:
        """Forget offsets of partitions that no member reads."""
        response = OFFSET_DELETE.response
        part = response.OffsetDeleteResponseTopic
        wanted = [(topic.name, None, asked.partition_index) for topic in request.topics for asked in topic.partitions]
        check_count(len(wanted), OFFSETS_PER_REQUEST_MAX, "partitions")
        deletion = DeleteOffsets(group=request.group_id, partitions=tuple(wanted))
        result = await self._groups.delete_offsets(caller, deletion, timeout_ms=REQUEST_TIMEOUT_MS)
        errors = iter(result.errors)
        return response(
            topics=[
                part(
                    name=topic.name,
                    partitions=[
                        part.OffsetDeleteResponsePartition(
                            partition_index=asked.partition_index,
                            error_code=0 if (error := next(errors)) is None else coordinator_error_code(error),
                        )
                        for asked in topic.partitions
                    ],
                )
                for topic in request.topics
            ]
        )


def _after_error(request: Any, asked: Any, error: LogClusterError) -> list[FetchedOffset]:
    """The partitions that accompany a group's error in an OffsetFetch response.

    librdkafka never repeats the request after NOT_COORDINATOR alone, and its consumer stalls (librdkafka #5586).
    It does for unstable offsets, so clients that ask for stable offsets receive both errors.
    """
    if request.version > ERROR_OF_PARTITIONS_UNTIL:
        if not request.require_stable or OFFSET_FETCH_CODES(error, request.version) != NotCoordinator.code:
            return []
        error = UnstableOffsetCommit()
    return [
        FetchedOffset(topic=topic, topic_id=topic_id, partition=partition, value=None, error=error)
        for topic, topic_id, partition in _wanted(asked.topics or ())
    ]


def _topic_id(topic_id: Any) -> TopicId | None:
    """None: the topic is named."""
    found = from_uuid(topic_id)
    return TopicId(found) if any(found) else None


async def commit_each(
    groups: GroupRequests, caller: Caller, request: Any, read: Callable[[Any], CommitOffsets]
) -> Iterator[LogClusterError | None]:
    """Commit what a request names, and say what became of each of its partitions, in their order."""
    count = sum(len(topic.partitions) for topic in request.topics)
    try:
        check_count(count, OFFSETS_PER_REQUEST_MAX, "offsets")
        result = await groups.commit(caller, read(request), timeout_ms=REQUEST_TIMEOUT_MS)
    except LogClusterError as error:
        return iter([error] * count)
    return iter(result.errors)


def committer_id(member_id: str, generation: int) -> str | None:
    """Who commits; None: no member.

    Somebody with a generation was one: without its id it is refused, because the group has gone on without it.
    """
    return member_id or (None if generation < 0 else "")


def _commit(request: Any) -> CommitOffsets:
    return CommitOffsets(
        group=request.group_id,
        member_id=committer_id(request.member_id, request.generation_id_or_member_epoch),
        member_epoch=max(request.generation_id_or_member_epoch, NO_MEMBER_EPOCH),
        instance_id=request.group_instance_id,
        items=tuple(
            CommitItem(
                topic=topic.name or "",
                topic_id=_topic_id(topic.topic_id),
                partition=item.partition_index,
                offset=item.committed_offset,
                leader_epoch=None if item.committed_leader_epoch < 0 else item.committed_leader_epoch,
                metadata=item.committed_metadata or "",
            )
            for topic in request.topics
            for item in topic.partitions
        ),
        allow_out_of_range=True,
        allow_negative=True,
    )


def _wanted(topics: Iterable[Any]) -> Iterable[tuple[str, TopicId | None, int]]:
    for topic in topics:
        topic_id = _topic_id(getattr(topic, "topic_id", None))
        for partition in topic.partition_indexes:
            yield topic.name or "", topic_id, partition


def _by_topic(found: Iterable[FetchedOffset], version: int, topic_class: Any, partition_class: Any) -> list[Any]:
    """The offsets as answers have them; without a commit: offset -1 and no error."""
    topics: dict[tuple[str, TopicId | None], Any] = {}
    for item in found:
        key = item.topic, item.topic_id
        if key not in topics:
            topics[key] = topic = topic_class(name=item.topic, partitions=[])
            if item.topic_id is not None and "topic_id" in topic_class.fields:
                topic.topic_id = to_uuid(item.topic_id)
        value = item.value
        epoch = None if value is None else value.leader_epoch
        topics[key].partitions.append(
            partition_class(
                partition_index=item.partition,
                committed_offset=UNKNOWN if value is None else value.offset,
                committed_leader_epoch=UNKNOWN if epoch is None else epoch,
                metadata="" if value is None else value.metadata,
                error_code=OFFSET_FETCH_CODES(item.error, version),
            )
        )
    return list(topics.values())
