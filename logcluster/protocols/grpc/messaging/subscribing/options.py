"""Validates the first message of a subscription."""

from __future__ import annotations

from typing import Final

from logcluster.broker.requests.access import Operation
from logcluster.core.coordinators.groups.members import check_process
from logcluster.core.metadata.image import TopicImage
from logcluster.model.caller import Caller
from logcluster.model.errors import InvalidRequest, UnknownTopicOrPartition
from logcluster.model.names import check_group_id
from logcluster.protocols.grpc.messaging.backend import TOPIC_WAIT_MS, Backend
from logcluster.wire.gen.logcluster.v1 import messaging_pb2 as pb

TOPICS_MAX: Final = 1_000
PARTITIONS_MAX: Final = 10_000
UNACKNOWLEDGED_DEFAULT: Final = 2_000
UNACKNOWLEDGED_MAX: Final = 100_000
SUBSCRIBER_ID_BYTES_MAX: Final = 128


async def checked_topics(backend: Backend, caller: Caller, options: pb.SubscribeOptions) -> dict[str, TopicImage]:
    """Validate and authorize the options, and return their topics by name. Cancellation: atomic."""
    _check(options)
    if options.group:
        backend.access.check(caller, Operation.READ_GROUP, options.group)
    topics = {name: await backend.topic(caller, Operation.READ_TOPIC, name) for name in options.topics}
    if options.partitions:
        topic, last = topics[options.topics[0]], max(options.partitions)
        if not await backend.loader.wait_until(
            lambda image: image.partition(topic.topic_id, last) is not None, timeout_ms=TOPIC_WAIT_MS
        ):
            backend.check_current()
            raise UnknownTopicOrPartition(f"topic {topic.name!r} has no partition {last}", topic=topic.name)
    return topics


def check_partition_count(count: int) -> None:
    if count > PARTITIONS_MAX:
        raise InvalidRequest(
            f"a subscription can have at most {PARTITIONS_MAX:,} partitions", hint="use several subscriptions"
        )


def _check(options: pb.SubscribeOptions) -> None:
    if not 1 <= len(options.topics) <= TOPICS_MAX:
        raise InvalidRequest(f"the first message must have options with 1 to {TOPICS_MAX:,} topics")
    if not 0 <= options.max_unacknowledged <= UNACKNOWLEDGED_MAX:
        raise InvalidRequest(f"max_unacknowledged must be between 0 and {UNACKNOWLEDGED_MAX:,}")
    if len(options.subscriber_id.encode()) > SUBSCRIBER_ID_BYTES_MAX:
        raise InvalidRequest(f"subscriber_id can have at most {SUBSCRIBER_ID_BYTES_MAX} bytes")
    check_process(options.process)
    check_partition_count(len(options.partitions))
    if min(options.offset, options.timestamp_ms, *options.partitions) < 0:
        raise InvalidRequest("the offset, the timestamp and the partitions must not be negative")
    if options.partitions and len(options.topics) > 1:
        raise InvalidRequest("partitions can be selected only for a single topic")
    if options.group:
        check_group_id(options.group)
        if options.partitions or options.HasField("offset"):
            raise InvalidRequest("a member of a group cannot select partitions or an offset", hint="omit the group")
