"""Dead-letter topics: creates them for the first dead letter, and appends to them."""

from __future__ import annotations

from typing import Final, NamedTuple, Protocol, cast

import grpc

from logcluster.broker.coordinators.internal_topic import Metadata
from logcluster.broker.metadata.controller_client import ControllerClient
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.admin.forwarding import send
from logcluster.broker.requests.admin.operation import AdminResult
from logcluster.core.controller.requests import CreateTopics, NewTopic, TopicResult
from logcluster.core.metadata.group_config import (
    DEAD_LETTER_AUTHOR_KEY,
    DEAD_LETTER_TOPIC_KEY,
    dead_letter_topic,
    parking_topic,
)
from logcluster.core.metadata.image import MetadataImage, TopicImage
from logcluster.core.metadata.named_queues import is_cloud_queue, is_named_queue, is_named_queue_topic
from logcluster.model.cloud.queues import TOPIC_PREFIX
from logcluster.model.errors import InvalidConfig, LeaderNotAvailable, QueueNotFound, TopicAlreadyExists
from logcluster.model.ids import TopicId, TopicPartition
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX
from logcluster.model.probes import probe
from logcluster.model.queues import QueuePolicy

_SETTING: Final = "dead-letter setting"
_QUEUE_REMEDY: Final = (
    "start a worker as a permitted user, after checking who may read the dead-letter topic; "
    "if the queue is no longer needed, delete it"
)
METADATA_TIMEOUT_MS: Final = 5_000
TOPIC_CONFIG: Final = {"retention.ms": "-1", "max.message.bytes": str(BATCH_SIZE_BYTES_MAX)}
"""Letters wait for a person, and are a little larger than the records that they are made of."""


class DeadLetterTarget(NamedTuple):
    """A partition for dead letters."""

    topic: str
    topic_id: TopicId
    partition: int
    size_bytes_max: int
    """Of a batch."""


class Sender(Protocol):
    """Appends batches that carry producer id and sequence; see `broker.forwarding`."""

    async def send(self, topic: str, topic_id: TopicId, partition: int, batch: bytes, *, timeout_ms: int) -> int:
        """Raises LogClusterError; may be repeated."""
        ...


class NewProducerIds(Protocol):
    """A source of producer IDs."""

    async def take(self) -> int:
        """One that nobody else gets; raises LogClusterError."""
        ...


class DeadLetterTopics:
    """Finds, creates and writes to the dead-letter topics of one broker's queues."""

    def __init__(
        self, *, sender: Sender, ids: NewProducerIds, controller: ControllerClient, metadata: Metadata, access: Access
    ) -> None:
        self.access = access
        self.sender = sender
        self.ids = ids
        self._controller = controller
        self._metadata = metadata

    def name_for(self, group: str, policy: QueuePolicy, source_topic: str) -> str:
        """The topic for a queue's next letters. They are parked if its own topic or a deleted queue is named."""
        name, image = dead_letter_topic(group, policy), self._metadata.image
        is_usable = name != source_topic
        if is_usable and name.startswith(TOPIC_PREFIX) and _is_cloud_group(image, group):
            found = image.topic_by_name(name)
            is_usable = found is not None and is_named_queue_topic(name, found.config)
        return name if is_usable else parking_topic(group, name)

    async def find(self, topic: str, origin: TopicPartition, group: str, queue_author: str = "") -> DeadLetterTarget:
        """Where letters go that come from this partition of another topic: always to the same one, so in order.

        Raises:
            InvalidConfig: the topic would lose letters.
            TopicAuthorizationFailed: the queue's author, or the user who chose the topic, lacks a permission.
            QueueNotFound: the group is a cloud queue whose dead-letter queue is being created or restored.
            LogClusterError: it is not there, and cannot be made now.
        Cancellation: it may be made.
        """
        image = self._metadata.image
        if topic.startswith(TOPIC_PREFIX) and _is_cloud_group(image, group) and not is_cloud_queue(image, topic):
            raise QueueNotFound(f"dead-letter queue {topic!r} is not ready", hint="", topic=topic)
        config = image.group_config(group)
        author = config.get(DEAD_LETTER_AUTHOR_KEY, "") if topic == config.get(DEAD_LETTER_TOPIC_KEY) else ""
        self.access.check_author(author, Operation.WRITE_TOPIC, topic, _SETTING)
        # Retention dead-letters every record of an unused queue, so either user could otherwise read the whole origin.
        self.access.check_author(author, Operation.READ_TOPIC, origin.topic, _SETTING)
        self.access.check_author(queue_author, Operation.READ_TOPIC, origin.topic, "queue", remedy=_QUEUE_REMEDY)
        if topic not in image.topic_ids:
            self.access.check_author(author, Operation.CREATE_TOPIC, topic, _SETTING)
        partitions = 1 if is_named_queue(image, group) else 0
        found = image.topic_by_name(topic) or await self._make(topic, partitions=partitions)
        if found.settings.is_compacted:
            raise InvalidConfig(
                f"dead-letter topic {topic!r} is compacted, so dead letters with the same key would replace each other",
                hint=(
                    "choose another queue.dead.letter.topic for the group, or set cleanup.policy=delete on the topic"
                ),
                topic=topic,
            )
        return _target(found, origin.partition)

    def known_target(self, topic: str, origin_partition: int) -> DeadLetterTarget | None:
        """What `find` returns for a topic that exists; None for any other."""
        found = self._metadata.image.topic_by_name(topic)
        return None if found is None else _target(found, origin_partition)

    def is_deleted(self, topic: str, topic_id: TopicId) -> bool:
        """Whether that very topic is gone; one that is not known here yet is not."""
        image = self._metadata.image
        return topic_id in image.deleted_topic_ids or image.topic_ids.get(topic, topic_id) != topic_id

    async def _make(self, name: str, *, partitions: int) -> TopicImage:
        """Create an ordinary topic. With 0, it has the default number of partitions."""
        probe("queue.dead_letters.topic_made")
        request = CreateTopics(topics=(NewTopic(name=name, partitions=partitions, config=TOPIC_CONFIG),))

        async def there(channel: grpc.aio.Channel, timeout: float) -> AdminResult:
            return await send(channel, request, timeout_s=timeout)

        results = cast(tuple[TopicResult, ...], await self._controller.call(there, retry_unknown=True))
        error = results[0].error
        if error is not None and not isinstance(error, TopicAlreadyExists):
            raise error
        await self._metadata.wait_until(
            lambda image: image.topic_by_name(name) is not None, timeout_ms=METADATA_TIMEOUT_MS
        )
        topic = self._metadata.image.topic_by_name(name)
        if topic is None:
            raise LeaderNotAvailable(
                f"topic {name!r} was created, but is not yet in this broker's metadata", topic=name
            )
        return topic


def _is_cloud_group(image: MetadataImage, group: str) -> bool:
    """The topic of a cloud queue is deleted first, and its group's settings second."""
    return group.startswith(TOPIC_PREFIX) and image.group_config(group).get("queue.redelivery") == "plain"


def _target(topic: TopicImage, origin_partition: int) -> DeadLetterTarget:
    size_bytes_max = topic.settings.max_message_bytes
    return DeadLetterTarget(topic.name, topic.topic_id, origin_partition % len(topic.partitions), size_bytes_max)
