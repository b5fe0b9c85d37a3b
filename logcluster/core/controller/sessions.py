"""The active controller's record of broker sessions. It is neither replicated nor durable.

A new active controller assumes that every registered broker is alive, so each has a full session timeout to
reconnect, unless a probe shows earlier that it has exited. A wrong guess costs a leader change, never data.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from logcluster.core.controller.log_reports import LogReports
from logcluster.core.controller.state import PartitionKey
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.registrations import BrokerRegistration, PartitionRegistration, replica_hosts
from logcluster.core.rights.storage import StorageUses
from logcluster.model.probes import probe

DamagedReplicas = Mapping[PartitionKey, Mapping[int, int]]
"""For each partition, the brokers that report a damaged log, with the leader epoch of each report."""


@dataclass(slots=True, kw_only=True)
class Session:
    """The session of one registered broker process."""

    broker_epoch: int
    last_contact_ms: int
    metadata_offset: int = 0
    is_connected: bool = False
    has_contact: bool = False
    """Whether this controller has heard from it. Otherwise, it only assumes that the broker is alive."""
    disconnected_at_ms: int | None = None
    """When its connection broke; None while it is connected, or if that is unknown."""
    has_exited: bool = False
    """The process is known to be dead: its port refused a connection, or another process responded there."""
    unfence_offset: int = 0
    """The metadata offset that it must apply before it is unfenced. This includes the record of its own fencing."""
    shutdown_offset: int | None = None
    """The metadata offset at which its controlled shutdown began."""
    has_failed_directory: bool = False
    """It has reported a failure of its log directory."""
    is_disk_critical: bool = False
    """It has reported that half of its disk's reserve is used."""
    feature_level_max: int = 1
    """The highest feature level that its version supports."""
    demands_proof_of_nodes: bool = False
    """It requires callers of the internal services to authenticate as nodes."""
    lacks_object_store: bool = False
    """It has reported that it has no `tiering.url`."""


class BrokerSessions:
    """Sessions by broker id.

    Attributes:
        damaged: the damaged replicas that brokers last reported; always the same object.
        logs: what brokers have reported about their logs.
        full: the brokers that last reported a full disk; always the same object.
        machines: the machine names that brokers last reported; always the same object. They reach the metadata later,
            because a new cluster creates topics before every node is known to support that field.
        storage: the storage usage that brokers last reported.
    """

    def __init__(
        self,
        image: MetadataImage,
        *,
        now_ms: int,
        timeout_ms: int,
        grace_ms: int,
        torn_log_wait_ms: int,
    ) -> None:
        self.damaged: dict[PartitionKey, dict[int, int]] = {}
        self.logs = LogReports(image, wait_ms=torn_log_wait_ms)
        self.full: set[int] = set()
        self.machines: dict[int, str] = {}
        self.storage = StorageUses()
        self._damaged_brokers: set[int] = set()
        self.timeout_ms = timeout_ms
        self._grace_ms = grace_ms
        self._sessions = {
            broker_id: Session(broker_epoch=broker.broker_epoch, last_contact_ms=now_ms)
            for broker_id, broker in image.brokers.items()
        }

    def get(self, broker_id: int) -> Session | None:
        """The session of a broker, or None."""
        return self._sessions.get(broker_id)

    def start(self, broker_id: int, *, broker_epoch: int, now_ms: int) -> Session:
        """Start a new session for a process that has just registered."""
        session = Session(broker_epoch=broker_epoch, last_contact_ms=now_ms, unfence_offset=broker_epoch)
        session.has_contact = True
        self._sessions[broker_id] = session
        self.set_damaged(broker_id, {})
        self.logs.forget(broker_id)
        self.full.discard(broker_id)
        self.storage.forget(broker_id)
        return session

    def record_heartbeat(self, broker_id: int, *, broker_epoch: int, metadata_offset: int, now_ms: int) -> Session:
        """Record a heartbeat of the current registration."""
        session = self._sessions.get(broker_id)
        if session is None or session.broker_epoch != broker_epoch:
            session = self.start(broker_id, broker_epoch=broker_epoch, now_ms=now_ms)
        session.last_contact_ms = now_ms
        session.metadata_offset = max(session.metadata_offset, metadata_offset)
        session.has_contact = True
        session.is_connected = True
        session.has_exited = False
        session.disconnected_at_ms = None
        return session

    def record_disconnect(self, broker_id: int, *, broker_epoch: int, now_ms: int) -> None:
        """Record that this registration's connection broke. A newer registration is not affected."""
        session = self._sessions.get(broker_id)
        if session is not None and session.broker_epoch == broker_epoch:
            session.is_connected = False
            session.disconnected_at_ms = now_ms
            self.storage.forget(broker_id)  # other brokers may soon lead its partitions, and report their usage

    def record_exit(self, broker_id: int, *, broker_epoch: int) -> None:
        """Record that a probe found this registration's process dead. Ignored while its connection is open."""
        session = self._sessions.get(broker_id)
        if session is not None and session.broker_epoch == broker_epoch and not session.is_connected:
            session.has_exited = True

    def forget(self, broker_id: int) -> None:
        """Remove everything about a broker that has been unregistered."""
        self._sessions.pop(broker_id, None)
        self.machines.pop(broker_id, None)
        self.set_damaged(broker_id, {})
        self.logs.forget(broker_id)
        self.full.discard(broker_id)
        self.storage.forget(broker_id)

    def set_damaged(self, broker_id: int, reports: Mapping[PartitionKey, int]) -> bool:
        """Replace a broker's damage reports. Return whether any of its replicas has been repaired."""
        if not reports and broker_id not in self._damaged_brokers:
            return False
        if reports:
            self._damaged_brokers.add(broker_id)
        else:
            self._damaged_brokers.discard(broker_id)
        recovered = [key for key, brokers in self.damaged.items() if broker_id in brokers and key not in reports]
        for key in recovered:
            brokers = self.damaged[key]
            del brokers[broker_id]
            if not brokers:
                del self.damaged[key]
        for key, leader_epoch in reports.items():
            self.damaged.setdefault(key, {})[broker_id] = leader_epoch
        return bool(recovered)

    def set_full(self, broker_id: int, *, is_full: bool) -> bool:
        """Record whether a broker's disk is full. Return whether that is a change."""
        if is_full == (broker_id in self.full):
            return False
        self.full ^= {broker_id}
        return True

    def is_damaged(self, broker_id: int, partition: PartitionRegistration) -> bool:
        """Whether the broker's log of a partition is damaged.

        A report from an earlier leader epoch does not count for an ISR member, which has fetched the log again.
        """
        leader_epoch = self.damaged.get((partition.topic_id, partition.partition), {}).get(broker_id)
        if leader_epoch is None:
            return False
        return leader_epoch == partition.leader_epoch or broker_id not in partition.in_sync_replicas

    def lack_object_store(self, brokers: Mapping[int, BrokerRegistration]) -> bool:
        """Whether every active broker that can host replicas has reported that it has no object store."""
        hosts = [self.get(broker_id) for broker_id, broker in replica_hosts(brokers).items() if broker.is_active]
        return bool(hosts) and all(session is not None and session.lacks_object_store for session in hosts)

    def is_live(self, broker_id: int, *, now_ms: int) -> bool:
        """Whether the session is valid: it has not timed out, stayed disconnected, or been found dead."""
        return self.expiry_reason(broker_id, now_ms=now_ms) is None

    def is_late(self, broker_id: int, *, now_ms: int) -> bool:
        """Whether the broker is disconnected, or half of its session timeout has passed."""
        session = self._sessions.get(broker_id)
        return session is None or not session.is_connected or 2 * (now_ms - session.last_contact_ms) > self.timeout_ms

    def has_exited(self, broker_id: int) -> bool:
        """Whether a probe has found the broker's process gone."""
        session = self._sessions.get(broker_id)
        return session is None or session.has_exited

    def has_known_state(self, broker_id: int, *, now_ms: int) -> bool:
        """Whether this controller has heard from the broker, or its session has expired."""
        session = self._sessions.get(broker_id)
        return session is None or session.has_contact or self.expiry_reason(broker_id, now_ms=now_ms) is not None

    def expiry_reason(self, broker_id: int, *, now_ms: int) -> str | None:
        """Return why the session has expired, or None if it is still valid."""
        session = self._sessions.get(broker_id)
        if session is None:
            return "no session"
        if session.has_exited:
            probe("controller.session.process_gone")
            return "its process has exited"
        if now_ms - session.last_contact_ms >= self.timeout_ms:
            probe("controller.session.silent")
            return f"no heartbeat for {now_ms - session.last_contact_ms} ms"
        if session.disconnected_at_ms is not None and now_ms - session.disconnected_at_ms >= self._grace_ms:
            probe("controller.session.disconnected")
            return f"disconnected for {now_ms - session.disconnected_at_ms} ms"
        return None
