"""The component that measures the progress of partition moves."""

from __future__ import annotations

from logcluster.node.component import Component
from logcluster.node.context import NodeContext
from logcluster.runtime.scope import TaskScope


class Moves(Component):
    """Runs the node's `MoveWatch` while partitions are moving, and exposes its metrics."""

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        self._watch = context.hosted.moves
        self._scope = TaskScope("moves", on_fault=context.on_fault)

    async def start(self) -> None:
        self._watch.on_moves = lambda: self._scope.spawn(self._watch.run(), name="watch")
        self._context.loader.subscribe(self._watch)

    async def close(self) -> None:
        self._watch.on_moves = None
        await self._scope.close()
