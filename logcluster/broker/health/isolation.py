"""Decides when a broker sends its clients to other brokers. No safety promise depends on it.

A broker without contact to the controller may be cut off, in which case its partitions have other leaders by now. If
there is no controller at all, nothing can change, and it must keep serving. Its peers' reports tell the two apart.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from logcluster.broker.health.peer_watch import Link
from logcluster.core.health.evidence import LATE_MS, Evidence
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.model.ids import TopicIdPartition
from logcluster.model.probes import probe
from logcluster.runtime.event_log import get_logger

log = get_logger("lifecycle")

ISOLATED_AFTER_MS: Final = 2_500
"""Added to the impairment timeout. Closing a connection costs its exclusive queues and publishes its will."""
NOTICED_AFTER_MS: Final = 2_000
"""A broker has been cut off for about this long when it finds out."""
ISOLATED: Final = "the broker is impaired or cut off from the rest of the cluster; connect to another one"


class Isolation:
    """What one broker concludes about itself.

    Args:
        is_out_of_contact: see `BrokerLifecycle.is_out_of_contact`.
        on_successors: called after every `update` that leaves `successors`.

    Attributes:
        on_cut_off: called once when the broker is isolated and has `successors`.
        is_replaced: it is isolated, and other brokers have probably taken over everything that it could serve.
    """

    def __init__(
        self,
        broker_id: int,
        *,
        evidence: Evidence,
        image: Callable[[], MetadataImage],
        is_out_of_contact: Callable[[], bool],
        on_successors: Callable[[], None],
    ) -> None:
        self._broker_id = broker_id
        self._evidence = evidence
        self._image = image
        self._is_out_of_contact = is_out_of_contact
        self._on_successors = on_successors
        self._successors: tuple[int, ...] = ()
        self._lost_contact_ms: int | None = None
        self._cut_off_ms: int | None = None
        self._is_isolated = self._is_cut_off = self.is_replaced = False
        self.on_cut_off: Callable[[], None] = lambda: None

    @property
    def successors(self) -> tuple[int, ...]:
        """The brokers that may have taken over from this one: those with a controller, then the unreachable ones."""
        return self._successors if self._successors and self._is_out_of_contact() else ()

    def is_isolated(self) -> bool:
        """Whether clients that cannot follow a leader must leave."""
        return self._is_isolated

    def successor(self, partition: PartitionRegistration) -> int | None:
        """The broker that may have replaced this one as the partition's leader, if there is one."""
        if partition.leader_id != self._broker_id or not (successors := self.successors):
            return None
        electable = (*partition.in_sync_replicas, *partition.eligible_leader_replicas)
        return next((broker_id for broker_id in successors if broker_id in electable), None)

    def may_be_replaced(self, key: TopicIdPartition) -> bool:
        """Whether a partition has a `successor`."""
        partition = self._image().partition(key.topic_id, key.partition) if self._successors else None
        return partition is not None and self.successor(partition) is not None

    def update(self, links: Mapping[int, Link], *, now_ms: int, timeout_ms: int, allowance_ms: int) -> None:
        """Draw the conclusions from the current evidence."""
        if not self._is_out_of_contact():
            self._lost_contact_ms, self._successors = None, ()
        elif self._lost_contact_ms is None:
            self._lost_contact_ms = now_ms
        elif now_ms >= (since_ms := self._lost_contact_ms + LATE_MS + allowance_ms):
            self._successors = self._find_successors(links, since_ms=since_ms, now_ms=now_ms)
        self._cut_off_ms = (self._cut_off_ms or now_ms) if self._successors else None
        if self._successors:
            probe("broker.isolation.rivals_found")
            self._on_successors()
        is_isolated = self._is_lasting(links, now_ms, timeout_ms)
        if is_isolated and not self._is_isolated:
            log.warning("broker_isolated", rivals=list(self._successors))
        self._is_isolated = is_isolated
        if not (is_isolated and self._successors):
            self._is_cut_off = self.is_replaced = False
        elif not self._is_cut_off:
            self._is_cut_off, self.is_replaced = True, not self._may_be_needed()
            self.on_cut_off()

    def _may_be_needed(self) -> bool:
        """Whether it may be the last survivor, and holds the only replica of a partition."""
        reports = (self._evidence.report_of(key, since_ms=self._lost_contact_ms or 0) for key in self._successors)
        return not any(report and report.has_controller for report in reports) and any(
            partition.replicas == (self._broker_id,)
            for topic in self._image().topics.values()
            for partition in topic.partitions.values()
        )

    def _is_lasting(self, links: Mapping[int, Link], now_ms: int, timeout_ms: int) -> bool:
        """Whether this broker is blamed for a fault that has lasted about five seconds, and is still there."""
        impaired = {key for key, broker in self._image().brokers.items() if broker.impairment}
        ages_ms = [one.age_ms for one in self._evidence.symptoms if one.is_lasting and one.involves(self._broker_id)]
        if self._cut_off_ms is not None:
            ages_ms.append(now_ms - self._cut_off_ms + NOTICED_AFTER_MS)
            # Links can fail one after the other, and the one to the controller last.
            ages_ms += [links[key].failing_ms(now_ms) for key in links.keys() & set(self._successors) - impaired]
        elif self._broker_id not in impaired:
            return False
        return max(ages_ms, default=0) >= timeout_ms + ISOLATED_AFTER_MS

    def _find_successors(self, links: Mapping[int, Link], *, since_ms: int, now_ms: int) -> tuple[int, ...]:
        brokers = self._image().brokers
        others = {key: link for key, link in sorted(links.items()) if key in brokers and not brokers[key].is_fenced}
        reports = {key: report for key in others if (report := self._evidence.report_of(key, since_ms=since_ms))}
        connected = [key for key, report in reports.items() if report.has_controller]
        silent = [key for key, link in others.items() if key not in reports and link.failing_ms(now_ms) >= LATE_MS]
        down = [key for key in silent if others[key].is_refused]
        if len(down) > 1 and not any(others[key].channel.was_closed_by_peer for key in down):
            down = []  # a firewall only resets connections, whereas the exit of a process closes them
        successors = (*connected, *(key for key in silent if key not in down))
        # If most brokers respond and have no controller either, it is the controller that is missing.
        return successors if 2 * len(successors) > len(others) - len(down) else ()
