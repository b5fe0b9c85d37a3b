"""The component that measures the progress of partition moves."""

from __future__ import annotations

from logcluster.node.component import Component
from logcluster.node.context import NodeContext
from logcluster.node.metrics.exposition import Sink
from logcluster.node.metrics.registry import NodeMetrics
from logcluster.runtime.scope import TaskScope


class Moves(Component):
    """Runs the node's `MoveWatch` while partitions are moving, and exposes its metrics."""

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        self._watch = context.hosted.moves
        self._scope = TaskScope("moves", on_fault=context.on_fault)

    def add_metrics(self, metrics: NodeMetrics) -> None:
        metrics.add(self._collect)

    def _collect(self, sink: Sink) -> None:
        sink.put("logcluster_moves_remaining_bytes", self._watch.remaining_bytes)
        sink.put("logcluster_moves_stalled", self._watch.stalled_count)

    async def start(self) -> None:
        self._watch.on_moves = lambda: self._scope.spawn(self._watch.run(), name="watch")
        self._context.loader.subscribe(self._watch)

    async def close(self) -> None:
        self._watch.on_moves = None
        await self._scope.close()
