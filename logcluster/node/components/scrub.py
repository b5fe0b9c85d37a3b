"""The component that scrubs a broker's logs in the background."""

from __future__ import annotations

from logcluster.broker.scrub.passes import ScrubPasses
from logcluster.broker.scrub.quarantined_copies import QuarantinedCopies
from logcluster.broker.scrub.reader import ScrubReader
from logcluster.broker.scrub.repairs import Repairs
from logcluster.node.component import Component, RpcServer
from logcluster.node.context import NodeContext
from logcluster.node.metrics.exposition import Sink
from logcluster.node.metrics.registry import NodeMetrics
from logcluster.node.services.scrub_service import ScrubServicer
from logcluster.runtime.scope import TaskScope
from logcluster.storage.posix_filesystem import PosixFilesystem
from logcluster.storage.scrub.direct_read import open_direct
from logcluster.wire.gen.logcluster.internal.v1 import scrub_pb2_grpc


class Scrub(Component):
    """The periodic passes, the repairs, and the service for other brokers. It has no task until it is enabled."""

    def __init__(self, context: NodeContext) -> None:
        self._settings = settings = context.settings
        self._scope = TaskScope("scrub", on_fault=context.on_fault)
        self._is_running = False
        filesystem = context.filesystem
        self.reader = ScrubReader(
            filesystem,
            open_direct if type(filesystem.system) is PosixFilesystem else filesystem.open,
            bytes_per_second=lambda: settings.current.scrub.bytes_per_second_max,
            clock=context.clock,
            disk=context.disk,
        )
        self.repairs = Repairs(context.replicas, self.reader, context.channels, self._scope)
        context.replicas.watch_low_disk_space(QuarantinedCopies(context.replicas, self.repairs, self._scope).make_room)
        self.passes = ScrubPasses(
            context.replicas,
            self.reader,
            self.repairs,
            filesystem=filesystem,
            settings=lambda: settings.current.scrub,
            is_active=lambda: not context.lifecycle.is_fenced,
        )

    def add_services(self, server: RpcServer) -> None:
        server.add_internal(scrub_pb2_grpc.add_ScrubServiceServicer_to_server, ScrubServicer(self.repairs))

    def add_metrics(self, metrics: NodeMetrics) -> None:
        metrics.add(self._collect)

    def _collect(self, sink: Sink) -> None:
        sink.put("logcluster_scrub_read_bytes_total", self.reader.read_bytes)
        sink.put("logcluster_scrub_rebuilt_indexes_total", self.reader.rebuilt_index_count)
        sink.put("logcluster_scrub_damage_found_total", self.repairs.found_count)
        sink.put("logcluster_scrub_repairs_total", self.repairs.repaired_count)
        sink.put("logcluster_scrub_damaged_replicas", len(self.repairs.damaged))
        sink.put("logcluster_scrub_completed_timestamp_seconds", self.passes.progress.completed_ms / 1000)

    async def start(self) -> None:
        self._settings.watch(lambda config: config.scrub.enabled, self._run_once_enabled)
        self._run_once_enabled(self._settings.current.scrub.enabled)

    def _run_once_enabled(self, is_enabled: bool) -> None:
        if is_enabled and not self._is_running and not self._scope.is_closed:
            self._is_running = True
            self._scope.spawn(self.passes.run(), name="passes")

    async def close(self) -> None:
        await self._scope.close()
