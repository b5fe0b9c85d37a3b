"""The Kafka endpoints of the brokers, so that all responses use the same ids, hosts and ports."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple, Protocol

from logcluster.broker.health.isolation import Isolation
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.registrations import BrokerRegistration, PartitionRegistration
from logcluster.model.caller import Caller
from logcluster.model.ids import TopicId
from logcluster.protocols.kafka.codec.partitions import Leader
from logcluster.protocols.kafka.internal_topics import OffsetTopicNames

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
        is_external: use the external addresses, and omit the brokers that have none.
        isolation: without it, this broker is never considered cut off.
    """

    def __init__(
        self,
        image: Callable[[], MetadataImage],
        *,
        broker_id: int,
        is_external: bool = False,
        isolation: Isolation | None = None,
    ) -> None:
        self._isolation = isolation
        self._image = image
        self.broker_id = broker_id
        self.offset_topic_names = OffsetTopicNames(image)
        self._is_external = is_external
        self.external: KafkaBrokers = (
            self if is_external else KafkaBrokers(image, broker_id=broker_id, is_external=True, isolation=isolation)
        )
        """The view of clients on the external port."""

    def seen_by(self, caller: Caller) -> KafkaBrokers:
        """The endpoints on the caller's side of the network. Every response with an address must use this."""
        return self.external if caller.is_external else self

    @property
    def image(self) -> MetadataImage:
        """The cluster's metadata now."""
        return self._image()

    def all(self) -> list[KafkaBroker]:
        """Those that are there and listen for these clients, by id."""
        return [broker for broker_id in sorted(self.image.brokers) if (broker := self.find(broker_id)) is not None]

    @property
    def controller_id(self) -> int:
        """Whom clients take for the controller: this broker, because every one passes on what is for that.

        While it is not in `all`, another one that is: clients fail when they are not told where the controller is.
        """
        if self.find(self.broker_id) is not None:
            return self.likely_coordinator(self.broker_id)
        return next((broker.broker_id for broker in self.all()), NO_BROKER_ID)

    def fenced(self) -> list[KafkaBroker]:
        """Those that would listen for these clients, and are away or not trusted at present, by id."""
        brokers = self.image.brokers.values()
        return sorted(found for broker in brokers if broker.is_fenced and (found := self._endpoint(broker)) is not None)

    def find(self, broker_id: int) -> KafkaBroker | None:
        """One of them."""
        broker = self.image.brokers.get(broker_id)
        return None if broker is None or broker.is_fenced else self._endpoint(broker)

    @property
    def is_cut_off(self) -> bool:
        """Whether this broker is cut off from others, so that `likely_leader` can differ from its metadata."""
        return self._isolation is not None and bool(self._isolation.successors)

    def likely_leader(self, partition: PartitionRegistration) -> int | None:
        """The leader to name. A client stays with a broker that names itself, and never asks a better informed one."""
        successor = None if self._isolation is None else self._isolation.successor(partition)
        return partition.leader_id if successor is None else successor

    def likely_coordinator(self, broker_id: int) -> int:
        """As `likely_leader`, for a coordinator that the metadata places on this broker. Any other knows better."""
        if self._isolation is None or broker_id != self.broker_id or not self._isolation.is_isolated():
            return broker_id
        return next((other for other in self._isolation.successors if self.find(other)), broker_id)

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

    def _endpoint(self, broker: BrokerRegistration) -> KafkaBroker | None:
        address = broker.external if self._is_external else broker
        if not address.kafka_port:
            return None
        return KafkaBroker(broker.broker_id, address.host, address.kafka_port, broker.rack or None)
