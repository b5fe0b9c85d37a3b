"""Records decommissions and rebalances, and checks each step of the balancer against the current state. Pure.

The balancer (`broker.balance`) plans from an older image and from sizes that brokers report. Its decisions are
therefore only proposals: what is unsafe or outdated by now is skipped here, and the next plan takes it up again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from typing import Final

from logcluster.core.controller.balance_requests import (
    AdvanceBalance,
    BalanceRequest,
    DecommissionBroker,
    MoveStart,
    RebalanceCluster,
    Takeover,
)
from logcluster.core.controller.partitions import LiveBrokers, PartitionRules
from logcluster.core.controller.reassignments import abandon_replicas, cancel_move, check_target, start_move
from logcluster.core.controller.requests import RegisterBroker, Result
from logcluster.core.controller.sessions import BrokerSessions
from logcluster.core.controller.state import ControllerState
from logcluster.core.metadata.balance_intents import BalanceIntents, Decommission
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.records import (
    BalanceRecord,
    MetadataRecord,
    PartitionChangeRecord,
    UnregisterBrokerRecord,
)
from logcluster.core.metadata.registrations import PartitionRegistration, replica_hosts
from logcluster.model.balance import REUSE_HINT
from logcluster.model.errors import InvalidConfig, InvalidReplicaAssignment, InvalidRequest, NotFound
from logcluster.model.ids import TopicId
from logcluster.model.limits import BROKERS_MAX
from logcluster.model.moves import MoveOrigin, PartitionMove

_COMPLETED_MAX: Final = BROKERS_MAX
"""The number of completed decommissions that the metadata remembers."""


def is_given_up(partition: PartitionRegistration, image: MetadataImage) -> bool:
    """Return whether the partition is offline, and waits only for brokers whose data an operator has given up."""
    lost = lost_brokers(image)
    awaited = partition.eligible_leader_replicas or partition.last_known_leaders
    return partition.leader_id is None and not lost.isdisjoint(partition.replicas) and lost.issuperset(awaited)


def lost_brokers(image: MetadataImage) -> set[int]:
    """Return the offline brokers whose data an operator has given up."""
    return {
        broker_id
        for broker_id, decommission in image.balance.leaving.items()
        if decommission.allow_data_loss and broker_id in image.brokers and image.brokers[broker_id].is_fenced
    }


class Balancing:
    """Handles the requests of `balance_requests`. It reads the state and writes only to the sessions."""

    def __init__(self, state: ControllerState, sessions: BrokerSessions, *, trust_synced_logs: bool) -> None:
        self._state = state
        self._sessions = sessions
        self._trust_synced_logs = trust_synced_logs

    def handle(self, request: BalanceRequest) -> Result:
        """Decide a request.

        Raises:
            NotFound: there is no such broker.
            InvalidRequest: the request does not fit the state of the broker, or its throttle is negative.
        """
        if isinstance(request, AdvanceBalance):
            return Result(records=tuple(self._advance(request)), response=None)
        if (throttle := request.throttle_bytes_per_second or 0) < 0:
            raise InvalidRequest(f"the throttle must not be negative, but is {throttle}", hint="use 0 for no limit")
        records = self._rebalance(request) if isinstance(request, RebalanceCluster) else self._decommission(request)
        return Result(records=() if request.validate_only else tuple(records), response=None)

    def check_registration(self, request: RegisterBroker) -> None:
        """Raise `InvalidConfig` if the broker was decommissioned and still has the same disk."""
        past = self._state.image.balance.decommissions.get(request.broker_id)
        if past is not None and past.is_complete and past.directory_id == request.directory_id:
            raise InvalidConfig(f"broker {request.broker_id} was decommissioned", hint=REUSE_HINT, decommissioned=True)

    def note_cancellations(self, result: Result) -> Result:
        """Add a pause to an operator's request that cancels moves of the balancer, which would restart them."""
        image = self._state.image
        paused = set(image.balance.paused)
        for record in result.records:
            if isinstance(record, PartitionChangeRecord) and record.assignment is not None:
                before = image.partition(record.topic_id, record.partition)
                move = None if before is None else before.move
                if move is not None and record.assignment == (move.original, None):
                    paused.add(move.origin)
        pause = self._record(paused=frozenset(paused - {MoveOrigin.OPERATOR}))
        return replace(result, records=(*result.records, *pause))

    def _record(self, intents: BalanceIntents | None = None, *, paused: frozenset[MoveOrigin]) -> list[MetadataRecord]:
        """Return the record with the new intents, if they differ. A pause ends with the work that it pauses."""
        before = self._state.image.balance
        intents = intents or before
        if not intents.leaving:
            paused -= {MoveOrigin.DECOMMISSION}
        if not intents.is_rebalancing:
            paused -= {MoveOrigin.REBALANCE}
        intents = replace(intents, paused=paused)
        return [] if intents == before else [BalanceRecord(intents=intents)]

    def _rebalance(self, request: RebalanceCluster) -> list[MetadataRecord]:
        image = self._state.image
        intents, throttle = image.balance, request.throttle_bytes_per_second
        if request.cancel:
            was_canceled = intents.is_rebalancing or intents.is_rebalance_canceled
            after = replace(intents, is_rebalancing=False, is_rebalance_canceled=was_canceled)
            stopped = self._record(after, paused=intents.paused)
            return [*stopped, *self._cancel_where(lambda move: move.origin is MoveOrigin.REBALANCE)]
        if intents.is_rebalancing and (throttle is None or request.is_automatic):
            throttle = intents.rebalance_throttle_bytes_per_second
        known = frozenset(
            one
            for one, broker in replica_hosts(image.brokers).items()
            if broker.is_active or one in intents.known_brokers
        )
        after = replace(
            intents,
            is_rebalancing=True,
            is_rebalance_canceled=False,
            rebalance_throttle_bytes_per_second=throttle or 0,
            known_brokers=known,
        )
        paused = intents.paused if request.is_automatic else intents.paused & {MoveOrigin.DECOMMISSION}
        records = self._record(after, paused=paused)
        if request.throttle_bytes_per_second is not None and not request.is_automatic:
            records += self._throttle_where(lambda move: move.origin is MoveOrigin.REBALANCE, throttle or 0)
        return records

    def _decommission(self, request: DecommissionBroker) -> list[MetadataRecord]:
        intents, broker_id = self._state.image.balance, request.broker_id
        broker, earlier = self._state.broker(broker_id), intents.leaving.get(broker_id)
        if broker is None and broker_id not in intents.decommissions:
            raise NotFound(
                f"broker {broker_id} is not registered", hint="see `logcluster broker ls`", broker_id=broker_id
            )
        if broker is None and request.cancel:
            raise InvalidRequest(f"the decommission of broker {broker_id} is complete", hint=REUSE_HINT)
        if broker is None or (request.cancel and earlier is None):
            return []

        def is_its_move(move: PartitionMove) -> bool:
            return move.origin is MoveOrigin.DECOMMISSION and broker_id in move.removing

        others = {other: one for other, one in intents.decommissions.items() if other != broker_id}
        if request.cancel:
            stopped = self._record(replace(intents, decommissions=others), paused=intents.paused)
            return [*stopped, *self._cancel_where(is_its_move)]
        if request.allow_data_loss and not broker.is_fenced:
            raise InvalidRequest(
                f"broker {broker_id} is running, so its data can be moved and need not be given up",
                hint="repeat the request without allowing data loss",
            )
        # During a replacement, the quorum has one voter more than it should keep.
        voter_count = next((one.voter_count for one in intents.leaving.values()), request.voter_count)
        intent = earlier or Decommission(directory_id=broker.directory_id, voter_count=voter_count)
        intent = replace(intent, allow_data_loss=intent.allow_data_loss or request.allow_data_loss)
        throttled: list[MetadataRecord] = []
        if request.throttle_bytes_per_second is not None:
            intent = replace(intent, throttle_bytes_per_second=request.throttle_bytes_per_second)
            throttled = self._throttle_where(is_its_move, request.throttle_bytes_per_second)
        after = replace(intents, decommissions={**others, broker_id: intent})
        return [*self._record(after, paused=intents.paused - {MoveOrigin.DECOMMISSION}), *throttled]

    def _moving_where(self, is_chosen: Callable[[PartitionMove], bool]) -> Iterator[PartitionRegistration]:
        for key in self._state.moving_keys():
            partition = self._state.image.partition(*key)
            if partition is not None and partition.move is not None and is_chosen(partition.move):
                yield partition

    def _cancel_where(self, is_chosen: Callable[[PartitionMove], bool]) -> list[MetadataRecord]:
        live = self._live()
        return [record for one in self._moving_where(is_chosen) if (record := self._cancel(one, live)) is not None]

    def _cancel(self, partition: PartitionRegistration, live: LiveBrokers) -> PartitionChangeRecord | None:
        """A move that cannot be canceled safely is left to complete."""
        with suppress(InvalidReplicaAssignment):
            return cancel_move(partition, live=live, rules=self._rules(partition.topic_id))
        return None

    def _throttle_where(self, is_chosen: Callable[[PartitionMove], bool], throttle: int) -> list[MetadataRecord]:
        live = self._live()
        records = (
            start_move(
                one,
                one.move.target,
                live=live,
                rules=self._rules(one.topic_id),
                throttle_bytes_per_second=throttle,
                origin=one.move.origin,
            )
            for one in self._moving_where(is_chosen)
            if one.move is not None
        )
        return [record for record in records if record is not None]

    def _advance(self, request: AdvanceBalance) -> Iterator[MetadataRecord]:
        image, live = self._state.image, self._live()
        changes = [self._start(start, live) for start in request.starts]
        changes += [self._take_over(takeover, live) for takeover in request.takeovers]
        for key in request.cancels:
            partition = image.partition(*key)
            if (
                partition is not None
                and partition.move is not None
                and partition.move.origin is not MoveOrigin.OPERATOR
            ):
                changes.append(self._cancel(partition, live))
        yield from {(one.topic_id, one.partition): one for one in changes if one is not None}.values()
        intents = image.balance
        decommissions = dict(intents.decommissions)
        for broker_id in intents.leaving.keys() & set(request.returned):
            decommissions[broker_id] = replace(decommissions[broker_id], allow_data_loss=False)
        if request.removed in intents.leaving and not self._state.hosted_count(request.removed):
            yield from self._remove(request.removed, decommissions)
        after = replace(
            intents,
            decommissions=decommissions,
            is_rebalancing=intents.is_rebalancing and not request.ends_rebalance,
            known_brokers=intents.known_brokers - {request.removed},
        )
        yield from self._record(after, paused=intents.paused)

    def _remove(self, broker_id: int, decommissions: dict[int, Decommission]) -> Iterator[MetadataRecord]:
        directory_id = decommissions.pop(broker_id).directory_id
        if (broker := self._state.broker(broker_id)) is not None:
            directory_id = broker.directory_id
            self._sessions.forget(broker_id)
            yield UnregisterBrokerRecord(broker_id=broker_id, broker_epoch=broker.broker_epoch)
        decommissions[broker_id] = Decommission(directory_id=directory_id, is_complete=True)
        for oldest in [other for other, one in decommissions.items() if one.is_complete][:-_COMPLETED_MAX]:
            del decommissions[oldest]

    def _start(self, start: MoveStart, live: LiveBrokers) -> PartitionChangeRecord | None:
        image = self._state.image
        partition = image.partition(start.topic_id, start.partition)
        if partition is None or partition.move is not None or partition.replicas != start.original:
            return None
        if partition.leader_id is None or not self._is_wanted(start):
            return None
        with suppress(InvalidReplicaAssignment):
            check_target(partition, start.target, image.brokers, full=self._sessions.full)
            return start_move(
                partition,
                start.target,
                live=live,
                rules=self._rules(start.topic_id),
                throttle_bytes_per_second=start.throttle_bytes_per_second,
                origin=start.origin,
            )
        return None

    def _is_wanted(self, start: MoveStart) -> bool:
        intents = self._state.image.balance
        if start.origin is MoveOrigin.DECOMMISSION and intents.leaving.keys().isdisjoint(start.original):
            return False
        if start.origin is MoveOrigin.REBALANCE and not intents.is_rebalancing:
            return False
        return start.origin not in intents.paused

    def _take_over(self, takeover: Takeover, live: LiveBrokers) -> PartitionChangeRecord | None:
        image, leader_id = self._state.image, takeover.broker_id
        partition = image.partition(takeover.topic_id, takeover.partition)
        if partition is None or not is_given_up(partition, image) or leader_id not in live.able_to_lead(partition):
            return None
        # The replication factor is kept: the planner replaces the remaining lost replicas by ordinary moves.
        replicas = partition.replicas if partition.move is None else partition.move.original
        if leader_id not in replicas:
            replaced = next((member for member in replicas if member in lost_brokers(image)), replicas[0])
            replicas = tuple(leader_id if member == replaced else member for member in replicas)
        record = abandon_replicas(partition, replicas, live=live, rules=self._rules(partition.topic_id))
        return replace(record, leader_id=leader_id, in_sync_replicas=(leader_id,))

    def _live(self) -> LiveBrokers:
        return LiveBrokers.of(self._state.image.brokers, self._sessions)

    def _rules(self, topic_id: TopicId) -> PartitionRules:
        return PartitionRules.of(self._state.config_of(topic_id), trust_synced_logs=self._trust_synced_logs)
