"""Checks of every run of the replication simulator.

A record is exposed when it is below a leader's high watermark, so that it may have been read or acknowledged.

| finding | violation |
|---|---|
| acked-lost | an acknowledged record is missing from the log of a later leader |
| exposed-lost | an exposed but unacknowledged record is missing from the log of a later leader |
| exposed-changed | two replicas expose different records at one offset |
| acked-not-exposed | an acknowledged record is not below any high watermark |
| high-watermark-above-in-sync | a leader exposed a record that a member of the committed ISR does not store durably |
| in-sync-outside-maximal | the committed ISR has a member that the leader does not wait for |
| in-sync-lacks-exposed | a replica joined the committed ISR without all exposed records |
| move-lost-copies | a move or its cancellation left exposed records on fewer replicas than the minimum |
| eligible-lacks-exposed | during moves, a leader exposed a record that an eligible leader replica lacks |
| two-leaders | two brokers led in one leader epoch |
| high-watermark-regressed | the high watermark decreased within a leader epoch |
| latest-regressed | a leader reported a latest offset below what an earlier leader had exposed |
| truncated-exposed | a replica truncated exposed records of which it had correct copies |
| report-ahead | a follower reported more than it was sent |
| sequence-refused | the oldest batch of an idempotent producer was rejected as out of order |
| duplicate, reordered | a batch of an idempotent producer is in the log twice, or batches are out of sequence |
| producer-state | a replica's producer state differs from a replay of its log |
| core-invariant | an internal invariant of a broker or the controller failed, or an error was not handled |
| no-progress | without faults, writes were not acknowledged or replicas did not converge in time |

With `flush.mode=async`, an unclean election may lose records. The checks then forget the records that its leader lacks.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.core.replication.leader import LeaderState
from logcluster.core.replication.producer_state import ProducerStates
from logcluster.model.errors import OffsetNotAvailable
from logcluster.record.batch import BatchHeader
from logcluster_sim.cores.controller_host import partition_of
from logcluster_sim.cores.log_view import describe_batches, value_of

if TYPE_CHECKING:
    from logcluster_sim.cores.replication_world import ReplicationWorld
    from logcluster_sim.cores.sim_broker import SimBroker

REPLICATION_FINDINGS: Final = (
    "acked-lost",
    "exposed-lost",
    "exposed-changed",
    "acked-not-exposed",
    "high-watermark-above-in-sync",
    "in-sync-outside-maximal",
    "in-sync-lacks-exposed",
    "move-lost-copies",
    "eligible-lacks-exposed",
    "two-leaders",
    "high-watermark-regressed",
    "latest-regressed",
    "truncated-exposed",
    "report-ahead",
    "sequence-refused",
    "duplicate",
    "reordered",
    "producer-state",
    "core-invariant",
    "no-progress",
)


class ReplicationChecks:
    """The global state of one run (exposed records, acknowledged records, leaders), and the checks against it."""

    def __init__(self, world: ReplicationWorld) -> None:
        self._world = world
        self._book = world.book
        self.exposed: dict[int, BatchHeader] = {}
        """By base offset, without gaps from the first one deleted on."""
        self.exposed_end = 0
        self.deleted_below = 0
        self._acked: set[int] = set()
        self._leaders: dict[int, int] = {}
        self._watermarks: dict[int, int] = {}
        self._latest: dict[int, int] = {}
        """By leader epoch: the largest answer to "latest"."""
        self._unclean_epoch = 0
        """Of the newest unclean election: what is said in earlier epochs no longer counts."""
        self.may_have_forgotten = False
        """Records were deleted, or lost in an unclean election: brokers may know less of producers than they told."""

    # -- exposure ------------------------------------------------------------------------------------------------

    def on_exposed(self, broker: SimBroker, leader: LeaderState, before: int) -> None:
        """A leader's high watermark moved."""
        high_watermark = broker.high_watermark
        if leader.leader_epoch < self._unclean_epoch:
            return
        known = self._watermarks.get(leader.leader_epoch, 0)
        if high_watermark < known:
            self._book.find(
                "high-watermark-regressed", f"broker {broker.broker_id}: high watermark {high_watermark} after {known}"
            )
        self._watermarks[leader.leader_epoch] = high_watermark
        self._compare(broker, before, high_watermark, is_leader=True)
        registration = self._world.controller.partition
        if registration is not None and registration.leader_epoch == leader.leader_epoch:
            self._check_held(broker, registration, high_watermark)
            if self._world.options.move_interval_ms:
                self._check_eligible(registration, high_watermark)
        try:
            latest = leader.latest_offset()
        except OffsetNotAvailable:
            self._book.probe("core.replication.latest_not_available")
            return
        epoch = leader.leader_epoch
        earlier = max((each for known, each in self._latest.items() if known < epoch), default=0)
        if latest < earlier:
            self._book.find("latest-regressed", f"broker {broker.broker_id}: latest offset {latest} after {earlier}")
        self._latest[epoch] = latest

    def on_follower_learned(self, broker: SimBroker, leader_epoch: int, before: int) -> None:
        """A follower's high watermark moved: what lies below it must be what was exposed."""
        high_watermark = broker.high_watermark
        if leader_epoch < self._unclean_epoch:
            return
        if high_watermark > self.exposed_end:
            self._book.find(
                "exposed-changed",
                f"follower {broker.broker_id}: high watermark {high_watermark} is beyond {self.exposed_end}",
            )
        self._compare(broker, before, high_watermark, is_leader=False)

    def _compare(self, broker: SimBroker, before: int, high_watermark: int, *, is_leader: bool) -> None:
        log = broker.log
        offset = max(before, log.log_start_offset)
        while offset < high_watermark:
            batch = log.batch_at(offset)
            if batch is None:
                self._book.find(
                    "exposed-changed", f"broker {broker.broker_id} exposes offset {offset}, which it does not have"
                )
                return
            known = self.exposed.get(batch.base_offset)
            if known is None and is_leader and batch.base_offset >= self.exposed_end:
                self.exposed[batch.base_offset] = batch
                self.exposed_end = batch.next_offset
            elif known != batch and batch.base_offset >= self.deleted_below:
                self._book.find("exposed-changed", f"{broker.broker_id}: {describe_batches([batch])}, not {known}")
                return
            offset = batch.next_offset

    def _holds(self, broker: SimBroker, offset: int) -> bool:
        """Whether a replica holds everything exposed below `offset`, as durably as the topic promises."""
        log = broker.log
        held = log.flushed_offset if self._world.options.is_synced else log.log_end_offset
        if held < offset:
            return False
        last = log.batch_at(offset - 1)
        return last is None or last.base_offset < self.deleted_below or self.exposed.get(last.base_offset) == last

    def _is_known(self, broker: SimBroker, image: MetadataImage) -> bool:
        """Whether the controller knows the broker's disk, and of the copy that it may have lost."""
        registered = image.brokers.get(broker.broker_id)
        if registered is None or registered.directory_id != broker.directory_id:
            return False
        return broker not in self._world.copies_lost or registered.broker_epoch == broker.broker_epoch

    def _check_held(self, leader: SimBroker, registration: PartitionRegistration, high_watermark: int) -> None:
        image = self._world.controller.committed
        for member in registration.in_sync_replicas:
            broker = self._world.brokers[member]
            if self._is_known(broker, image) and not self._holds(broker, high_watermark):
                self._book.find(
                    "high-watermark-above-in-sync",
                    f"{leader.broker_id} exposes {high_watermark}; {member} holds "
                    f"{broker.log.flushed_offset}/{broker.log.log_end_offset}; {registration}",
                )

    def _check_eligible(self, registration: PartitionRegistration, high_watermark: int) -> None:
        """A move changes the effective minimum, on which the guarantee of eligible leader replicas rests."""
        for member in registration.eligible_leader_replicas:
            broker = self._world.brokers[member]
            if self._is_known(broker, self._world.controller.committed) and not self._holds(broker, high_watermark):
                self._book.find("eligible-lacks-exposed", f"{member} of {registration}, {high_watermark} exposed")

    def _check_copies(self, before: PartitionRegistration, after: PartitionRegistration) -> None:
        """If the partition relied on a replica that it dropped, enough of the others must hold everything."""
        world = self._world
        relied_on = {*before.in_sync_replicas, *before.eligible_leader_replicas}
        if relied_on.issubset(after.replicas) or world.copies_lost or not world.options.is_synced:
            return
        holders = [member for member in after.replicas if self._holds(world.brokers[member], self.exposed_end)]
        if len(holders) < min(world.options.min_in_sync, after.replication_factor):
            self._book.find("move-lost-copies", f"only {holders} of {after} hold {self.exposed_end}; before: {before}")

    # -- the controller ------------------------------------------------------------------------------------------

    def on_image(self, before: MetadataImage, image: MetadataImage) -> None:
        """An entry was committed: look at who is in sync now."""
        registration = partition_of(image)
        earlier = partition_of(before)
        if registration is None or registration == earlier:
            return
        if earlier is not None:
            self._check_copies(earlier, registration)
        if registration.eligible_leader_replicas:
            self._book.probe("core.controller.eligible_leader_replicas")
        for member in registration.in_sync_replicas:
            if earlier is None or member in earlier.in_sync_replicas or registration.is_recovering:
                continue
            broker = self._world.brokers[member]
            if member == registration.leader_id or not self._is_known(broker, image):
                continue  # who is elected is judged when it leads
            if not self._holds(broker, self.exposed_end):
                self._book.find("in-sync-lacks-exposed", f"{member} of {registration}, {self.exposed_end} exposed")
        if registration.leader_id is not None:
            leader = self._world.brokers[registration.leader_id].leader
            if leader is not None and leader.leader_epoch == registration.leader_epoch:
                outside = [
                    member for member in registration.in_sync_replicas if member not in leader.maximal_in_sync_replicas
                ]
                if outside:
                    self._book.find("in-sync-outside-maximal", f"{outside} of {registration}; {leader.describe()}")

    def on_new_leader(self, broker: SimBroker, leader: LeaderState) -> None:
        """A broker begins to lead: it must hold everything that was exposed."""
        epoch = leader.leader_epoch
        if self._leaders.setdefault(epoch, broker.broker_id) != broker.broker_id:
            self._book.find(
                "two-leaders", f"epoch {epoch} has two leaders: {self._leaders[epoch]} and {broker.broker_id}"
            )
        current = self._world.controller.partition
        if current is None or current.leader_epoch != epoch:
            self._book.probe("core.replication.outdated_leader_began")
            return
        lost = self.missing(broker)
        end = broker.log.log_end_offset
        if leader.is_recovering and not self._world.options.is_synced:
            if lost or end < self.exposed_end:
                self._book.probe("core.replication.unclean_election_lost_records")
                self._forget(min([end, *(batch.base_offset for batch in lost[:1])]))
            self._unclean_epoch = epoch
            self._compare(broker, 0, broker.high_watermark, is_leader=True)
            return
        if end < self.exposed_end and not lost:  # all of it was deleted, yet its offsets must not be given out again
            self._book.find("exposed-lost", f"leader {broker.broker_id} epoch {epoch} ends at {end}")
        if not lost:
            return
        name = "acked-lost" if any(batch.base_offset in self._acked for batch in lost) else "exposed-lost"
        self._book.find(name, f"leader {broker.broker_id} epoch {epoch} lacks {describe_batches(lost[:5])}")

    def missing(self, broker: SimBroker) -> list[BatchHeader]:
        """What was exposed and is not in a replica's log."""
        log = broker.log
        below = max(log.log_start_offset, self.deleted_below)
        return [
            batch
            for batch in self.exposed.values()
            if batch.next_offset > below and log.batch_at(batch.base_offset) != batch
        ]

    def _forget(self, offset: int) -> None:
        for base_offset in [each for each in self.exposed if each >= offset]:
            del self.exposed[base_offset]
            self._acked.discard(base_offset)
        self.exposed_end = min(self.exposed_end, offset)
        self.deleted_below = min(self.deleted_below, offset)
        self._latest.clear()
        self.may_have_forgotten = True

    # -- replicas and producers ----------------------------------------------------------------------------------

    def on_truncated(self, broker: SimBroker, cut: list[BatchHeader]) -> None:
        """A follower cut its log."""
        self._book.probe("core.replication.truncated")
        rightly_held = [
            batch
            for batch in cut
            if batch.base_offset >= self.deleted_below and self.exposed.get(batch.base_offset) == batch
        ]
        if rightly_held:
            self._book.find(
                "truncated-exposed", f"broker {broker.broker_id} truncated {describe_batches(rightly_held[:5])}"
            )

    def check_producers(self, broker: SimBroker) -> None:
        """The producer state equals a replay of the log, as far as the log goes back."""
        partition = broker.partition
        if partition is None or broker.log.log_start_offset > 0:
            return
        known, expected = partition.producers, broker.log.replay_producers()
        if _summary(known, self._world) != _summary(expected, self._world):
            self._book.find("producer-state", f"{broker.broker_id}: {known.describe()}, not {expected.describe()}")

    def on_deleted(self, offset: int) -> None:
        """An operator deleted records below `offset`."""
        if offset > self.deleted_below:
            self.deleted_below = offset
            self.may_have_forgotten = True

    def on_acked(self, base_offset: int, value: int) -> None:
        """A producer was told that its batch is committed."""
        batch = self.exposed.get(base_offset)
        if batch is None and base_offset < self.deleted_below:
            return
        if batch is None or value_of(batch) != value:
            if self._unclean_epoch:
                return  # the answer was on its way when the record was lost
            self._book.find("acked-not-exposed", f"v{value} at {base_offset} is {batch}")
        self._acked.add(base_offset)

    def check_order(self, batches: list[BatchHeader]) -> None:
        """Each idempotent producer's batches are in the log once, in sequence."""
        values: dict[int, BatchHeader] = {}
        following: dict[int, int] = {}
        for batch in batches:
            if batch.producer_id < 0:
                continue
            if value_of(batch) in values:
                self._book.find("duplicate", describe_batches([values[value_of(batch)], batch]))
                continue
            values[value_of(batch)] = batch
            expected = following.get(batch.producer_id)
            if expected is not None and batch.base_sequence != expected:
                self._book.find("reordered", f"producer {batch.producer_id}: {batch}, expected sequence {expected}")
            following[batch.producer_id] = batch.base_sequence + batch.record_count


def _summary(producers: ProducerStates, world: ReplicationWorld) -> list[object]:
    return [
        (producer_id, entry.producer_epoch, entry.batches)
        for producer_id in world.producer_ids
        if (entry := producers.get(producer_id)) is not None
    ]
