"""Samples one broker: its metrics or else its status, and the extent of its logs."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

from logcluster.apps.overview.node_pages import NodePages, PageDenied
from logcluster.apps.overview.refresh import DENIED_PAUSE_MS, Fact
from logcluster.apps.overview.scraped_metrics import parse_in_steps
from logcluster.apps.overview.snapshot import BrokerSnapshot, LogState, Rights
from logcluster.apps.overview.steps import each, with_pauses
from logcluster.model.errors import ClusterAuthorizationFailed, LogClusterError
from logcluster.model.ids import TopicPartition

if TYPE_CHECKING:
    from logcluster.client.admin.descriptions import ReplicaFacts
    from logcluster.client.client import Client
    from logcluster.client.metadata_cache import BrokerFacts
    from logcluster.runtime.clock import Clock
    from logcluster.runtime.scope import TaskScope

STATUS_TIMEOUT_MS_MAX: Final = 1_000
"""For a broker that has just failed to return its metrics."""
PAUSE_MS_PER_REPLICA: Final = 2
"""Describing a replica costs its broker about 20 µs, so this pause limits that work to 1 % of a core."""
NEEDS_DESCRIBE: Final = "no metrics: they require the describe permission on the cluster"


class BrokerSampler:
    """The latest facts about one broker.

    Args:
        timeout_ms: The limit for the metrics.
        metrics_every_ms: How often to fetch the metrics of a broker that is well.
    """

    def __init__(
        self,
        client: Client,
        clock: Clock,
        scope: TaskScope,
        *,
        timeout_ms: int,
        metrics_every_ms: int,
        pages: NodePages,
    ) -> None:
        self._client = client
        self._clock = clock
        self._pages = pages
        self._timeout_ms = timeout_ms
        self._denial: tuple[int, str] | None = None
        """When the metrics were denied, and the reason."""
        self._size_bytes = 0
        self._metrics_every_ms = metrics_every_ms
        self._scrape_count = 0
        self.state: Fact[BrokerSnapshot] = Fact(scope, clock, timeout_ms=4 * timeout_ms + STATUS_TIMEOUT_MS_MAX)
        self.logs: Fact[dict[TopicPartition, LogState]] = Fact(scope, clock, timeout_ms=2 * timeout_ms)

    def forget_denials(self) -> None:
        """Request the metrics again, because the caller's rights have changed."""
        self._denial = None

    def refresh(self, facts: BrokerFacts, rights: Rights, *, replica_count: int) -> None:
        """Start the requests that are due.

        Args:
            replica_count: The number of replicas in the whole cluster.
        """
        # Rates need two scrapes. Between scrapes, the request for the logs shows whether the broker responds.
        is_well = self._scrape_count >= 2 and self.logs.error is None
        self.state.refresh(
            partial(self._sample, facts, rights),
            every_ms=self._metrics_every_ms if is_well else 0,
            version=(facts, rights),
        )
        self.logs.refresh(partial(self._logs, facts.broker_id), every_ms=replica_count * PAUSE_MS_PER_REPLICA)

    def snapshot(self, facts: BrokerFacts, rights: Rights) -> BrokerSnapshot:
        """Return what is known now."""
        found = self.state.value or BrokerSnapshot(facts=facts, at_ms=0, error="no metrics yet")
        is_reachable = found.is_reachable
        if found.metrics is None and not rights.describes_cluster:
            is_reachable = self.logs.error is None  # the only request to the broker that this caller may make
        size_bytes = None if self.logs.current is None else self._size_bytes
        return replace(found, facts=facts, is_reachable=is_reachable, size_bytes=size_bytes)

    async def _sample(self, facts: BrokerFacts, rights: Rights) -> BrokerSnapshot:
        earlier, found = self.state.value, await self._scrape(facts, rights)
        is_same_process = earlier is not None and earlier.facts.broker_epoch == facts.broker_epoch
        self._scrape_count = (self._scrape_count if is_same_process else 0) + 1 if found.is_reachable else 0
        return found

    async def _scrape(self, facts: BrokerFacts, rights: Rights) -> BrokerSnapshot:
        if facts.is_external:
            reason = "no metrics: the HTTP port has no external address"
        elif self._denial is not None and self._clock.monotonic_ms() - self._denial[0] < DENIED_PAUSE_MS:
            reason = self._denial[1]
        else:
            # Tried also without the permission, because `security.open_metrics` may allow it.
            try:
                async with asyncio.timeout(self._timeout_ms / 1000):
                    text = await self._pages.fetch(facts.host, facts.http_port, "/metrics")
            except (OSError, TimeoutError) as error:
                reason = f"no metrics from {facts.host}:{facts.http_port}: {str(error) or 'timed out'}"
                if isinstance(error, PageDenied):
                    self._denial = self._clock.monotonic_ms(), reason
            else:
                at_ms = self._clock.monotonic_ms()
                metrics = await with_pauses(parse_in_steps(text), self._clock)
                return BrokerSnapshot(facts=facts, at_ms=at_ms, metrics=metrics)
        if not rights.describes_cluster:
            return BrokerSnapshot(facts=facts, at_ms=self._clock.monotonic_ms(), error=NEEDS_DESCRIBE)
        # The HTTP port may be blocked, for example by a network policy, while the broker is healthy.
        return await self._status(facts, reason)

    async def _status(self, facts: BrokerFacts, reason: str) -> BrokerSnapshot:
        try:
            async with asyncio.timeout(min(self._timeout_ms, STATUS_TIMEOUT_MS_MAX) / 1000):
                status = await self._client.admin.node_status(facts.broker_id)
        except ClusterAuthorizationFailed as error:  # the broker is up but denies the request
            return BrokerSnapshot(facts=facts, at_ms=self._clock.monotonic_ms(), error=error.message)
        except LogClusterError, OSError, TimeoutError:
            return BrokerSnapshot(facts=facts, at_ms=self._clock.monotonic_ms(), is_reachable=False, error=reason)
        return BrokerSnapshot(
            facts=facts,
            at_ms=self._clock.monotonic_ms(),
            memory_bytes=status.resident_size_bytes,
            cpu_time_ms=status.cpu_time_ms,
            error=reason,
        )

    async def _logs(self, broker_id: int) -> dict[TopicPartition, LogState]:
        replicas = await self._client.admin.describe_replicas(broker_id=broker_id)
        at_ms = self._clock.monotonic_ms()
        logs = {}

        def add(one: ReplicaFacts) -> int:
            if one.state == "online":
                logs[TopicPartition(one.topic, one.partition)] = LogState(
                    one.topic_id, broker_id, one.log_start_offset, one.log_end_offset, one.total_size_bytes, at_ms
                )
            return one.size_bytes

        self._size_bytes = sum(await with_pauses(each(replicas, add), self._clock))
        return logs
