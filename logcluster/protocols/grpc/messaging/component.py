"""The component that serves `MessagingService`."""

from __future__ import annotations

from logcluster.node.component import Component, RpcServer
from logcluster.node.components.leases import LeasesComponent
from logcluster.node.components.schedules import Schedules
from logcluster.node.components.transactions import Transactions
from logcluster.node.context import NodeContext
from logcluster.protocols.grpc.messaging.backend import Backend
from logcluster.protocols.grpc.messaging.lag import Lag
from logcluster.protocols.grpc.messaging.scheduling import Scheduling
from logcluster.protocols.grpc.messaging.sending import Sending
from logcluster.protocols.grpc.messaging.sending_batches import BatchSending
from logcluster.protocols.grpc.messaging.service import MessagingServicer, send_batches_handler
from logcluster.protocols.grpc.messaging.subscribe_service import SERVICE, subscribe_handler
from logcluster.protocols.grpc.messaging.topics import Topics
from logcluster.protocols.grpc.messaging.transacting import Transacting
from logcluster.protocols.grpc.messaging.unpacking import Unpacking
from logcluster.protocols.grpc.messaging.working import Working
from logcluster.rpc.channels import ChannelPool
from logcluster.rpc.grpc_streams import replacing_handlers
from logcluster.rpc.lane.network import LaneOptions
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.v1.messaging_pb2_grpc import add_MessagingServiceServicer_to_server


class Messaging(Component):
    """It has no connection, task or timer until it is used."""

    def __init__(self, context: NodeContext) -> None:
        security = context.security
        self.backend = Backend(
            broker_id=context.node_id,
            loader=context.loader,
            access=context.access,
            connections=ChannelPool(
                clock=context.clock,
                ssl=security.tls.client_context if security.tls else None,
                options=LaneOptions(is_node=True, turn_end=context.turn_end),
                network=security.network,
                identity=security.identity,
            ),
            may_be_fenced=context.lifecycle.may_be_fenced,
            pool=context.pools["messaging"],
            scope=TaskScope("messaging"),
            clock=context.clock,
            entropy=context.entropy,
            disk=context.disk,
            turns=context.turns,
        )
        scheduling = Scheduling(self.backend, context.components.require(Schedules).host)
        self._sending = Sending(self.backend, ids=context.producer_ids, quotas=context.quotas, scheduling=scheduling)
        leases = context.components.require(LeasesComponent).requests
        self._batch_sending = BatchSending(
            self.backend,
            ids=context.producer_ids,
            quotas=context.quotas,
            unpacking=Unpacking(self.backend, scheduling=scheduling, leases=leases),
        )
        self._working = Working(self.backend, leases)
        self._topics = Topics(self.backend, context.admin)
        self._transacting = Transacting(
            self.backend,
            topic=context.components.require(Transactions).topic,
            leases=leases,
            timeout_ms_max=lambda: context.settings.current.transactions.timeout_max_ms,
        )

    def add_services(self, server: RpcServer) -> None:
        servicer = MessagingServicer(  # type: ignore[abstract]
            self.backend,
            sending=self._sending,
            batch_sending=self._batch_sending,
            working=self._working,
            transacting=self._transacting,
            topics=self._topics,
            lag=Lag(self.backend),
        )
        subscribe = subscribe_handler(self.backend, None if server.grpc is None else server.grpc.streams)
        handlers = {"Subscribe": subscribe, "SendBatches": send_batches_handler(servicer)}
        with replacing_handlers(server.transport, SERVICE, handlers):
            server.add_public(add_MessagingServiceServicer_to_server, servicer)

    async def start(self) -> None:
        self.backend.loader.subscribe(self.backend)

    def end_waits(self) -> None:
        self.backend.is_stopping = True

    async def close(self) -> None:
        await self.backend.scope.close()
        await self.backend.connections.close()
