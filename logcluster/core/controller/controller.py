"""The controller as a replicated state machine: `handle` reads and decides, `replay` writes. Pure.

`handle(request)` returns records and a response. The driver proposes the records as one entry of the metadata log,
replays them here immediately so that the next request sees them, and releases the response when the entry is
committed. Standby controllers and restarted nodes replay the same records from the log. If leadership is lost
while entries are uncommitted, this object is discarded, and the next active controller builds one from the
committed state (see `state`).

Handlers write directly only to the sessions, which record when brokers were last heard from and what their
heartbeats reported. Sessions belong to one active term.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from random import Random
from typing import Final
from zlib import crc32

from logcluster.core.controller.alter_partitions import alter_partitions, check_broker_epoch
from logcluster.core.controller.balance_requests import AdvanceBalance, DecommissionBroker, RebalanceCluster
from logcluster.core.controller.balancing import Balancing
from logcluster.core.controller.brokers import Brokers
from logcluster.core.controller.bulk_changes import CHANGES_PER_ENTRY_MAX, BulkChanges
from logcluster.core.controller.creation import PreparedTopics, prepare
from logcluster.core.controller.gateways import check_gateway_registration
from logcluster.core.controller.groups import alter_group_config
from logcluster.core.controller.impairments import Impairments
from logcluster.core.controller.leaders import Leaders
from logcluster.core.controller.move_requests import AlterReassignments, CompleteMoves
from logcluster.core.controller.reassignments import Reassignments
from logcluster.core.controller.remote_logs import commit_remote_log
from logcluster.core.controller.requests import (
    AllocateProducerIds,
    AllocateProducerIdsResult,
    AlterGroupConfig,
    AlterPartitions,
    AlterSettings,
    AlterTopicConfig,
    CommitRemoteLog,
    ContinueSweep,
    CreatePartitions,
    CreateTopics,
    DeleteTopics,
    DrainBroker,
    ElectLeaders,
    FenceBroker,
    Heartbeat,
    ImpairBroker,
    OtherAdminRequest,
    RebalanceLeaders,
    RegisterBroker,
    Request,
    Result,
    UnregisterBroker,
    UpgradeCluster,
)
from logcluster.core.controller.rights import Rights
from logcluster.core.controller.sessions import BrokerSessions
from logcluster.core.controller.settings import alter_settings
from logcluster.core.controller.state import ControllerState
from logcluster.core.controller.topics import Topics
from logcluster.core.controller.upgrades import Upgrades, VoterLevels
from logcluster.core.health.evidence import Symptom
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX
from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.core.metadata.records import MetadataRecord, ProducerIdsRecord
from logcluster.model.invariants import invariant
from logcluster.model.limits import PRODUCER_ID_BLOCK_SIZE
from logcluster.model.steps import Steps

SKIPPED_BLOCKS_MAX: Final = 100_000


@dataclass(frozen=True, slots=True, kw_only=True)
class ControllerConfig:
    """The settings of the controller.

    Attributes:
        cluster_id: the id for a new cluster; an existing cluster keeps its own.
        session_timeout_ms: a broker that sends no heartbeat for this long is fenced.
        disconnect_grace_ms: a broker whose connection broke is fenced after this long.
        torn_log_wait_ms: how long an unverified log waits for other eligible replicas (see `log_reports`).
        voter_heartbeat_interval_ms: the interval at which the other voters respond.
        leader_rebalance_interval_ms: a preferred leader leads again at most this long after it is back in sync; None
            disables rebalancing.
        trust_synced_logs: a replica with `flush.mode=sync` stays eligible after an unclean stop (see `partitions`).
        auto_upgrade: raise the feature level as soon as every node supports a higher one.
        feature_level_max: the highest level that this version supports.
        changes_per_entry_max: a change of more partitions takes several entries. It also limits the records that are
            written or applied in one turn of the event loop.
        demands_proof_of_nodes: this node authenticates other nodes.
        admits_without_user: this node accepts tokens or client certificates, which need no user.
    """

    cluster_id: str
    session_timeout_ms: int = 1_500
    disconnect_grace_ms: int = 300
    torn_log_wait_ms: int = 30_000
    voter_heartbeat_interval_ms: int = 100
    leader_rebalance_interval_ms: int | None = 10_000
    trust_synced_logs: bool = True
    auto_upgrade: bool = True
    feature_level_max: int = FEATURE_LEVEL_MAX
    changes_per_entry_max: int = CHANGES_PER_ENTRY_MAX
    demands_proof_of_nodes: bool = False
    admits_without_user: bool = False


class Controller:
    """The state machine of an active controller for one active term; single-threaded.

    Args:
        image: the committed state at the start of the active term.
        random: generates topic ids and breaks ties in placement.
        now_ms: monotonic time, like every `now_ms` here.
        state: existing indexes over `image`, if any; this object takes ownership of them.
    """

    def __init__(
        self,
        image: MetadataImage,
        *,
        config: ControllerConfig,
        random: Random,
        now_ms: int,
        state: ControllerState | None = None,
    ) -> None:
        self.state = ControllerState(image) if state is None else state
        invariant(self.state.image is image, "an active term starts from the committed metadata", offset=image.offset)
        self.sessions = BrokerSessions(
            image,
            now_ms=now_ms,
            timeout_ms=config.session_timeout_ms,
            grace_ms=config.disconnect_grace_ms,
            torn_log_wait_ms=config.torn_log_wait_ms,
        )
        self._config = config
        self._may_be_rolled_back = bool(image.brokers)
        trust = config.trust_synced_logs
        self._bulk_changes = BulkChanges(
            self.state,
            self.sessions,
            changes_max=config.changes_per_entry_max,
            now_ms=now_ms,
            trust_synced_logs=trust,
        )
        self._brokers = Brokers(self.state, self.sessions, self._bulk_changes, cluster_id=config.cluster_id)
        self._impairments = Impairments(self.state, now_ms=now_ms)
        changes_max = config.changes_per_entry_max
        self._topics = Topics(self.state, self.sessions, random, trust_synced_logs=trust, changes_max=changes_max)
        self._leaders = Leaders(
            self.state,
            self.sessions,
            interval_ms=config.leader_rebalance_interval_ms,
            now_ms=now_ms,
            trust_synced_logs=trust,
            changes_max=config.changes_per_entry_max,
        )
        self._moves = Reassignments(self.state, self.sessions, changes_max=changes_max, trust_synced_logs=trust)
        self._balancing = Balancing(self.state, self.sessions, trust_synced_logs=trust)
        self._upgrades = Upgrades(self.state, self.sessions, feature_level_max=config.feature_level_max)
        self._rights = Rights(
            self.state,
            self.sessions,
            demands_proof_of_nodes=config.demands_proof_of_nodes,
            admits_without_user=config.admits_without_user,
            now_ms=now_ms,
        )

    @property
    def image(self) -> MetadataImage:
        """The state, uncommitted changes included."""
        return self.state.image

    def reconfigure(self, config: ControllerConfig, *, now_ms: int) -> None:
        """Apply new values of the dynamic settings."""
        self._config = config
        self._leaders.set_interval(config.leader_rebalance_interval_ms, now_ms=now_ms)

    def handle(self, request: Request, *, now_ms: int, index: int) -> Result:
        """Return the records and the response for a request. The metadata does not change until `replay`.

        Args:
            index: the index that the entry with the records will have in the metadata log.

        Raises:
            LogClusterError: the whole request is rejected, and has no effect.
        """
        match request:
            case Heartbeat():
                return self._brokers.heartbeat(request, now_ms=now_ms, index=index)
            case AlterPartitions():
                return alter_partitions(
                    request,
                    self.state,
                    changes_max=self._config.changes_per_entry_max,
                    trust_synced_logs=self._config.trust_synced_logs,
                )
            case RegisterBroker():
                self._upgrades.check_registration(request)
                self._rights.check_registration(request)
                self._balancing.check_registration(request)
                check_gateway_registration(self.state, request)
                return self._brokers.register(request, now_ms=now_ms, index=index)
            case FenceBroker() | ImpairBroker() | ContinueSweep():
                return self._handle_internal(request, now_ms=now_ms, index=index)
            case CommitRemoteLog():
                return commit_remote_log(request, self.state)
            case AllocateProducerIds():
                return self._allocate_producer_ids(request)
            case AlterReassignments() | CompleteMoves():
                return self._balancing.note_cancellations(self._moves.handle(request))
            case DecommissionBroker() | RebalanceCluster() | AdvanceBalance():
                return self._balancing.handle(request)
            case _:
                return self._handle_admin(request, now_ms=now_ms, index=index)

    def _handle_internal(
        self, request: FenceBroker | ImpairBroker | ContinueSweep, *, now_ms: int, index: int
    ) -> Result:
        match request:
            case FenceBroker():
                return self._brokers.fence(request, index=index)
            case ImpairBroker():
                return self._impairments.handle(request, now_ms=now_ms)
            case ContinueSweep():
                return self._brokers.continue_bulk_change(request, index=index)

    def _handle_admin(self, request: OtherAdminRequest, *, now_ms: int, index: int) -> Result:
        match request:
            case CreateTopics():
                return self._topics.create(request)
            case DeleteTopics():
                return self._topics.delete(request)
            case CreatePartitions():
                return self._topics.create_partitions(request)
            case AlterTopicConfig():
                return self._topics.alter_config(request)
            case AlterGroupConfig() | AlterSettings():
                return self._alter_settings(request, index=index)
            case ElectLeaders():
                return self._leaders.elect(request)
            case RebalanceLeaders():
                return self._leaders.rebalance(request)
            case DrainBroker():
                return self._brokers.drain(request)
            case UnregisterBroker():
                return self._brokers.unregister(request, now_ms=now_ms)
            case UpgradeCluster():
                return self._upgrades.upgrade(request)
            case _:
                return self._rights.handle(request, now_ms=now_ms, index=index)

    def _alter_settings(self, request: AlterGroupConfig | AlterSettings, *, index: int) -> Result:
        """Change the settings of nodes or of a group."""
        if isinstance(request, AlterSettings):
            return alter_settings(request, self.state.image, self._topics.partition_changes, index=index)
        return alter_group_config(request, self.state.image, self._topics.partition_changes)

    def preparing(self, request: CreateTopics) -> Steps[PreparedTopics]:
        """Decide a request like `handle`, but in steps. `add_topics` applies the result."""
        return prepare(request, self._topics, self.state)

    def add_topics(self, prepared: PreparedTopics, *, index: int, term: int) -> MetadataDelta:
        """Apply prepared topics, as `replay` of their records would.

        Raises:
            InvariantViolation: the state has changed in a way that invalidates them.
        """
        invariant(prepared.is_current(self.state), "prepared topics are still current", names=prepared.result.response)
        self.state.add_topics(prepared.created, index=index, term=term)
        return prepared.delta

    def replay(self, records: Iterable[MetadataRecord], *, index: int, term: int) -> MetadataDelta:
        """Apply the records of entry `index` of the metadata log.

        Raises:
            InvariantViolation: the records contradict the state.
        """
        return self.state.replay(records, index=index, term=term)

    def due(
        self, now_ms: int, *, allowance_ms: int = 0, is_running: Callable[[int], bool] = lambda _: False
    ) -> list[Request]:
        """Return the requests that timers trigger: fencing, bulk changes, rebalancing and completed moves, in order.

        Args:
            allowance_ms: extends the sessions, because this node has been stalled itself.
            is_running: whether a broker responds to the probes of some node.
        """
        expired = self._brokers.expired(now_ms=now_ms - allowance_ms, is_running=is_running)
        requests: list[Request] = [*expired, *self._bulk_changes.due(now_ms)]
        rebalance = self._leaders.due(now_ms)
        if rebalance is not None:
            requests.append(rebalance)
        completions = self._moves.due(now_ms)
        if completions is not None:
            requests.append(completions)
        return requests

    def impairment_due(self, symptoms: Sequence[Symptom], *, controller_id: int, now_ms: int) -> ImpairBroker | None:
        """The request that marks a broker as impaired, or clears the mark. It waits until brokers would learn of it."""
        request = self._impairments.due(symptoms, controller_id=controller_id, now_ms=now_ms)
        return None if request is None or self._brokers.is_half_silent(now_ms) else request

    def upgrade_due(self, voters: VoterLevels) -> UpgradeCluster | None:
        """The request that raises the feature level once every node supports a higher one, if that is automatic.

        Args:
            voters: the highest level that each current voter supports.
        """
        is_due = self._config.auto_upgrade and self._upgrades.is_due(voters)
        return UpgradeCluster(voters=voters) if is_due else None

    def may_shut_down(self, broker_id: int) -> bool:
        """Whether all active brokers know the leaders that replace this broker."""
        return self._brokers.may_shut_down(broker_id)

    def _allocate_producer_ids(self, request: AllocateProducerIds) -> Result:
        check_broker_epoch(self.state, request.broker_id, request.broker_epoch)
        first = self.state.image.next_producer_id
        # ablation producer-ids-skipped: False
        if self._may_be_rolled_back:
            # After a rollback to a cold copy, running producers still hold later IDs. A new producer with one of those
            # would have its batches taken for retries. The incarnation ID is random, and differs after a rollback.
            self._may_be_rolled_back = False
            incarnation_id = self.state.image.brokers[request.broker_id].incarnation_id
            first += crc32(incarnation_id) % SKIPPED_BLOCKS_MAX * PRODUCER_ID_BLOCK_SIZE
        record = ProducerIdsRecord(
            broker_id=request.broker_id,
            broker_epoch=request.broker_epoch,
            next_producer_id=first + PRODUCER_ID_BLOCK_SIZE,
        )
        response = AllocateProducerIdsResult(first_producer_id=first, count=PRODUCER_ID_BLOCK_SIZE)
        return Result(records=(record,), response=response)

    def check(self) -> None:
        """Check all invariants, in time that is linear in the number of partitions.

        Raises:
            InvariantViolation: one does not hold.
        """
        self.state.check(may_be_leaving=self._config.changes_per_entry_max < CHANGES_PER_ENTRY_MAX)

    def describe(self) -> str:
        """One line for logs and transcripts."""
        image = self.image
        active = sum(1 for broker in image.brokers.values() if broker.is_active)
        return (
            f"metadata {image.offset}@{image.term}: {active}/{len(image.brokers)} brokers active, "
            f"{len(image.topics)} topics, {self.state.partition_count} partitions, "
            f"{self.state.leaderless_count} without leader"
        )
