"""The registry to which a node's listeners and components add their metric sources."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine

from logcluster.config.sections import MetricsSection
from logcluster.node.metrics.exposition import Metrics
from logcluster.runtime.scope import TaskScope


class NodeMetrics(Metrics):
    """The metric sources of one node, and the tasks that keep them current.

    Attributes:
        is_measuring: the value of `metrics.enabled`. If false, components must omit everything that costs time
            between scrapes. Values that are only read during a scrape are always exposed.
    """

    def __init__(self, section: MetricsSection) -> None:
        super().__init__()
        self.is_measuring = section.enabled
        self._tasks: list[tuple[str, Callable[[], Coroutine[object, object, None]]]] = []
        self._refreshes: list[Callable[[], Awaitable[None]]] = []
        self._scope = TaskScope("metrics")

    def add_task(self, run: Callable[[], Coroutine[object, object, None]], *, name: str) -> None:
        """Run a sampling task for as long as the node serves `/metrics`."""
        self._tasks.append((name, run))

    def before_scrape(self, refresh: Callable[[], Awaitable[None]]) -> None:
        """Await `refresh` before each scrape; use it for work that does not fit into one turn of the event loop."""
        self._refreshes.append(refresh)

    async def answer(self) -> tuple[int, str, bytes]:
        """Return the status, content type and body of `/metrics`."""
        for refresh in self._refreshes:
            await refresh()
        return self.page()

    def start(self) -> None:
        """Start the sampling tasks."""
        for name, run in self._tasks:
            self._scope.spawn(run(), name=name)

    async def close(self) -> None:
        """Stop the sampling tasks."""
        await self._scope.close()
