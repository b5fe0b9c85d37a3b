"""Metrics of the transactions that this broker coordinates."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from logcluster.broker.coordinators.shard import Shard
from logcluster.broker.coordinators.transactions.check_back import CheckBacks
from logcluster.broker.coordinators.transactions.host import LocalTransactionHost
from logcluster.core.coordinators.transactions.records import OPEN_STATES
from logcluster.node.metrics.exposition import Sink
from logcluster.runtime.clock import Clock


class TransactionSource:
    """Reports open, undecided and completed transactions at scrape time."""

    def __init__(
        self,
        shards: Callable[[], Iterable[Shard]],
        *,
        host: LocalTransactionHost,
        check_backs: CheckBacks,
        clock: Clock,
    ) -> None:
        self._shards = shards
        self._host = host
        self._check_backs = check_backs
        self._clock = clock

    def collect(self, sink: Sink) -> None:
        """Put them."""
        now_ms = self._clock.now_ms()
        counts = dict.fromkeys(OPEN_STATES, 0)
        oldest_ms = overdue_ms = 0
        for shard in self._shards():
            for held in shard.held.values() if shard.state == "active" else ():
                entity = held.entity
                if entity.open is None or entity.is_notified:
                    continue
                counts[entity.open.state] += 1
                age_ms = now_ms - entity.open.began_ms
                oldest_ms = max(oldest_ms, age_ms)
                overdue_ms = max(overdue_ms, age_ms - entity.value.timeout_ms)
        for state, count in counts.items():
            sink.put("logcluster_transactions_open", count, state)
        sink.put("logcluster_transaction_oldest_seconds", oldest_ms / 1000)
        sink.put("logcluster_transaction_overdue_seconds", overdue_ms / 1000)
        sink.put("logcluster_transaction_participants_waiting", self._host.marker_sender.waiting_count)
        undecided = self._check_backs.undecided.values()
        oldest_ms = max((now_ms - value.prepared_ms for value in undecided), default=0)
        sink.put("logcluster_transactions_undecided", len(undecided))
        sink.put("logcluster_transaction_undecided_oldest_seconds", oldest_ms / 1000)
        for (outcome, cause), count in sorted(self._host.ended_counts.items()):
            sink.put("logcluster_transactions_ended_total", count, outcome, cause)
