"""The values that `client.dead_letters` takes and returns."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from logcluster.client.records import ConsumerRecord
from logcluster.core.message.properties import MessageProperties
from logcluster.model.cloud.queues import TOPIC_PREFIX
from logcluster.model.queue_names import QueueName
from logcluster.record.dead_letters import LetterHistory, read_traceback


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadLetter:
    """A record that a group could not process."""

    record: ConsumerRecord
    """The record in the dead-letter topic or queue, with the original key, value and headers."""
    history: LetterHistory
    """The origin of the record and the reason for its failure."""
    redrive_count: int
    """How many times the record has been redriven before."""

    @property
    def traceback(self) -> str:
        """The traceback of the exception that made the record a dead letter, up to 8 KiB. Empty if there was none."""
        return read_traceback(self.record.headers)

    @property
    def properties(self) -> MessageProperties:
        """The properties of the message as typed values, as in `ConsumerRecord.properties`."""
        return self.record.properties


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadLetterListing:
    """A summary of the dead letters of one group in one dead-letter topic."""

    group: str
    """The group name."""
    topic: str
    """The dead-letter topic."""
    undecided_count: int
    """The number of dead letters that have been neither redriven nor purged."""
    settled_count: int
    """The number of dead letters that have been redriven or purged."""
    oldest_ms: int | None
    """When the oldest undecided dead letter was written, in milliseconds since 1970, or `None` if there is none."""
    name: QueueName | None = None
    """The name of the group, if it is an AMQP or SQS queue."""
    holder: QueueName | None = None
    """The name of the topic, if it is an AMQP or SQS queue."""

    @property
    def title(self) -> str:
        """The name that the queue's clients use, or else the group's."""
        return str(self.name or self.group)

    @property
    def is_cloud_queue(self) -> bool:
        """Whether this is an SQS dead-letter queue. It is listed under its own name, with all its messages."""
        return self.group == self.topic and self.topic.startswith(TOPIC_PREFIX)


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadLetterReceipt:
    """The result of a redrive or purge, or its progress so far."""

    group: str
    """The group name."""
    topic: str
    """The dead-letter topic. If dead letters were settled in two, the first."""
    count: int = 0
    """The number of dead letters that were settled, or that would be in a dry run."""
    topics: Mapping[str, int] = field(default_factory=dict)
    """The counts by destination topic, or by original topic for a purge."""
    left: Mapping[str, int] = field(default_factory=dict)
    """The number of dead letters that could not be redriven, by reason. They remain undecided."""
    is_dry_run: bool = False
    """Whether this is the result of a dry run."""
    other_groups: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """For the dry run of a redrive, the other groups that would also receive the records, by topic."""
    is_stopped: bool = False
    """Whether `should_stop` ended the call early."""
    compacted_topics: tuple[str, ...] = ()
    """For the dry run of a redrive, the destinations in which the copies would replace newer values of their keys."""
    unchecked_topics: tuple[str, ...] = ()
    """For the dry run of a redrive, the destinations that may be compacted: the caller may not read their settings."""
    mqtt_topics: tuple[str, ...] = ()
    """For a redrive of copies, the topics that get MQTT messages back, which their subscribers receive again."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadLetterSelection:
    """Limits a redrive or purge to certain dead letters, such as those that a person has reviewed."""

    offsets: Mapping[int, range] | None = None
    """Consecutive offsets by partition of the dead-letter topic. Other partitions are skipped. Defaults to all."""
    matches: Callable[[DeadLetter], bool] | None = None
    """A function that returns whether to include a dead letter. By default, all are included."""
