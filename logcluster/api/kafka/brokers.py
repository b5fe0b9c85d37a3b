"""The Kafka endpoints of the brokers, so that all responses use the same ids, hosts and ports."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple, Protocol

from logcluster.api.kafka.codec.partitions import Leader
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.registrations import BrokerRegistration
from logcluster.model.ids import TopicId

NO_BROKER_ID = -1


class KafkaBroker(NamedTuple):
    """A broker that has a Kafka listener."""

    broker_id: int
    host: str
    port: int
    rack: str | None


class NamesLeader(Protocol):
    """The part of a response that describes one partition."""

    @property
    def leader(self) -> Leader | None:
        """Who leads it instead."""
        ...


class KafkaBrokers:
    """The current Kafka endpoints of the cluster.

    Args:
        broker_id: the id of this broker.
    """

    def __init__(self, image: Callable[[], MetadataImage], *, broker_id: int) -> None:
        self._image = image
        self.broker_id = broker_id

    @property
    def image(self) -> MetadataImage:
        """The cluster's metadata now."""
        return self._image()

    def all(self) -> list[KafkaBroker]:
        """Those that are there and listen for these clients, by id."""
        brokers = self.image.brokers
        return [_broker(brokers[broker_id]) for broker_id in sorted(brokers) if _is_reachable(brokers[broker_id])]

    @property
    def controller_id(self) -> int:
        """Whom clients take for the controller: this broker, because every one passes on what is for that.

        While it is not in `all`, another one that is: clients fail when they are not told where the controller is.
        """
        if self.find(self.broker_id) is not None:
            return self.broker_id
        return next((broker.broker_id for broker in self.all()), NO_BROKER_ID)

    def fenced(self) -> list[KafkaBroker]:
        """Those that would listen for these clients, and are away or not trusted at present, by id."""
        brokers = self.image.brokers.values()
        return sorted(_broker(broker) for broker in brokers if broker.kafka_port and broker.is_fenced)

    def find(self, broker_id: int) -> KafkaBroker | None:
        """One of them."""
        broker = self.image.brokers.get(broker_id)
        return _broker(broker) if broker is not None and _is_reachable(broker) else None

    def topic_name(self, topic_id: bytes) -> str | None:
        """The name of a topic; None: none has this id, or this broker does not know yet."""
        topic = self.image.topics.get(TopicId(topic_id))
        return None if topic is None else topic.name

    def leaders(self, answers: Iterable[NamesLeader]) -> list[KafkaBroker]:
        """Where the brokers are that an answer names as leaders, each once."""
        broker_ids = {answer.leader.leader_id for answer in answers if answer.leader is not None}
        if not broker_ids:
            return []
        return [broker for broker_id in sorted(broker_ids) if (broker := self.find(broker_id)) is not None]


def _is_reachable(broker: BrokerRegistration) -> bool:
    return bool(broker.kafka_port) and not broker.is_fenced


def _broker(broker: BrokerRegistration) -> KafkaBroker:
    return KafkaBroker(broker.broker_id, broker.host, broker.kafka_port, broker.rack or None)
