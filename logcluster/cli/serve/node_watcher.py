"""Connects a node that runs in this process to the systemd notifier."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from logcluster.cli.serve.systemd import Notifier, ProcessHealth
from logcluster.node.node import Node
from logcluster.node.status.health import RECOVERING, not_ready
from logcluster.runtime.scope import TaskScope


@asynccontextmanager
async def reporting(notifier: Notifier, node: Node) -> AsyncIterator[None]:
    """Report the node's state while the block starts, runs and stops it."""

    async def observe() -> list[ProcessHealth]:
        node_id = node.config.node.id
        if not node.is_started:
            return [ProcessHealth(node_id=node_id, reasons=[RECOVERING], is_recovering=True)]
        seen = node.observer.observe()
        needs_operator = node.observer.awaited_voter_change() is not None
        return [
            ProcessHealth(
                node_id=node_id,
                reasons=not_ready(seen),
                has_controller=seen.has_controller,
                needs_operator=needs_operator,
            )
        ]

    async def report_stop() -> None:
        with suppress(Exception):  # the node's own task reports a fatal error
            await node.wait_ended()
        notifier.stopping()

    async with TaskScope("systemd") as scope:
        scope.spawn(notifier.report(observe), name="report")
        scope.spawn(report_stop(), name="stop")
        yield
