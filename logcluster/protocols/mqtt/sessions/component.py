"""The component that stores MQTT sessions and retained messages, and connects a listener to them."""

from __future__ import annotations

from functools import partial
from typing import Final

from logcluster.broker.coordinators.internal_topic import InternalTopic, InternalTopicSettings
from logcluster.broker.peers import Peers
from logcluster.broker.relay.carriers import LaneCarrier
from logcluster.broker.requests.typed_records import Unpacker
from logcluster.core.mqtt.records import ChangeCodec, MqttCoordinator
from logcluster.model.internal_topics import MQTT_RETAINED_TOPIC, MQTT_SESSIONS_TOPIC
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX
from logcluster.node.component import Component, RpcServer
from logcluster.node.components.coordinator_store import CoordinatorStore
from logcluster.node.components.relay import RelayComponent
from logcluster.node.context import NodeContext
from logcluster.protocols.mqtt.sessions.backups import MqttBackups
from logcluster.protocols.mqtt.sessions.bridges import Reconciliation
from logcluster.protocols.mqtt.sessions.environment import MqttEnvironment
from logcluster.protocols.mqtt.sessions.feed import Feed
from logcluster.protocols.mqtt.sessions.following import LogAccess
from logcluster.protocols.mqtt.sessions.handover import Handover
from logcluster.protocols.mqtt.sessions.host import MqttHost
from logcluster.protocols.mqtt.sessions.links import Links
from logcluster.protocols.mqtt.sessions.log_reads import LogReads
from logcluster.protocols.mqtt.sessions.log_topics import LogTopics
from logcluster.protocols.mqtt.sessions.publishing import FencedPublisher
from logcluster.protocols.mqtt.sessions.requests import MqttRequests, is_deleted, may_publish_will
from logcluster.protocols.mqtt.sessions.retained_usage import RetainedUsage
from logcluster.protocols.mqtt.sessions.retention import LogRetention
from logcluster.protocols.mqtt.sessions.shard_service import MqttShardServicer
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.internal.v1 import mqtt_pb2_grpc

CLOSE_GRACE_MS: Final = 500
"""How long a stopping broker waits for the shards to store the end of its connections."""
CLOSE_POLL_MS: Final = 20


class MqttSessions(Component):
    """MQTT on one broker, apart from the listener. It does nothing until a client has connected to the cluster.

    Attributes:
        requests: implements `Sessions`.
        runtimes, internal_topics, backups: by the name of the internal topic.
    """

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        self._scope = TaskScope("mqtt", on_fault=context.on_fault)
        environment = MqttEnvironment(
            broker_id=context.node_id,
            incarnation_id=context.incarnation_id,
            settings=lambda: context.settings.current.mqtt,
            failure_grace_ms=context.config.queues.failure_grace_ms,
            pauses=context.lifecycle.pauses,
            metadata=context.loader,
            controller=context.controller_client,
            channels=context.channels,
            peers=Peers(context.channels, broker_id=context.node_id, clock=context.clock),
            forwarder=context.forwarder,
            take_producer_id=context.producer_ids.take,
            pools=context.pools,
            may_publish_will=partial(may_publish_will, context.access),
            is_deleted=partial(is_deleted, context.access, context.loader),
            clock=context.clock,
            turns=context.turns,
            turn_end=context.turn_end,
            on_fault=context.on_fault,
        )
        partitions = {MQTT_RETAINED_TOPIC: 1, MQTT_SESSIONS_TOPIC: context.config.mqtt.partitions}
        self.internal_topics = {name: _internal_topic(context, name, count) for name, count in partitions.items()}
        store = context.components.require(CoordinatorStore)
        self.runtimes = {name: store.runtime(MqttCoordinator(name), ChangeCodec()) for name in partitions}
        topics = LogTopics(environment, context.admin, list(self.internal_topics.values()), self._scope)
        context.access.mqtt_record_check = topics.record_check
        context.produce.is_paused = topics.is_paused
        reads = LogReads(environment, context.fetch, context.offsets)
        feed = Feed(environment, topics, reads, Unpacker(disk=context.disk, turns=context.turns), self._scope)
        topics.wait_for_readers = feed.catch_up
        access = LogAccess(environment=environment, topics=topics, reads=reads, feed=feed)
        context.replicas.keep_unread(LogRetention(access, self._scope, context.replicas.check_retention).limit)
        self.host = MqttHost(access, self.runtimes[MQTT_SESSIONS_TOPIC], self.runtimes[MQTT_RETAINED_TOPIC])
        for runtime in self.runtimes.values():
            runtime.listen(self.host)
        self.backups = {
            name: MqttBackups(topic, self.runtimes[name], self.host) for name, topic in self.internal_topics.items()
        }
        carrier = LaneCarrier(context.channels, context.produce, broker_id=context.node_id)
        publisher = FencedPublisher(environment, carrier, context.pools["unconfirmed_messages"], self._scope)
        self.handover = Handover(access, publisher.flush, self._scope)
        relay = context.components.require(RelayComponent)
        relay.pending_sizes.append(lambda: publisher.pending_bytes)
        self.requests = MqttRequests(
            environment=environment,
            topics=topics,
            links=Links(environment, self._scope),
            publisher=publisher,
            relay=relay.relay.publisher,
            access=context.access,
            quotas=context.quotas,
            storage=context.storage_quotas,
            retained=RetainedUsage(environment, self.host.retained, self._scope),
            reconcile=partial(Reconciliation, access, self.host.retained),
            scope=self._scope,
        )
        topics.watch(self.requests.on_topics_changed)
        context.settings.watch(lambda current: current.mqtt, lambda _: self.host.on_settings_changed())
        context.settings.watch(
            lambda current: (current.mqtt.default_topic, current.mqtt.topics), lambda _: self.requests.create_topics()
        )

    def add_services(self, server: RpcServer) -> None:
        server.add_internal(mqtt_pb2_grpc.add_MqttShardServiceServicer_to_server, MqttShardServicer(self.host))

    async def start(self) -> None:
        for runtime in self.runtimes.values():
            runtime.start()
        for publisher in (self.host.access.topics, self.host.access.feed, self.host, self.requests.links):
            self._context.loader.subscribe(publisher)
        self._context.loader.subscribe(self.requests.publisher)

    def end_waits(self) -> None:
        self.host.stop()

    async def close(self) -> None:
        for _ in range(CLOSE_GRACE_MS // CLOSE_POLL_MS):
            if self.requests.links.attachment_count:
                await self._context.clock.sleep_ms(CLOSE_POLL_MS)
        self.requests.publisher.close()
        await self.host.close()
        await self._scope.close()
        for runtime in self.runtimes.values():
            await runtime.close()


def _internal_topic(context: NodeContext, name: str, partitions: int) -> InternalTopic:
    settings = InternalTopicSettings(
        partitions=partitions,
        replication_factor=context.config.mqtt.replication_factor,
        replication_setting="mqtt.replication_factor",
        voters=len(context.config.voter_endpoints()),
        config={"max.message.bytes": str(BATCH_SIZE_BYTES_MAX)},
    )
    return InternalTopic(name, settings, controller=context.controller_client, metadata=context.loader)
