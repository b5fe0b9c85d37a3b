"""The component that gives a broker's request handlers leases and de-duplicated appends."""

from __future__ import annotations

from logcluster.broker.leases.deduplication import Deduplication
from logcluster.broker.leases.leader import LeaseLeader
from logcluster.broker.leases.presence import WorkerPresence
from logcluster.broker.leases.router import LeaseRouter
from logcluster.broker.leases.workers import LeaseWorkers
from logcluster.broker.peers import Peers
from logcluster.broker.requests.leases import LeaseRequests
from logcluster.node.component import Component, RpcServer
from logcluster.node.components.queues import Queues
from logcluster.node.context import NodeContext
from logcluster.node.services.lease_leader_service import LeaderLeaseServicer
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.internal.v1 import leases_pb2_grpc


class LeasesComponent(Component):
    """It has no task or timer until it is used.

    Attributes:
        leases: implements `Leases`.
    """

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        self._scope = TaskScope("leases", on_fault=context.on_fault)
        self._leader = LeaseLeader(context.components.require(Queues).host, new_key=context.entropy.random_id)
        self._deduplication = Deduplication(
            context.replicas, disk=context.disk, scope=self._scope, pools=context.pools, turns=context.turns
        )
        self.leases = LeaseRouter(
            self._leader,
            self._deduplication,
            peers=Peers(context.channels, broker_id=context.node_id, clock=context.clock),
            image=context.image,
            clock=context.clock,
            scope=self._scope,
            pauses=context.lifecycle.pauses,
            pool=context.pools["queue_workers"],
        )
        workers = LeaseWorkers(
            self.leases,
            self._leader,
            clock=context.clock,
            scope=self._scope,
            pool=context.pools["queue_workers"],
            new_id=context.entropy.random_id,
        )
        self.requests = LeaseRequests(
            self.leases,
            workers,
            WorkerPresence(
                self.leases, self._leader, clock=context.clock, scope=self._scope, pool=context.pools["queue_workers"]
            ),
            image=context.image,
            access=context.access,
            quotas=context.quotas,
            storage=context.storage_quotas,
        )

    def add_services(self, server: RpcServer) -> None:
        servicer = LeaderLeaseServicer(self._leader, self._deduplication)
        server.add_internal(leases_pb2_grpc.add_LeaderLeaseServiceServicer_to_server, servicer)

    async def start(self) -> None:
        self._context.loader.subscribe(self.leases)

    def end_waits(self) -> None:
        self.leases.end_waits()

    async def close(self) -> None:
        self.leases.end_waits()
        self._deduplication.close()
        await self._scope.close()
