"""Runs one node as a process: until a signal arrives, followed by a clean shutdown."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager, nullcontext

from logcluster.component_list import COMPONENTS
from logcluster.config.dynamic import with_values
from logcluster.config.node import NodeConfig
from logcluster.model.errors import LogClusterError
from logcluster.node.memory import following_pools
from logcluster.node.node import Node
from logcluster.rpc.accepted_sockets import ACCEPTED
from logcluster.runtime import failpoints, logs, process
from logcluster.runtime.clock import SystemClock, block_ms
from logcluster.runtime.memory_limit import memory_limit_bytes
from logcluster.runtime.old_garbage import collecting_old_garbage
from logcluster.runtime.open_files import divide_open_files, open_file_limit, warn_of_shortage

log = logs.get_logger("node")

Watcher = Callable[[Node], AbstractAsyncContextManager[object]]
"""Returns a block that is entered before the node starts, and left after it has stopped."""


async def serve(config: NodeConfig, sources: Mapping[str, str] | None = None, watcher: Watcher = nullcontext) -> None:
    """Run one node until SIGTERM or SIGINT, then transfer its leaderships and shut down cleanly.

    Raises:
        LogClusterError: the node could not start, or had to stop.
    """
    loop = asyncio.get_running_loop()
    node = Node(config, COMPONENTS, sources=sources)
    # The log level belongs to the process, which a node shares with others in tests.
    node.settings.watch(lambda current: current.log.level, logs.set_level)
    process.tune_garbage_collector()  # before the node serves, so that the second call has little to look at
    async with watcher(node), node:
        # Install these first: until then a signal kills the process, and other nodes already rely on it.
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, node.end)
        process.tune_garbage_collector()
        async with collecting_old_garbage(SystemClock()), following_pools(node):
            await node.wait_ended()
        log.info("shutting_down")
        await node.shut_down()
    log.info("stopped")


def run(config: NodeConfig, sources: Mapping[str, str] | None = None, watcher: Watcher = nullcontext) -> int:
    """Run one node in this process; returns the exit code: 0 after a signal.

    `LOGCLUSTER_FAILPOINTS` arms failpoints, for tests (docs/development/testing.md).

    Raises:
        LogClusterError: as `serve`; or the failpoints are not understood.
    """
    logs.configure(level=config.log.level, format_name=config.log.format, node_id=config.node.id)
    process.tune_memory()
    process.raise_open_files_limit()
    open_files = divide_open_files(config, open_file_limit())
    warn_of_shortage(config, open_files)
    ACCEPTED.count_max = open_files.accepted_max
    if not config.node.memory_bytes:
        config = with_values(config, {"node.memory_bytes": memory_limit_bytes() or 0})
        sources = {"node.memory_bytes": "default", **(sources or {})}
    failpoints.install_from_text(os.environ.get(failpoints.ENVIRONMENT_VARIABLE, ""), block_ms=block_ms)

    async def main() -> int:
        try:
            await serve(config, sources, watcher)
        except LogClusterError as error:
            # Logged as an event, so that merged logs show which node failed.
            log.error("node_failed", error=error.message, hint=error.hint)
            raise
        return 0

    return process.run_event_loop(main, kind=config.node.event_loop)
