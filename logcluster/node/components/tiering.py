"""The component for tiered storage."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from logcluster.broker.rebuild.store_location import write_location
from logcluster.broker.tiering.committer import ControllerCommitter
from logcluster.broker.tiering.deleted_topics import DeletedTopics
from logcluster.broker.tiering.problems import Finding, findings
from logcluster.broker.tiering.service import Tiering
from logcluster.broker.tiering.sharing import SharingCheck
from logcluster.core.rebuild.reports import StoreLocation
from logcluster.core.tiering.names import cluster_folder
from logcluster.model.errors import RemoteStorageUnavailable
from logcluster.node.component import Component, RpcServer
from logcluster.node.context import NodeContext
from logcluster.node.metrics.registry import NodeMetrics
from logcluster.node.metrics.tiering_sources import tiering_source
from logcluster.node.services.tiering_service import TieringServicer
from logcluster.node.status.report import NodeWarning
from logcluster.objects.opening import open_object_store
from logcluster.objects.store import ObjectStore
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.internal.v1 import tiering_pb2_grpc

log = get_logger("tiering")

PROBE_INTERVAL_MS: Final = 5_000


class TieredStorage(Component):
    """Uploads, reads and cleanup, and the service for other brokers. A broker without `tiering.url` has no store.

    Raises:
        InvalidConfig: the store lacks credentials or obstore. A store that does not respond is only reported.
    """

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        self._scope = TaskScope("tiering", on_fault=context.on_fault)
        self._store_error: RemoteStorageUnavailable | None = None
        section = context.config.tiering
        self.store = _open(context)
        self.sharing = SharingCheck(
            self.store,
            broker_id=context.node_id,
            image=context.image,
            channels=context.channels,
            clock=context.clock,
            scope=self._scope,
        )
        self.service = Tiering(
            context.replicas,
            self.store,
            ControllerCommitter(context.controller_client, broker_id=context.node_id),
            self.sharing,
            cache_bytes_max=section.cache_bytes_max,
            uploads_max=section.uploads_max,
            entropy=context.entropy,
            on_fault=context.on_fault,
        )

    def add_services(self, server: RpcServer) -> None:
        context = self._context
        servicer = TieringServicer(
            self.store, cluster_id=context.config.cluster.id, broker_epoch=lambda: context.lifecycle.broker_epoch
        )
        server.add_internal(tiering_pb2_grpc.add_TieringServiceServicer_to_server, servicer)

    def add_metrics(self, metrics: NodeMetrics) -> None:
        metrics.add(tiering_source(self.service.status, self._findings))

    def warnings(self) -> list[NodeWarning]:
        return [NodeWarning(f"tiering-{found.kind}", found.message, found.hint) for found in self._findings()]

    def _findings(self) -> list[Finding]:
        return findings(self.service.status, self.sharing.problems, self._store_error)

    async def start(self) -> None:
        context = self._context
        await self._note_location()
        self.service.start()
        if self.store is not None:
            self._scope.spawn(self._probe(self.store), name="probe")
            sweeper = DeletedTopics(self.store, self.service.status, broker_id=context.node_id, clock=context.clock)
            context.loader.subscribe(sweeper)
            self._scope.spawn(sweeper.run(), name="deleted-topics")

    async def _note_location(self) -> None:
        """A full or failed disk does not stop the broker: another broker's note serves as well."""
        context, section = self._context, self._context.config.tiering
        location = StoreLocation(
            url=section.url, endpoint=section.endpoint, instance_credentials=section.instance_credentials
        )
        directory = context.logs.directory
        with suppress(OSError):
            await context.disk.run(
                lambda: write_location(context.filesystem, directory, None if self.store is None else location)
            )

    async def _probe(self, store: ObjectStore) -> None:
        """List the store until that succeeds once, so that wrong settings show before a topic depends on them."""
        while True:
            try:
                async for _ in store.folders(cluster_folder(self._context.config.cluster.id)):
                    pass
            except RemoteStorageUnavailable as error:
                if self._store_error is None:
                    log.warning("tiering_store_unavailable", error=error.message, hint=error.hint)
                self._store_error = error.with_traceback(None)
                await self._context.clock.sleep_ms(PROBE_INTERVAL_MS)
            else:
                self._store_error = None
                log.info("tiering_store_opened", url=self._context.config.tiering.url)
                return

    async def close(self) -> None:
        await self.service.close()
        await self._scope.close()
        if self.store is not None and self._context.open_object_store is None:
            await self.store.close()


def _open(context: NodeContext) -> ObjectStore | None:
    section = context.config.tiering
    if not context.config.uses_object_store:
        return None
    if context.open_object_store is not None:
        return context.open_object_store()
    return open_object_store(section.url, endpoint=section.endpoint, instance_credentials=section.instance_credentials)
