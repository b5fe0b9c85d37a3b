"""The internal topic of one kind of coordinator.

It is created on first use, and its partition leaders are the coordinators.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final, Protocol, TypeVar

from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.registrations import replica_hosts
from logcluster.model.caller import Caller
from logcluster.model.errors import CoordinatorNotAvailable, InvalidReplicationFactor, LogClusterError
from logcluster.model.external import NO_EXTERNAL_ADDRESS, ExternalAddress, no_external_address
from logcluster.model.hashing import partition_of
from logcluster.model.internal_topics import INTERNAL_TOPIC_CONFIG
from logcluster.model.probes import probe
from logcluster.wire.gen.logcluster.internal.v1 import controller_pb2 as pb

Named = TypeVar("Named")
CREATE_TIMEOUT_MS: Final = 5_000


class InternalTopicController(Protocol):
    """The part of the controller's client that is used here."""

    async def create_internal_topic(self, request: pb.CreateInternalTopicRequest, *, timeout_ms: int) -> None:
        """Raises LogClusterError."""
        ...


class Metadata(Protocol):
    """The part of the metadata loader that is used here."""

    @property
    def image(self) -> MetadataImage: ...

    async def wait_until(self, condition: Callable[[MetadataImage], bool], *, timeout_ms: int) -> bool:
        """Wait for an image."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class InternalTopicSettings:
    """The settings with which an internal topic is created."""

    partitions: int
    replication_factor: int
    """At most the number of brokers that are known, or of voters: a small cluster gets what it can."""
    voters: int
    replication_setting: str = "groups.replication_factor"
    """What an operator would change."""
    config: Mapping[str, str] = field(default_factory=dict)
    """Beside `INTERNAL_TOPIC_CONFIG`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CoordinatorAddress:
    """The address of a coordinator, and the shard that holds the entity."""

    broker_id: int
    host: str
    grpc_port: int
    lane_port: int
    topic: str
    partition: int
    leader_epoch: int
    external: ExternalAddress = NO_EXTERNAL_ADDRESS


def as_seen_by(
    caller: Caller, places: list[CoordinatorAddress | LogClusterError]
) -> list[CoordinatorAddress | LogClusterError]:
    """Give a caller on an external port the coordinators' external addresses, or an error for those without one."""
    if not caller.is_external:
        return places
    return [place if isinstance(place, LogClusterError) else _from_outside(place) for place in places]


def _from_outside(place: CoordinatorAddress) -> CoordinatorAddress | LogClusterError:
    external = place.external
    if not external.host:
        return no_external_address(CoordinatorNotAvailable, place.broker_id)
    return replace(place, host=external.host, grpc_port=external.grpc_port, lane_port=external.lane_port)


class InternalTopic:
    """The topic of one kind of coordinator.

    Args:
        shard_key: as `Coordinator.shard_key`.
    """

    def __init__(
        self,
        name: str,
        settings: InternalTopicSettings,
        *,
        controller: InternalTopicController,
        metadata: Metadata,
        shard_key: Callable[[str], str] = str,
    ) -> None:
        self.name = name
        self._settings = settings
        self._controller = controller
        self._metadata = metadata
        self._shard_key = shard_key
        self._lock = asyncio.Lock()

    @property
    def exists(self) -> bool:
        """Whether the topic is in this broker's metadata."""
        return self._exists(self._metadata.image)

    async def ensure(self, *, partitions: int | None = None) -> None:
        """Return when the topic is known here; make it if it is not there. One caller makes it, the others wait.

        Args:
            partitions: replaces the configured number if the topic is created now.

        Raises:
            CoordinatorNotAvailable: it could not be made; says why.
        Cancellation: it may be made.
        """
        if self._exists(self._metadata.image):
            return
        self._metadata.image.check_loaded()  # the replication factor depends on the brokers that it lists
        async with self._lock:
            if self._exists(self._metadata.image):
                return
            probe("coordinator.topic.made")
            settings = self._settings
            known = max(len(replica_hosts(self._metadata.image.brokers)), settings.voters)
            request = pb.CreateInternalTopicRequest(
                name=self.name,
                partitions=partitions or settings.partitions,
                replication_factor=min(settings.replication_factor, known),
                config={**INTERNAL_TOPIC_CONFIG, **settings.config},
            )
            try:
                await self._controller.create_internal_topic(request, timeout_ms=CREATE_TIMEOUT_MS)
            except InvalidReplicationFactor as error:
                raise CoordinatorNotAvailable(
                    f"internal topic {self.name} cannot be created yet: {error.message}",
                    hint=f"start more brokers, or lower {settings.replication_setting}",
                ) from error
            except LogClusterError as error:
                raise CoordinatorNotAvailable(
                    f"internal topic {self.name} could not be created: {error.message}"
                ) from error
            if not await self._metadata.wait_until(self._exists, timeout_ms=CREATE_TIMEOUT_MS):
                raise CoordinatorNotAvailable(
                    f"internal topic {self.name} was created, but is not yet in this broker's metadata"
                )

    async def locate(
        self, named: Iterable[Named], key_of: Callable[[Named], str]
    ) -> list[CoordinatorAddress | LogClusterError]:
        """Who coordinates these, in their order; makes the topic when it is first asked for.

        Args:
            key_of: the entity of one; what it raises is the answer for that one.

        Raises:
            CoordinatorNotAvailable: as `ensure`.
        Cancellation: the topic may be made.
        """
        await self.ensure()

        def find(name: Named) -> CoordinatorAddress | LogClusterError:
            try:
                return self.coordinator_of(key_of(name))
            except LogClusterError as error:
                return error

        return [find(name) for name in named]

    def coordinator_of(self, key: str) -> CoordinatorAddress:
        """Who coordinates the entity `key`, as far as known here.

        Raises:
            CoordinatorNotAvailable: the topic is not there, or the shard has no leader.
        """
        return coordinator_of(self._metadata.image, self.name, self._shard_key(key))

    def _exists(self, image: MetadataImage) -> bool:
        return image.topic_by_name(self.name) is not None


def coordinator_of(image: MetadataImage, topic_name: str, key: str) -> CoordinatorAddress:
    """Who coordinates the entity `key` of the kind that keeps its state in `topic_name`.

    Raises:
        CoordinatorNotAvailable: the topic is not there, or the shard has no leader.
    """
    topic = image.topic_by_name(topic_name)
    if topic is None:
        raise CoordinatorNotAvailable(f"internal topic {topic_name} does not exist")
    index = partition_of(key, len(topic.partitions))
    registration = topic.partitions[index]
    broker = None if registration.leader_id is None else image.brokers.get(registration.leader_id)
    if broker is None or broker.is_fenced:
        raise CoordinatorNotAvailable(
            f"partition {topic_name}-{index} has no leader", topic=topic_name, partition=index
        )
    return CoordinatorAddress(
        broker_id=broker.broker_id,
        host=broker.host,
        grpc_port=broker.grpc_port,
        lane_port=broker.lane_port,
        topic=topic_name,
        partition=index,
        leader_epoch=registration.leader_epoch,
        external=broker.external,
    )
