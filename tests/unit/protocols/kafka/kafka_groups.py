"""Groups behind the handlers of both listeners: the real coordinator decides, and everything is committed at once."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from kafka_messages import CALLER
from support.core.classic_bench import ClassicBench

from logcluster.broker.requests.access import Access
from logcluster.broker.requests.groups import GroupRequests
from logcluster.core.coordinators.coverage import Coverage
from logcluster.model.ids import TopicIdPartition
from logcluster.protocols.grpc.group_service import GroupServicer


class Groups:
    """A `GroupHost`. Topics are the same for all of its groups.

    Attributes:
        requests: what handlers are given.
        service: what our own clients talk to.
    """

    def __init__(self, **partitions: int) -> None:
        self._first = ClassicBench(**partitions)
        self.topics = self._first.topics
        self._benches: dict[str, ClassicBench] = {}
        host: Any = self
        self.requests = GroupRequests(host, access=Access())
        self.service = GroupServicer(self.requests, coordinator_id=1)
        self.context: Any = SimpleNamespace(time_remaining=lambda: 5.0, caller=CALLER)
        self.loading: list[int] = []
        self.error: Exception | None = None
        """Raised by whatever is asked next."""

    def topic_name(self, topic_id):
        return self.topics.name(topic_id)

    def group(self, name: str) -> ClassicBench:
        """One group at its bench."""
        if self.error is not None:
            error, self.error = self.error, None
            raise error
        if name not in self._benches:
            self._benches[name] = bench = ClassicBench(group=name)
            bench.topics = self.topics
        return self._benches[name]

    def parts(self, text: str) -> frozenset[TopicIdPartition]:
        """Partitions by text ("t-0 t-1")."""
        return self._first.parts(text)

    def _decide(self, name: str, method: str, *args: Any) -> Any:
        bench = self.group(name)
        return bench.accept(getattr(bench.coordinator, method)(bench.group, *args))

    def _times(self, name: str) -> tuple[int, int]:
        bench = self.group(name)
        return bench.now_ms, bench.wall_ms

    async def heartbeat(self, request: Any, *, timeout_ms: int) -> Any:
        return self._decide(request.group, "heartbeat", request, *self._times(request.group))

    def lose(self, group: str, member_id: str) -> None:
        bench = self.group(group)
        bench.coordinator.lost(bench.group, member_id, bench.now_ms)

    async def commit(self, request: Any, *, timeout_ms: int) -> Any:
        return self._decide(request.group, "commit", request, *self._times(request.group))

    async def fetch(self, request: Any, *, timeout_ms: int) -> Any:
        return self._decide(request.group, "fetch", request)

    async def delete_offsets(self, request: Any, *, timeout_ms: int) -> Any:
        return self._decide(request.group, "delete_offsets", request, *self._times(request.group))

    async def list_groups(self) -> Any:
        listings = [bench.coordinator.listing(bench.group) for bench in self._benches.values()]
        return [listing for listing in listings if listing is not None], Coverage(loading=tuple(self.loading))

    async def describe(self, group: str, *, timeout_ms: int) -> Any:
        return self._decide(group, "describe", self._times(group)[0])

    async def delete(self, group: str, *, timeout_ms: int) -> None:
        self._decide(group, "delete")
