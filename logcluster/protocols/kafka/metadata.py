"""Metadata: the brokers, topics and partition leaders of the cluster."""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from logcluster.broker.requests.automatic_topics import AutomaticTopics
from logcluster.broker.requests.metadata import MetadataRequests
from logcluster.core.metadata.image import MetadataImage, TopicImage
from logcluster.model.caller import Caller
from logcluster.model.errors import LogClusterError, NotReady, UnknownTopicOrPartition
from logcluster.model.ids import TopicId
from logcluster.model.internal_topics import is_internal
from logcluster.protocols.encoded_partitions import EncodedPartitions
from logcluster.protocols.kafka.authorized_operations import NOT_ASKED, bits
from logcluster.protocols.kafka.brokers import KafkaBrokers
from logcluster.protocols.kafka.codec.metadata import (
    LAYOUTS,
    METADATA,
    WITH_LEADER_EPOCH,
    AskedTopic,
    MetadataRequest,
    TopicAnswer,
    encode_partitions,
    layout_of,
    read_metadata,
    write_metadata,
    write_topic,
)
from logcluster.protocols.kafka.errors import METADATA_CODES, NONE
from logcluster.protocols.kafka.requests import Answer, Request, Served
from logcluster.runtime.clock import Clock
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.step_runner import run_in_turns

CHUNK_COST: Final = 50
"""Of encoding so many partitions as are kept together, in the unit of `LoopBudget`."""
TOPIC_COST: Final = 20
PATIENCE_MS: Final = 3_000
LOOK_INTERVAL_MS: Final = 20


class KafkaMetadataRequests:
    """Handles Metadata requests from this broker's metadata image.

    Args:
        automatic: creates requested topics that do not exist.
        turns: the budget that all long-running work on this event loop shares.
    """

    def __init__(
        self,
        brokers: KafkaBrokers,
        *,
        automatic: AutomaticTopics,
        metadata: MetadataRequests,
        clock: Clock,
        turns: LoopBudget | None = None,
    ) -> None:
        self._brokers = brokers
        self._clock = clock
        self._automatic = automatic
        self._metadata = metadata
        self._turns = turns or LoopBudget()
        self._was_in = False
        """Whether the cluster has taken this broker in since it started."""
        self._encoded = {
            (layout, is_external): self._cache(layout=layout, is_external=is_external)
            for layout in LAYOUTS
            for is_external in (False, True)
        }
        self._encoded_of_all = {
            (layout, is_external): self._cache(layout=layout, is_external=is_external, without_leader=NONE)
            for layout, is_external in self._encoded
            if layout < WITH_LEADER_EPOCH
        }
        """For who asks for all topics. kafkajs does when it connects, and fails if any partition has an error."""

    def _cache(self, **options: Any) -> EncodedPartitions:
        return EncodedPartitions(self._turns, partial(encode_partitions, **options), cost=CHUNK_COST)

    def served(self) -> tuple[Served, ...]:
        """What is answered here."""
        return (Served(METADATA, self.metadata),)

    async def metadata(self, request: Request) -> Answer:
        """Brokers, and the topics that were asked for; many of them in many turns of the event loop."""
        version, caller = request.version, request.caller
        asked = await run_in_turns(read_metadata(request), self._turns)
        # Who has no right here is told so for each topic. It knows this broker, and learns of no other.
        is_let_in = await self._enter(caller)
        # All of one moment: a leader or controller that is not among the brokers is an error to clients.
        seen = self._brokers.seen_by(caller)
        image, brokers, controller_id = seen.image, seen.all(), seen.controller_id
        online = frozenset(broker_id for broker_id, broker in image.brokers.items() if not broker.is_fenced)
        if caller.is_external:
            online = frozenset(broker.broker_id for broker in brokers)
        topics: list[bytes] = []
        wanted = map(AskedTopic, self._metadata.topic_names(caller, image)) if asked.topics is None else asked.topics
        for one in dict.fromkeys(wanted):
            await self._turns.begin(TOPIC_COST)
            answer = await self._answer(one, asked, image, online, request)
            topics.append(write_topic(answer, version))
        return write_metadata(
            topics,
            version,
            brokers=[one for one in brokers if is_let_in or one.broker_id == controller_id],
            cluster_id=image.cluster_id,
            controller_id=controller_id,
            operations=bits(self._metadata.cluster_operations(caller)) if asked.wants_cluster_operations else NOT_ASKED,
        )

    async def _enter(self, caller: Caller) -> bool:
        """Whether the caller may do anything here; waits a moment while this broker, which starts, does not know.

        The only other answer is the end of the connection, which some clients take for final. What a broker knows that
        the cluster has not taken back yet may be old: topics that were made meanwhile would not be there.

        Raises:
            NotReady: it still does not know.
        """
        deadline_ms = self._clock.monotonic_ms() + PATIENCE_MS
        while True:
            is_late = self._clock.monotonic_ms() >= deadline_ms
            try:
                is_let_in = self._metadata.may_connect(caller)
                if not self._brokers.image.offset:
                    # An empty answer would read as "every topic was deleted".
                    raise NotReady("this node has not loaded the cluster metadata yet")
                own = self._brokers.image.brokers.get(self._brokers.broker_id)
                self._was_in = self._was_in or (own is not None and not own.is_fenced)
                if self._was_in or is_late:
                    return is_let_in
            except NotReady:
                if is_late:
                    raise
            await self._clock.sleep_ms(LOOK_INTERVAL_MS)

    async def _answer(
        self,
        asked: AskedTopic,
        wanted: MetadataRequest,
        image: MetadataImage,
        online: frozenset[int],
        request: Request,
    ) -> TopicAnswer:
        try:
            topic = self._find(asked, wanted, image, request.caller)
        except LogClusterError as error:
            is_own = asked.name is not None and is_internal(asked.name)
            return TopicAnswer(asked.name, asked.topic_id, METADATA_CODES(error, request.version), is_own, NOT_ASKED)
        key = layout_of(request.version), request.caller.is_external
        encoded = self._encoded[key]
        if wanted.topics is None:
            encoded = self._encoded_of_all.get(key, encoded)
        if self._brokers.is_cut_off:
            encoded = encoded.with_encoding(leader_of=self._brokers.likely_leader)
        return TopicAnswer(
            name=topic.name,
            topic_id=topic.topic_id,
            error_code=NONE,
            is_internal=is_internal(topic.name),
            operations=bits(self._metadata.topic_operations(request.caller, topic.name))
            if wanted.wants_topic_operations
            else NOT_ASKED,
            partition_count=len(topic.partitions),
            partitions=await encoded.of(topic, online=online),
        )

    def _find(self, asked: AskedTopic, wanted: MetadataRequest, image: MetadataImage, caller: Caller) -> TopicImage:
        """The topic that is meant; one that is not there is made, if the client lets us.

        Raises:
            InvalidTopic, UnknownTopicOrPartition, UnknownTopicId: there is none, or none yet.
        """
        if asked.name is None:
            return self._metadata.topic_by_id(caller, image, TopicId(asked.topic_id))
        try:
            return self._metadata.topic(caller, image, asked.name, validates_name=True)
        except UnknownTopicOrPartition:
            if wanted.may_create:
                self._automatic.want(caller, asked.name)
            raise
