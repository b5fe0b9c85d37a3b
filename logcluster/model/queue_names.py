"""A queue of any protocol, under the name that its user gave it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal, TypeAlias

from logcluster.model.cloud.queues import TOPIC_PREFIX
from logcluster.model.routing.entries import DEFAULT_VIRTUAL_HOST, NamedQueue

QueueProtocol: TypeAlias = Literal["native", "amqp", "sqs"]


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueName:
    """Identifies a queue of any protocol."""

    name: str
    """The name that its clients use."""
    group: str
    """Its name in ACLs, metrics and the other admin calls. An AMQP or SQS queue's topic has this name too."""
    protocol: QueueProtocol = "native"
    """`amqp`, `sqs` (which includes MNS), or `native` for a group of workers or of Kafka's share consumers."""
    virtual_host: str | None = None
    """The virtual host of an AMQP queue."""
    is_exclusive: bool = False
    """Whether it is an exclusive AMQP queue, which is in a broker's memory and has no topic."""

    def __str__(self) -> str:
        is_default = self.virtual_host in (None, DEFAULT_VIRTUAL_HOST)
        return self.name if is_default else f"{self.name} (in {self.virtual_host})"

    @property
    def kind(self) -> str:
        """`queue`, `AMQP queue` or `SQS queue`."""
        return "queue" if self.protocol == "native" else f"{self.protocol.upper()} queue"


def native_name(group: str) -> QueueName:
    """Return the name of a group's queue."""
    return QueueName(name=group, group=group)


def cloud_name(group: str) -> QueueName:
    """Return the name of the SQS or MNS queue that has this group."""
    return QueueName(name=group.removeprefix(TOPIC_PREFIX), group=group, protocol="sqs")


def amqp_name(queue: NamedQueue) -> QueueName:
    """Return the name of an AMQP queue."""
    return QueueName(
        name=queue.name,
        group=queue.topic,
        protocol="amqp",
        virtual_host=queue.virtual_host,
        is_exclusive=queue.owner is not None,
    )
