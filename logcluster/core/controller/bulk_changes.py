"""Changes many partitions because of one broker, in a series of entries of bounded size.

A change that fits in one entry uses one entry. In a large cluster a broker hosts tens of thousands of partitions,
and changing all at once would delay the controller's heartbeats and cost it its leadership. A bulk change
therefore takes a bounded step, and `ContinueSweep` requests the next. Each step reads the state again,
because other requests may change it in between, and each step is safe on its own:

- A leaving broker is fenced or shutting down from the first step. The partitions that are not yet changed behave
  as if the broker had just crashed: no other replica leads them, and no write commits without it.
- If the controller fails, the next one finds the unfinished change in the state: an inactive broker that is still
  in an ISR, or a leaderless partition with an electable replica.
- Facts that are not in the state, such as how a replica was lost, are never left to the next controller; see
  `Brokers.register`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache
from typing import Final

from logcluster.core.controller.decision_cache import DecisionCache
from logcluster.core.controller.hand_over import hand_over
from logcluster.core.controller.partitions import (
    DEFAULT_ELECTION,
    ElectionOptions,
    LiveBrokers,
    LogState,
    PartitionRules,
    change_partition,
    without,
)
from logcluster.core.controller.requests import BulkChangePurpose, ContinueSweep
from logcluster.core.controller.sessions import BrokerSessions
from logcluster.core.controller.state import ControllerState, PartitionKey
from logcluster.core.metadata.records import MetadataRecord, PartitionChangeRecord
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.model.ids import TopicId
from logcluster.model.probes import probe
from logcluster.model.replica_reports import ReplicaReport

CHANGES_PER_ENTRY_MAX: Final = 200
"""The partitions that one entry may change: about 7 ms of work on the active controller, and less on the others."""
CHECKS_PER_CHANGE: Final = 10
"""Checking a partition that does not change costs a tenth of changing one."""
STALL_MS_MAX: Final = 1_000
"""A bulk change that has made no progress for this long is resumed."""

ANY_BROKER: Final = -1
"""The broker ID of a bulk change that concerns no particular broker."""

Change = Callable[[PartitionRegistration], PartitionChangeRecord | None]


class BulkChange:
    """One bulk change in progress.

    Attributes:
        is_complete: every partition has been examined.
        owner: the process of a broker that is registering again; its registration continues the change.
        has_progressed: the change took a step recently.
    """

    __slots__ = ("_begin_step", "_keys", "has_progressed", "is_complete", "owner")

    def __init__(
        self, keys: Iterable[PartitionKey | None], begin_step: Callable[[], Change], *, owner: bytes | None = None
    ) -> None:
        self._keys = iter(keys)
        self._begin_step = begin_step
        self.owner = owner
        self.is_complete = False
        self.has_progressed = True

    def take_step(self, state: ControllerState, *, changes_max: int) -> list[MetadataRecord]:
        """Return the records of the next entry."""
        self.has_progressed = True
        change = self._begin_step()
        records: dict[PartitionKey, MetadataRecord] = {}
        checks_left = changes_max * CHECKS_PER_CHANGE
        for key in self._keys:
            partition = None if key is None or key in records else state.image.partition(*key)
            record = None if partition is None else change(partition)
            if key is not None and record is not None:
                records[key] = record
            checks_left -= 1
            if len(records) == changes_max or checks_left == 0:
                probe("controller.sweep.goes_on")
                return list(records.values())
        self.is_complete = True
        return list(records.values())


class BulkChanges:
    """The bulk changes in progress, by purpose and broker. It reads the state and writes only to its own memory.

    Args:
        changes_max: the number of partitions that one entry may change.
    """

    def __init__(
        self,
        state: ControllerState,
        sessions: BrokerSessions,
        *,
        changes_max: int,
        now_ms: int,
        trust_synced_logs: bool,
    ) -> None:
        self._state = state
        self._sessions = sessions
        self._changes_max = changes_max
        self._trust_synced_logs = trust_synced_logs
        self._bulk_changes: dict[tuple[BulkChangePurpose, int], BulkChange] = {}
        self._next_stall_check_ms = now_ms + STALL_MS_MAX
        self._next_hand_over_ms = now_ms
        self._has_checked_leaderless = False

    def live(
        self, *, activated: int | None = None, deactivated: int | None = None, drained: int | None = None
    ) -> LiveBrokers:
        """The brokers that can lead after the named broker has changed its state."""
        return LiveBrokers.of(
            self._state.image.brokers,
            self._sessions,
            activated=activated,
            deactivated=deactivated,
            drained=drained,
        )

    def rules(self, topic_id: TopicId) -> PartitionRules:
        """The settings of a topic that affect elections."""
        return PartitionRules.of(self._state.config_of(topic_id), trust_synced_logs=self._trust_synced_logs)

    # Steps.

    def more(self, purpose: BulkChangePurpose, broker_id: int) -> ContinueSweep | None:
        """The request for the next step; None if the change is complete, or its owner continues it."""
        bulk_change = self._bulk_changes.get((purpose, broker_id))
        if bulk_change is None or bulk_change.owner is not None:
            return None
        return ContinueSweep(purpose=purpose, broker_id=broker_id)

    def get(self, purpose: BulkChangePurpose, broker_id: int) -> BulkChange | None:
        """The change in progress, if there is one."""
        return self._bulk_changes.get((purpose, broker_id))

    def drop(self, purpose: BulkChangePurpose, broker_id: int) -> None:
        """Abandon the remaining steps of a change that is no longer needed."""
        self._bulk_changes.pop((purpose, broker_id), None)

    def take_step(self, purpose: BulkChangePurpose, broker_id: int) -> list[MetadataRecord]:
        """Return the next records of a change in progress."""
        bulk_change = self._bulk_changes[purpose, broker_id]
        records = bulk_change.take_step(self._state, changes_max=self._changes_max)
        if bulk_change.is_complete:
            del self._bulk_changes[purpose, broker_id]
        return records

    def _begin(self, purpose: BulkChangePurpose, broker_id: int, bulk_change: BulkChange) -> list[MetadataRecord]:
        self._bulk_changes[purpose, broker_id] = bulk_change
        return self.take_step(purpose, broker_id)

    def due(self, now_ms: int) -> list[ContinueSweep]:
        """Return requests for the changes that an earlier controller left unfinished, and for stalled ones."""
        found = [
            ContinueSweep(purpose=BulkChangePurpose.LEAVE, broker_id=broker_id)
            for broker_id, broker in self._state.image.brokers.items()
            if not broker.is_active
            and self._state.in_sync_count(broker_id)
            and (BulkChangePurpose.LEAVE, broker_id) not in self._bulk_changes
            and self._sessions.has_known_state(broker_id, now_ms=now_ms)
        ]
        found += self._hand_overs_due(now_ms)
        if now_ms < self._next_stall_check_ms:
            return found
        self._next_stall_check_ms = now_ms + STALL_MS_MAX
        if not self._has_checked_leaderless and self._state.leaderless_count:
            found.append(ContinueSweep(purpose=BulkChangePurpose.ELECT_LEADERLESS, broker_id=ANY_BROKER))
        self._has_checked_leaderless = True
        for (purpose, broker_id), bulk_change in list(self._bulk_changes.items()):
            if bulk_change.has_progressed:
                bulk_change.has_progressed = False
            elif bulk_change.owner is None:
                found.append(ContinueSweep(purpose=purpose, broker_id=broker_id))
            else:
                # If the registering process is still alive, it repeats its request.
                self.drop(purpose, broker_id)
        return found

    # The kinds of bulk change.

    def leave(
        self, broker_id: int, *, log_state: LogState, reason: str, owner: bytes | None = None
    ) -> list[MetadataRecord]:
        """Remove a broker from the ISR of every partition that it hosts, and replace it as leader."""

        def begin_step() -> Change:
            live = self.live(deactivated=broker_id)
            rules = cache(self.rules)  # only for this step, because the settings may change before the next

            def change(partition: PartitionRegistration) -> PartitionChangeRecord | None:
                return self._remove_replica(broker_id, partition, live, rules, log_state=log_state, reason=reason)

            cached = DecisionCache(change).change

            def decide(partition: PartitionRegistration) -> PartitionChangeRecord | None:
                key = (partition.topic_id, partition.partition)
                return change(partition) if key in live.damaged or live.logs.has_reports(key) else cached(partition)

            return decide

        bulk_change = BulkChange(self._led_first(broker_id), begin_step, owner=owner)
        return self._begin(BulkChangePurpose.LEAVE, broker_id, bulk_change)

    def _led_first(self, broker_id: int) -> Iterator[PartitionKey | None]:
        """The broker's partitions. If they take several entries, those that it leads come first."""
        if self._state.hosted_count(broker_id) > self._changes_max:
            yield from self._led_by(broker_id)
        yield from self._state.hosted_keys(broker_id)

    def _led_by(self, broker_id: int) -> Iterator[PartitionKey | None]:
        for key in self._state.hosted_keys(broker_id):
            partition = self._state.image.partition(*key)
            yield key if partition is not None and partition.leader_id == broker_id else None

    def _remove_replica(
        self,
        broker_id: int,
        partition: PartitionRegistration,
        live: LiveBrokers,
        rules: Callable[[TopicId], PartitionRules],
        *,
        log_state: LogState,
        reason: str,
    ) -> PartitionChangeRecord | None:
        if not (
            broker_id in partition.in_sync_replicas
            or broker_id in partition.eligible_leader_replicas
            or broker_id in partition.last_known_leaders
        ):
            return None
        is_damaged = log_state is LogState.CLEAN and self._sessions.is_damaged(broker_id, partition)
        return change_partition(
            partition,
            in_sync=without(partition.in_sync_replicas, broker_id),
            live=live,
            rules=rules(partition.topic_id),
            leaving=broker_id,
            leaving_log=LogState.DAMAGED if is_damaged else log_state,
            reason=reason,
        )

    def elect_leaderless(self, broker_id: int, *, is_activated: bool, reason: str) -> list[MetadataRecord]:
        """Elect leaders for the leaderless partitions of which the broker has an undamaged replica.

        Args:
            is_activated: the entry of the first step also makes the broker active.
        """
        activated = broker_id if is_activated else None

        def begin_step() -> Change:
            nonlocal activated
            live = self.live(activated=activated)
            activated = None  # later steps read from the state whether it is still active
            return lambda partition: self._elect_if_leaderless(partition, live, broker_id, reason)

        bulk_change = BulkChange(self._state.leaderless_keys(), begin_step)
        return self._begin(BulkChangePurpose.ELECT_LEADERLESS, broker_id, bulk_change)

    def act_on_reports(
        self, broker_id: int, reports: Sequence[tuple[PartitionRegistration, ReplicaReport]]
    ) -> list[MetadataRecord]:
        """Elect the leaders that reports allow, and depose those that lack what the reporting replica has committed.

        A deposed leader stays eligible. It can append nothing more, so the comparison that follows is exact.
        """
        live = self.live()
        records: list[MetadataRecord] = []
        for partition, report in reports:
            if len(records) == self._changes_max:
                break  # the next heartbeat repeats the reports
            record = None
            if partition.leader_id is None:
                record = self._elect(partition, live, DEFAULT_ELECTION, f"broker {broker_id} has reported its logs")
            # ablation refusal-deposes-leader: False
            elif report.refuses and broker_id in live.active and _can_take_over(partition, broker_id, report):
                probe("controller.election.leader_disputed")
                reason = f"broker {broker_id} has committed records that the leader lacks"
                rules = self.rules(partition.topic_id)
                record = change_partition(partition, in_sync=(), live=live, rules=rules, reason=reason)
            if record is not None:
                records.append(record)
        return records

    def _elect_all_leaderless(self) -> list[MetadataRecord]:
        def begin_step() -> Change:
            live = self.live()
            return lambda partition: self._elect_if_leaderless(partition, live, None, "a leader can be elected")

        return self._begin(
            BulkChangePurpose.ELECT_LEADERLESS, ANY_BROKER, BulkChange(self._state.leaderless_keys(), begin_step)
        )

    def _elect_if_leaderless(
        self, partition: PartitionRegistration, live: LiveBrokers, broker_id: int | None, reason: str
    ) -> PartitionChangeRecord | None:
        if partition.leader_id is not None:
            return None
        damaged = self._sessions.damaged.get((partition.topic_id, partition.partition), {})
        if broker_id is not None and (broker_id not in partition.replicas or broker_id in damaged):
            return None
        record = self._elect(partition, live, DEFAULT_ELECTION, reason)
        if record is not None:
            probe("controller.vacancy.filled")
        return record

    def drain(self, broker_id: int) -> list[MetadataRecord]:
        """Move the broker's leaderships to other replicas that are in sync."""

        def begin_step() -> Change:
            live = self.live(drained=broker_id)
            options = ElectionOptions(avoid=broker_id)
            return lambda partition: self._elect(partition, live, options, f"broker {broker_id} is draining")

        return self._begin(BulkChangePurpose.DRAIN, broker_id, BulkChange(self._led_by(broker_id), begin_step))

    def hand_over(self, broker_id: int) -> list[MetadataRecord]:
        """Move work to healthy brokers, after a broker has become impaired or its disk has become full or free."""

        def begin_step() -> Change:
            live, rules = self.live(), cache(self.rules)
            return lambda one: hand_over(one, live, rules(one.topic_id))

        return self._begin(BulkChangePurpose.HAND_OVER, broker_id, BulkChange(self._led_first(broker_id), begin_step))

    def _hand_overs_due(self, now_ms: int) -> list[ContinueSweep]:
        """Repeat hand-overs, because new partitions and followers that catch up make more replicas replaceable."""
        if now_ms < self._next_hand_over_ms:
            return []
        found = [
            ContinueSweep(purpose=BulkChangePurpose.HAND_OVER, broker_id=broker_id)
            for broker_id, broker in self._state.image.brokers.items()
            if broker.impairment
            and broker.is_active
            and self._state.in_sync_count(broker_id)
            and (BulkChangePurpose.HAND_OVER, broker_id) not in self._bulk_changes
        ]
        if found:
            self._next_hand_over_ms = now_ms + STALL_MS_MAX
        return found

    def _elect(
        self, partition: PartitionRegistration, live: LiveBrokers, options: ElectionOptions, reason: str
    ) -> PartitionChangeRecord | None:
        rules = self.rules(partition.topic_id)
        return change_partition(
            partition, in_sync=partition.in_sync_replicas, live=live, rules=rules, options=options, reason=reason
        )

    def resume(self, request: ContinueSweep) -> list[MetadataRecord]:
        """Take the next step of a change, or restart one that an earlier controller left unfinished."""
        purpose, broker_id = request.purpose, request.broker_id
        bulk_change = self.get(purpose, broker_id)
        if bulk_change is not None:
            return self.take_step(purpose, broker_id) if bulk_change.owner is None else []
        if purpose is BulkChangePurpose.ELECT_LEADERLESS and broker_id == ANY_BROKER:
            return self._elect_all_leaderless()
        broker = self._state.broker(broker_id)
        if purpose is BulkChangePurpose.HAND_OVER and broker is not None and broker.impairment:
            return self.hand_over(broker_id)
        if purpose is not BulkChangePurpose.LEAVE or broker is None or broker.is_active:
            return []
        probe("controller.sweep.inherited")
        session = self._sessions.get(broker_id)
        log_state = LogState.UNCLEAN_STOP if session is not None and session.has_failed_directory else LogState.CLEAN
        return self.leave(broker_id, log_state=log_state, reason=f"broker {broker_id} is not active")


def _can_take_over(partition: PartitionRegistration, broker_id: int, report: ReplicaReport) -> bool:
    """Whether a replica has all that the leader has committed. Otherwise, both have records that the other lacks."""
    if broker_id in partition.in_sync_replicas or broker_id in partition.eligible_leader_replicas:
        return True
    return report.holds_leader_log and (partition.move is None or broker_id in partition.move.original)
