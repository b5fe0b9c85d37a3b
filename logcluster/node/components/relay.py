"""The component that carries messages between a broker's listeners and the queues of the cluster."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial

from logcluster.broker.coordinators.schedules.calls import count_pending, schedule_records
from logcluster.broker.peers import Peers
from logcluster.broker.relay.carriers import Carrier, LaneCarrier
from logcluster.broker.relay.consuming.durable import DurableConsuming
from logcluster.broker.relay.consuming.environment import Environment
from logcluster.broker.relay.dead_letters import DROP_CAUSES
from logcluster.broker.relay.fenced_owners import FencedOwners
from logcluster.broker.relay.quorum_priorities import PrioritizingCarrier, QuorumPriorities
from logcluster.broker.relay.relay import BrokerRelay, RelayEnvironment
from logcluster.broker.relay.transaction_ids import TransactionIds
from logcluster.broker.requests.route_rights import RouteRights
from logcluster.core.amqp.delays import letter_of
from logcluster.core.metadata.named_queues import is_named_queue
from logcluster.model.errors import QueueNotFound, UnknownTopicId
from logcluster.model.ids import TopicId
from logcluster.model.routing.entries import NamedQueue, is_resource_name
from logcluster.model.routing.holding import is_holding_topic
from logcluster.node.component import Component, RpcServer
from logcluster.node.components.catalog import CatalogComponent
from logcluster.node.components.queues import Queues
from logcluster.node.components.schedules import Schedules
from logcluster.node.components.transactions import Transactions
from logcluster.node.context import NodeContext
from logcluster.node.metrics.exposition import Sink
from logcluster.node.metrics.registry import NodeMetrics
from logcluster.node.services.consume_service import ConsumeServicer
from logcluster.node.services.light_queue_service import LightQueueServicer
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.internal.v1 import consuming_pb2_grpc, light_queues_pb2_grpc


class RelayComponent(Component):
    """The relay of one broker. It has no task or timer until a queue of the catalog is used.

    Attributes:
        relay: implements `Relay`.
        rights: the permissions behind the catalog's links.
        pending_sizes: return the memory of the unconfirmed messages of other components' publishers.
    """

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        catalog, queues = context.components.require(CatalogComponent).catalog, context.components.require(Queues)
        self._scope = TaskScope("relay", on_fault=context.on_fault)
        peers = Peers(context.channels, broker_id=context.node_id, clock=context.clock)
        schedules = context.components.require(Schedules)
        schedules.check_not_deleted = self._check_not_deleted
        self.consuming = DurableConsuming(
            Environment(
                broker_id=context.node_id,
                incarnation_id=context.incarnation_id,
                count_delayed=partial(count_pending, schedules.host, peers),
                pauses=context.lifecycle.pauses,
                failure_grace_ms=context.config.queues.failure_grace_ms,
                may_be_fenced=context.lifecycle.may_be_fenced,
                catalog=catalog,
                queues=queues.host,
                states=queues.states,
                loader=context.loader,
                channels=context.channels,
                clock=context.clock,
                turns=context.turns,
                turn_end=context.turn_end,
                scope=TaskScope("consuming", on_fault=context.on_fault),
            )
        )
        self.rights = RouteRights(context.access, catalog)
        owners = FencedOwners(
            catalog, session_timeout_ms=context.config.broker.session_timeout_ms, clock=context.clock, scope=self._scope
        )
        change_metadata = context.components.require(CatalogComponent).change_metadata
        priorities = QuorumPriorities(change_metadata, metadata=context.loader, scope=self._scope)

        def carrier_for(transactional_id: str) -> Carrier:
            lane = LaneCarrier(
                context.channels,
                context.produce,
                broker_id=context.node_id,
                transactional_id=transactional_id,
                on_refused=owners.on_refused,
            )
            return PrioritizingCarrier(lane, priorities)

        environment = RelayEnvironment(
            catalog=catalog,
            broker_id=context.node_id,
            incarnation_id=context.incarnation_id,
            carrier_for=carrier_for,
            fenced_owners=owners,
            transaction_ids=TransactionIds(
                context.components.require(Transactions).host,
                peers,
                process=(context.node_id, context.incarnation_id),
                timeout_ms_max=lambda: context.settings.current.transactions.timeout_max_ms,
                metadata=context.loader,
                clock=context.clock,
                scope=self._scope,
            ),
            peers=peers,
            schedule=partial(schedule_records, schedules.host, peers),
            metadata=context.loader,
            producer_ids=context.producer_ids,
            pools=context.pools,
            make_letter=letter_of,
            check_dead_letters=self.rights.check_dead_letters,
            clock=context.clock,
            entropy=context.entropy,
            turns=context.turns,
            turn_end=context.turn_end,
            scope=self._scope,
        )
        self.relay = BrokerRelay(environment, self.consuming)
        self.pending_sizes: list[Callable[[], int]] = []
        catalog.watch(self.relay)
        context.components.require(CatalogComponent).count_letters = self._count_letters
        queues.host.route_with(self.relay.dead_letters)

        def creator_of(topic_id: TopicId) -> str:
            queue = catalog.view.queue_of_topic(topic_id)
            return "" if queue is None else catalog.creator_of(queue)

        queues.host.environment.creator_of = creator_of

    async def _count_letters(self, queue: NamedQueue) -> int:
        return (await self.relay.dependents(queue, checks_brokers=False)).letter_count

    async def _check_not_deleted(self, topic: str) -> None:
        """Only an AMQP queue has deletions with `if-empty`. Its leader answers a count after such a deletion."""
        image = self._context.image()
        if not is_resource_name(topic) or is_holding_topic(topic):
            return
        if (topic_id := image.topic_ids.get(topic)) is not None:
            if not is_named_queue(image, topic):
                return
            catalog = self._context.components.require(CatalogComponent).catalog
            await catalog.ready()
            if (queue := catalog.view.queue_of_topic(topic_id)) is not None:
                with suppress(QueueNotFound):
                    await self.relay.count(queue)
                    return
        raise UnknownTopicId(f"the queue of topic {topic!r} was deleted")

    def add_services(self, server: RpcServer) -> None:
        servicer = LightQueueServicer(self.relay.light_queues)
        server.add_internal(light_queues_pb2_grpc.add_LightQueueServiceServicer_to_server, servicer)
        server.add_internal(consuming_pb2_grpc.add_ConsumeServiceServicer_to_server, ConsumeServicer(self.consuming))

    def add_metrics(self, metrics: NodeMetrics) -> None:
        metrics.add(self._collect)

    def _collect(self, sink: Sink) -> None:
        relay = self.relay
        sink.put("logcluster_relay_pending_bytes", relay.pending_bytes + sum(size() for size in self.pending_sizes))
        sink.put("logcluster_relay_light_queues", len(relay.light_queues))
        sink.put("logcluster_relay_light_queue_bytes", relay.light_queues.memory.size_bytes)
        for cause in DROP_CAUSES:
            sink.put("logcluster_relay_dropped_dead_letters_total", relay.dead_letters.dropped_counts[cause], cause)

    async def start(self) -> None:
        self._context.loader.subscribe(self.rights)
        self._context.loader.subscribe(self.relay)
        self.consuming.start()

    def begin_shutdown(self) -> None:
        self.consuming.stop_gathering()

    def end_waits(self) -> None:
        self.consuming.leader.end()

    async def close(self) -> None:
        self.relay.close()
        await self._scope.close()
        await self.consuming.close()
