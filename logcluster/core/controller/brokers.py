"""The lifecycle of brokers: registration, heartbeats, fencing, controlled shutdown, draining and removal.

A broker registers as fenced. It is unfenced, and may lead, once it has applied the log up to its own registration.
Fencing removes it from every ISR and moves its leaderships, in the same entry or, if it has many partitions, in
the following ones (`bulk_changes`). The broker epoch is the index of the entry that registered the process, so it
increases and identifies one process.

Every heartbeat lists the replicas whose log the broker found damaged. A report in the partition's current leader
epoch removes the replica from the ISR and bumps that epoch, so the same report takes effect only once. Between
heartbeats, the latest report keeps the replica from being elected. A new active controller receives the report
with the first heartbeat.

Sources: KIP-631 (lifecycle), KIP-841 (fenced replicas are not in sync), KIP-903 (epochs of processes), KIP-966
(unclean stops), each adapted to a session that is a stream.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace

from logcluster.core.controller.alter_partitions import check_broker_epoch
from logcluster.core.controller.bulk_changes import CHANGES_PER_ENTRY_MAX, BulkChanges
from logcluster.core.controller.log_reports import reports_in
from logcluster.core.controller.partitions import LogState, change_partition, without
from logcluster.core.controller.requests import (
    BulkChangePurpose,
    ContinueSweep,
    DrainBroker,
    DrainBrokerResult,
    FenceBroker,
    Heartbeat,
    HeartbeatResult,
    RegisterBroker,
    RegisterBrokerResult,
    Result,
    UnregisterBroker,
)
from logcluster.core.controller.sessions import BrokerSessions
from logcluster.core.controller.state import ControllerState, PartitionKey
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX
from logcluster.core.metadata.image_records import registration_record
from logcluster.core.metadata.records import (
    BrokerChangeRecord,
    ClusterRecord,
    MetadataRecord,
    RegisterBrokerRecord,
    UnregisterBrokerRecord,
)
from logcluster.core.metadata.registrations import BrokerRegistration
from logcluster.model.errors import (
    DuplicateBrokerRegistration,
    InconsistentClusterId,
    InvalidRequest,
    NotFound,
    Overloaded,
    StaleBrokerEpoch,
)
from logcluster.model.external import ExternalAddress
from logcluster.model.limits import BROKERS_MAX
from logcluster.model.probes import probe

FailedEpochs = Mapping[PartitionKey, int]
"""One broker's damaged replicas, each with the leader epoch of its report."""


class Brokers:
    """Handles all requests about brokers. The handlers read the state and write only to the sessions."""

    def __init__(
        self, state: ControllerState, sessions: BrokerSessions, bulk_changes: BulkChanges, *, cluster_id: str
    ) -> None:
        self._state = state
        self._sessions = sessions
        self._bulk_changes = bulk_changes
        self._cluster_id = cluster_id

    def register(self, request: RegisterBroker, *, now_ms: int, index: int) -> Result:
        """Register a new process, or update the registration of the current one.

        Only this request tells whether the previous process's logs are intact. If updating its partitions takes several
        entries, the registration comes last. If this controller fails before that, the broker asks the next one again.

        Raises:
            InconsistentClusterId: the broker belongs to another cluster, which may have the same ID (`is_same_id`).
            DuplicateBrokerRegistration: another process with this ID has a valid session.
        """
        known_cluster_id = self._state.image.cluster_id or self._cluster_id
        if request.cluster_id != known_cluster_id:
            raise InconsistentClusterId(
                f"broker {request.broker_id} belongs to cluster {request.cluster_id!r}, but this cluster is "
                f"{known_cluster_id!r}",
                cluster_id=known_cluster_id,
            )
        if self._is_other_history(request.history_id):
            probe("controller.register.other_history")
            raise InconsistentClusterId(
                f"the data of broker {request.broker_id} belongs to another cluster with the same ID, "
                "which was bootstrapped separately",
                hint='see "A wrong volume was mounted" in docs/recovery.md',
                is_same_id=True,
            )
        before = self._state.broker(request.broker_id)
        if before is not None and before.incarnation_id == request.incarnation_id:
            probe("controller.register.same_process_again")
            return self._update_registration(request, before)
        if before is None and len(self._state.image.brokers) >= BROKERS_MAX:
            raise Overloaded(
                f"the cluster has reached the limit of {BROKERS_MAX} brokers",
                hint="remove unused brokers with `logcluster broker unregister ID`",
            )
        if before is not None and self._sessions.is_live(request.broker_id, now_ms=now_ms):
            probe("controller.register.refused_while_earlier_lives")
            raise DuplicateBrokerRegistration(
                f"another process is registered as broker {request.broker_id} at {before.host}:{before.lane_port}",
                broker_id=request.broker_id,
                broker_epoch=before.broker_epoch,
                session_timeout_ms=self._sessions.timeout_ms,
            )
        removals: list[MetadataRecord] = []
        if before is not None:
            removals = self._remove_previous_process(request, before)
            if self._bulk_changes.get(BulkChangePurpose.LEAVE, request.broker_id) is not None:
                probe("controller.register.in_steps")
                fenced = () if before.is_fenced else (_fence_record(before),)
                return Result(records=(*fenced, *removals), response=None, more=replace(request, is_continued=True))
        records: list[MetadataRecord] = []
        if not self._state.image.cluster_id:
            # A voter of 0.14.0 would drop the ID from its snapshots.
            history_id = request.incarnation_id if self._state.image.feature_level == FEATURE_LEVEL_MAX else b""
            records.append(ClusterRecord(cluster_id=self._cluster_id, history_id=history_id))
        records.append(_new_registration(request, broker_epoch=index, fenced=True))
        self._sessions.start(request.broker_id, broker_epoch=index, now_ms=now_ms)
        is_clean = before is not None and _log_state_after_restart(request, before) is LogState.CLEAN
        # ablation marker-is-latest: with is_clean_restart=True
        response = RegisterBrokerResult(broker_epoch=index, is_clean_restart=is_clean)
        return Result(records=(*records, *removals), response=response)

    def _is_other_history(self, history_id: bytes | None) -> bool:
        image = self._state.image
        return history_id is not None and (not image.cluster_id or history_id != image.history_id)

    def _remove_previous_process(self, request: RegisterBroker, before: BrokerRegistration) -> list[MetadataRecord]:
        """Return the next records that remove the previous process from ISRs and ELRs, by the state of its logs.

        Raises:
            DuplicateBrokerRegistration: another process has started to register in the meantime.
        """
        bulk_change = self._bulk_changes.get(BulkChangePurpose.LEAVE, request.broker_id)
        if bulk_change is not None and bulk_change.owner == request.incarnation_id:
            return self._bulk_changes.take_step(BulkChangePurpose.LEAVE, request.broker_id)
        if bulk_change is not None and bulk_change.owner is not None and request.is_continued:
            # Two processes that keep restarting each other's bulk change would never finish.
            probe("controller.register.overtaken")
            raise DuplicateBrokerRegistration(
                f"another process is registering as broker {request.broker_id}", broker_id=request.broker_id
            )
        log_state = _log_state_after_restart(request, before)
        if log_state is LogState.LOST:
            self._sessions.logs.forget(request.broker_id)
        else:
            self._sessions.logs.await_reports(request.broker_id)
        reason = f"broker {request.broker_id} registered again ({log_state.value})"
        return self._bulk_changes.leave(
            request.broker_id, log_state=log_state, reason=reason, owner=request.incarnation_id
        )

    def _update_registration(self, request: RegisterBroker, before: BrokerRegistration) -> Result:
        record = _new_registration(request, broker_epoch=before.broker_epoch, fenced=before.is_fenced)
        response = RegisterBrokerResult(broker_epoch=before.broker_epoch)
        if record == registration_record(before):
            return Result(records=(), response=response)
        records: list[MetadataRecord] = [record]
        if before.in_controlled_shutdown:
            records.append(
                BrokerChangeRecord(
                    broker_id=before.broker_id, broker_epoch=before.broker_epoch, in_controlled_shutdown=True
                )
            )
        return Result(records=tuple(records), response=response)

    def heartbeat(self, request: Heartbeat, *, now_ms: int, index: int) -> Result:
        """Renew the session, and fence, unfence or shut down the broker as its heartbeat requires.

        Raises:
            StaleBrokerEpoch: the broker is not registered, or another process has registered with its ID.
        """
        if self._is_other_history(request.history_id):  # broker epochs of two clusters can coincide
            raise StaleBrokerEpoch(f"broker {request.broker_id} is registered with another cluster")
        broker = check_broker_epoch(self._state, request.broker_id, request.broker_epoch)
        session = self._sessions.record_heartbeat(
            request.broker_id,
            broker_epoch=request.broker_epoch,
            metadata_offset=request.metadata_offset,
            now_ms=now_ms,
        )
        session.feature_level_max = request.feature_level_max
        session.demands_proof_of_nodes = request.demands_proof_of_nodes
        session.lacks_object_store = request.lacks_object_store
        session.is_disk_critical = request.disk_critical
        self._sessions.machines[request.broker_id] = request.machine
        session.has_failed_directory = session.has_failed_directory or request.log_directory_failed
        self._sessions.storage.note(
            broker.broker_id, request.storage_use, request.waiting_use, self._state.image.rights.quotas
        )
        failed = {(item.topic_id, item.partition): item.leader_epoch for item in request.failed_replicas}
        has_recovered = self._sessions.set_damaged(broker.broker_id, failed)
        may_elect = self._sessions.logs.record_heartbeat(request, self._state.image, now_ms=now_ms)
        records: list[MetadataRecord] = []
        started: BulkChangePurpose | None = None
        is_fenced = broker.is_fenced
        if session.has_failed_directory:
            if not broker.is_fenced:
                probe("controller.fence.log_directory_failed")
                # After a repair, it has only what it had synced, as after an unclean stop.
                reason = f"broker {broker.broker_id}'s log directory failed"
                records = self._fence(broker, log_state=LogState.UNCLEAN_STOP, reason=reason)
                started = BulkChangePurpose.LEAVE
                is_fenced = True
        elif request.want_shutdown and not broker.in_controlled_shutdown:
            probe("controller.shutdown.begun")
            records = self._begin_shutdown(broker)
            started = BulkChangePurpose.LEAVE
            session.shutdown_offset = index
        else:
            if request.want_shutdown:
                if session.shutdown_offset is None and not self._state.in_sync_count(broker.broker_id):
                    probe("controller.shutdown.inherited")
                    # The shutdown began under an earlier controller, so the current metadata includes all of it.
                    session.shutdown_offset = self._state.image.offset
            elif broker.is_fenced and session.metadata_offset >= max(session.unfence_offset, broker.broker_epoch):
                probe("controller.broker.unfenced")
                started = BulkChangePurpose.ELECT_LEADERLESS
                records = self._unfence(broker)
                is_fenced = False
            elif has_recovered or may_elect:
                started = BulkChangePurpose.ELECT_LEADERLESS
                reason = f"broker {broker.broker_id} {'is repaired' if has_recovered else 'has reported its logs'}"
                records = self._bulk_changes.elect_leaderless(broker.broker_id, is_activated=False, reason=reason)
            records += self._remove_damaged_replicas(broker.broker_id, failed)
            if not records and (reports := reports_in(request, self._state.image)):
                records = self._bulk_changes.act_on_reports(broker.broker_id, reports)
            if not records and self._sessions.set_full(broker.broker_id, is_full=request.disk_full):
                started = BulkChangePurpose.HAND_OVER
                records = self._bulk_changes.hand_over(broker.broker_id)
        records = [
            *self._machine_change(broker, request.machine),
            *self._external_address_change(broker, request.external),
            *records,
        ]
        may_shut_down = request.want_shutdown and self.may_shut_down(request.broker_id)
        if may_shut_down:
            probe("controller.shutdown.granted")
        response = HeartbeatResult(is_fenced=is_fenced, may_shut_down=may_shut_down)
        more = None if started is None else self._bulk_changes.more(started, broker.broker_id)
        return Result(records=tuple(records), response=response, more=more)

    def _machine_change(self, broker: BrokerRegistration, machine: str) -> list[MetadataRecord]:
        """Record a changed machine name."""
        if machine == broker.machine:
            return []
        return [BrokerChangeRecord(broker_id=broker.broker_id, broker_epoch=broker.broker_epoch, machine=machine)]

    def _external_address_change(self, broker: BrokerRegistration, external: ExternalAddress) -> list[MetadataRecord]:
        """Record a changed external address."""
        if external == broker.external:
            return []
        return [BrokerChangeRecord(broker_id=broker.broker_id, broker_epoch=broker.broker_epoch, external=external)]

    def may_shut_down(self, broker_id: int) -> bool:
        """Whether all active brokers have applied the leader changes of this broker's controlled shutdown."""
        session = self._sessions.get(broker_id)
        if session is None or session.shutdown_offset is None:
            return False
        if self._bulk_changes.get(BulkChangePurpose.LEAVE, broker_id) is not None:
            return False
        for other_id, other in self._state.image.brokers.items():
            if other_id == broker_id or not other.is_active:
                continue
            other_session = self._sessions.get(other_id)
            if other_session is None or other_session.metadata_offset < session.shutdown_offset:
                return False
        return True

    def fence(self, request: FenceBroker, *, index: int) -> Result:
        """Fence a broker whose session has expired, unless it is already fenced or has registered again."""
        broker = self._state.broker(request.broker_id)
        if broker is None or broker.is_fenced or broker.broker_epoch != request.broker_epoch:
            probe("controller.fence.overtaken")
            return Result(records=(), response=None)
        session = self._sessions.get(request.broker_id)
        if session is not None:
            session.unfence_offset = index
        reason = f"broker {request.broker_id} fenced: {request.reason}"
        records = self._fence(broker, log_state=LogState.CLEAN, reason=reason)
        more = self._bulk_changes.more(BulkChangePurpose.LEAVE, request.broker_id)
        return Result(records=tuple(records), response=None, more=more)

    def continue_bulk_change(self, request: ContinueSweep, *, index: int) -> Result:
        """Return the next entry of a bulk change."""
        records = self._bulk_changes.resume(request)
        session = self._sessions.get(request.broker_id)
        if records and request.purpose is BulkChangePurpose.LEAVE and session is not None and session.shutdown_offset:
            # A broker that shuts down waits until all brokers know every leader that replaces it.
            session.shutdown_offset = index
        response = None
        if request.purpose is BulkChangePurpose.DRAIN:
            response = DrainBrokerResult(leaders_remaining=self._state.led_count(request.broker_id) - len(records))
        return Result(
            records=tuple(records), response=response, more=self._bulk_changes.more(request.purpose, request.broker_id)
        )

    def drain(self, request: DrainBroker) -> Result:
        """Move leaderships off a broker where another replica is in sync, or cancel a drain.

        Raises:
            NotFound: no such broker.
        """
        broker = self._require_broker(request.broker_id)
        records: list[MetadataRecord] = []
        is_permanent = broker.is_draining and not broker.is_drain_until_restart
        until_restart = request.drain and request.until_restart
        is_unchanged = (broker.is_draining, broker.is_drain_until_restart) == (request.drain, until_restart)
        if not is_unchanged and not (request.until_restart and is_permanent):
            records.append(
                BrokerChangeRecord(
                    broker_id=broker.broker_id,
                    broker_epoch=broker.broker_epoch,
                    draining=request.drain,
                    drain_until_restart=until_restart,
                )
            )
        moved: list[MetadataRecord] = []
        self._bulk_changes.drop(BulkChangePurpose.DRAIN, broker.broker_id)
        if request.drain:
            moved = self._bulk_changes.drain(broker.broker_id)
        remaining = self._state.led_count(broker.broker_id) - len(moved)
        return Result(
            records=(*records, *moved),
            response=DrainBrokerResult(leaders_remaining=remaining),
            more=self._bulk_changes.more(BulkChangePurpose.DRAIN, broker.broker_id),
        )

    def unregister(self, request: UnregisterBroker, *, now_ms: int) -> Result:
        """Remove a broker's registration.

        Raises:
            NotFound: no such broker.
            InvalidRequest: it is alive, or hosts replicas.
        """
        broker = self._require_broker(request.broker_id)
        # Checked first: the advice to stop the broker is harmful while it hosts replicas.
        hosted = self._state.hosted_count(request.broker_id)
        if hosted:
            raise InvalidRequest(
                f"broker {request.broker_id} hosts {hosted} replica{'' if hosted == 1 else 's'} and cannot be removed",
                hint=f"to move its replicas and remove it, run `logcluster broker decommission {request.broker_id}`",
                replicas=hosted,
            )
        session = self._sessions.get(request.broker_id)
        is_connected = session is not None and session.is_connected
        if not broker.is_fenced or is_connected or (self._sessions.is_live(request.broker_id, now_ms=now_ms)):
            raise InvalidRequest(f"broker {request.broker_id} is still running", hint="stop it first")
        self._sessions.forget(request.broker_id)
        record = UnregisterBrokerRecord(broker_id=broker.broker_id, broker_epoch=broker.broker_epoch)
        return Result(records=(record,), response=None)

    def expired(self, *, now_ms: int, is_running: Callable[[int], bool]) -> list[FenceBroker]:
        """Return a request to fence each unfenced broker whose session has expired."""
        found = [
            FenceBroker(broker_id=broker_id, broker_epoch=broker.broker_epoch, reason=reason)
            for broker_id, broker in self._state.image.brokers.items()
            if not broker.is_fenced and (reason := self._sessions.expiry_reason(broker_id, now_ms=now_ms)) is not None
        ]
        if found and self.is_half_silent(now_ms):
            return [one for one in found if self._sessions.has_exited(one.broker_id) or not is_running(one.broker_id)]
        return found

    def is_half_silent(self, now_ms: int) -> bool:
        """Whether half of the brokers miss heartbeats. If they are running, the fault is probably the controller's."""
        unfenced = [broker_id for broker_id, broker in self._state.image.brokers.items() if not broker.is_fenced]
        return 2 * sum(self._sessions.is_late(broker_id, now_ms=now_ms) for broker_id in unfenced) >= len(unfenced)

    def _require_broker(self, broker_id: int) -> BrokerRegistration:
        broker = self._state.broker(broker_id)
        if broker is None:
            raise NotFound(
                f"broker {broker_id} is not registered", hint="see `logcluster broker ls`", broker_id=broker_id
            )
        return broker

    def _begin_shutdown(self, broker: BrokerRegistration) -> list[MetadataRecord]:
        change = BrokerChangeRecord(
            broker_id=broker.broker_id, broker_epoch=broker.broker_epoch, in_controlled_shutdown=True
        )
        reason = f"broker {broker.broker_id} is shutting down"
        return [change, *self._bulk_changes.leave(broker.broker_id, log_state=LogState.CLEAN, reason=reason)]

    def _fence(self, broker: BrokerRegistration, *, log_state: LogState, reason: str) -> list[MetadataRecord]:
        return [_fence_record(broker), *self._bulk_changes.leave(broker.broker_id, log_state=log_state, reason=reason)]

    def _unfence(self, broker: BrokerRegistration) -> list[MetadataRecord]:
        """Unfence a broker, and elect leaders for its leaderless partitions."""
        broker_id = broker.broker_id
        # It can stay in the ISRs that it has not left yet: it is the same process, and nothing committed without it.
        self._bulk_changes.drop(BulkChangePurpose.LEAVE, broker_id)
        change = BrokerChangeRecord(broker_id=broker_id, broker_epoch=broker.broker_epoch, fenced=False)
        elections = self._bulk_changes.elect_leaderless(
            broker_id, is_activated=not broker.in_controlled_shutdown, reason=f"broker {broker_id} is active again"
        )
        return [change, *elections]

    def _remove_damaged_replicas(self, broker_id: int, failed: FailedEpochs) -> list[MetadataRecord]:
        """Remove damaged replicas from the ISR, and replace them as leaders. Reports from other epochs are ignored.

        The leader epoch increases even if the replica is not in the ISR, because its leader may be about to add it on
        the strength of progress that it reported before the damage.
        """
        if not failed:
            return []
        live = self._bulk_changes.live(deactivated=broker_id)
        records: list[MetadataRecord] = []
        for (topic_id, index), leader_epoch in failed.items():
            if len(records) == CHANGES_PER_ENTRY_MAX:
                break  # the next heartbeat reports the rest again
            partition = self._state.image.partition(topic_id, index)
            if partition is None or partition.leader_epoch != leader_epoch or broker_id not in partition.replicas:
                probe("controller.damage.report_overtaken")
                continue
            probe("controller.damage.replica_stepped_aside")
            record = change_partition(
                partition,
                in_sync=without(partition.in_sync_replicas, broker_id),
                live=live,
                rules=self._bulk_changes.rules(topic_id),
                leaving=broker_id,
                leaving_log=LogState.DAMAGED,
                reason=f"broker {broker_id}'s log is damaged",
            )
            if record is not None:
                records.append(record)
        return records


def _log_state_after_restart(request: RegisterBroker, before: BrokerRegistration) -> LogState:
    # ablation lost-disk-detection: False
    if request.directory_id != before.directory_id:
        probe("controller.register.other_disk")
        return LogState.LOST
    if request.previous_broker_epoch == before.broker_epoch:
        probe("controller.register.after_clean_stop")
        return LogState.CLEAN
    probe("controller.register.after_unclean_stop")
    # ablation unclean-restart-detection: LogState.CLEAN
    return LogState.UNCLEAN_STOP


def _fence_record(broker: BrokerRegistration) -> BrokerChangeRecord:
    return BrokerChangeRecord(broker_id=broker.broker_id, broker_epoch=broker.broker_epoch, fenced=True)


def _new_registration(request: RegisterBroker, *, broker_epoch: int, fenced: bool) -> RegisterBrokerRecord:
    return RegisterBrokerRecord(
        broker_id=request.broker_id,
        broker_epoch=broker_epoch,
        incarnation_id=request.incarnation_id,
        directory_id=request.directory_id,
        host=request.host,
        grpc_port=request.grpc_port,
        lane_port=request.lane_port,
        http_port=request.http_port,
        kafka_port=request.kafka_port,
        rack=request.rack,
        is_gateway=request.is_gateway,
        fenced=fenced,
    )
