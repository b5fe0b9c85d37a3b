"""Runs all invariants as one observer of a world. After every event it checks the process that ran for changes.

Per event, it compares a few attributes of the hosted replicas and passes any change to the relevant invariants. Where
`assignments` can tell which replicas were written to, it skips the others. Expensive checks run at checkpoints and when
a node starts or stops.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from logcluster.broker.replication.partition import Partition
from logcluster.core.metadata.image import MetadataImage
from logcluster.model.ids import TopicId
from logcluster_sim import partition_work, record_work
from logcluster_sim.findings import Finding
from logcluster_sim.invariants import assignments
from logcluster_sim.invariants.context import Context, Seen, Watch
from logcluster_sim.invariants.coordinators import Coordinators
from logcluster_sim.invariants.deletions import Deletions
from logcluster_sim.invariants.disk_space import DiskSpace
from logcluster_sim.invariants.durability import REFETCHED, SET_ASIDE, Durability
from logcluster_sim.invariants.election import Election
from logcluster_sim.invariants.exhaustion import Exhaustion
from logcluster_sim.invariants.history import CommitListener
from logcluster_sim.invariants.loop_work import LoopWork
from logcluster_sim.invariants.metadata import Metadata
from logcluster_sim.invariants.moves import Moves
from logcluster_sim.invariants.producers import Producers
from logcluster_sim.invariants.queues import Queues
from logcluster_sim.invariants.quorum import Quorum
from logcluster_sim.invariants.replication import Replication
from logcluster_sim.invariants.storage import Storage
from logcluster_sim.invariants.transactions import Transactions
from logcluster_sim.invariants.view import (
    NodeView,
    PartitionKey,
    WorldView,
    active_term_of,
    damaged_logs,
    raft_state,
)


class Invariants:
    """Implements `world.Observer`. It must be created before the world runs.

    Args:
        world: only read, except that the methods that damage disks are wrapped with a listener.
        on_finding: called with every violation, within the event that caused it. It may raise to stop the run.
    """

    def __init__(self, world: WorldView, on_finding: Callable[[Finding], None] = lambda finding: None) -> None:
        context = self._context = Context(world, on_finding)
        self._world = world
        self._durability = Durability(context)
        self._replication = Replication(context, self._durability)
        self._election = Election(context)
        self.moves = Moves(context)
        self._metadata = Metadata(context, self._durability, self._election, self.moves)
        self._quorum = Quorum(context, self._metadata)
        self._transactions = Transactions(context)
        self._producers = Producers(context, self._transactions)
        self._storage = Storage(context)
        self._coordinators = Coordinators(context)
        self._deletions = Deletions(context)
        self._disk_space = DiskSpace(context)
        self.exhaustion = Exhaustion(context)
        self.loop_work = LoopWork(context)
        self.queues = Queues(context)
        self._watches = context.watches
        self._watch_by_process: dict[object, Watch] = {}
        self._positions: dict[object, tuple[Watch, int]] = {}
        """The row of each hosted partition, of its replica and of its log."""
        self._knows_assignments = False
        self._follow_disks()

    def excuse_leaders(self, topic_id: TopicId) -> None:
        """Allow the topic's leaders to lack committed records, as after an unclean election."""
        for key, history in self._context.histories.items():
            history.is_tainted = history.is_tainted or key.topic_id == topic_id

    def excuse_weak_topics(self) -> None:
        """Allow the same for topics that may have had their only durable copy on one disk, which went back in time."""
        for history in self._context.histories.values():
            if history.was_async or history.holders_required == 1:
                history.is_tainted = history.is_void = True

    def _follow_disks(self) -> None:
        self._durability.follow_disks()
        self.moves.follow_disks()
        self.loop_work.follow_disks()

    @contextmanager
    def counting(self) -> Iterator[None]:
        """The block in which work is counted; without it, no turn is too long, and every event compares every replica.

        It must be entered before the world runs.
        """
        with (
            record_work.counted(self.loop_work.spend),
            partition_work.counted(self.loop_work.spend),
            self._deletions.noting_requests(),
            assignments.reported(self._on_assignment) as self._knows_assignments,
        ):
            try:
                yield
            finally:
                self._knows_assignments = False

    @property
    def context(self) -> Context:
        """The shared state, for the invariants of optional workloads."""
        return self._context

    @property
    def findings(self) -> list[Finding]:
        """Everything found so far, in order."""
        return self._context.findings

    @property
    def image(self) -> MetadataImage:
        """The newest committed metadata."""
        return self._context.image

    def listen(self, on_commit: CommitListener) -> None:
        """Pass every committed batch to `on_commit`. Call it before the world runs."""
        self._context.on_commit = on_commit

    def note_damage(self, node_id: int, path: str) -> None:
        """A file of a node was damaged by other means than the methods of `SimulatedDisk`."""
        self._durability.note_damage(node_id, path)

    # -- Observer -------------------------------------------------------------------------------------------------

    def after_event(self, process: object | None) -> None:
        """Look at the node whose process has just run a callback."""
        watch = self._watch_by_process.get(process)
        if watch is None or watch.machine.process is not process:
            return  # not a node, or one that is starting: nothing of it is complete yet
        raft = watch.raft
        if raft is not None and (
            raft.commit_index != watch.commit_index
            or raft.role is not watch.role
            or raft.hard_state is not watch.hard_state
        ):
            self._quorum.on_change(watch, raft)
        if self.moves.deleted:
            self.moves.check_deletions()
        node = watch.node
        logs = node.logs
        if len(logs.quarantined) != watch.damaged_count:
            watch.damaged_count = len(logs.quarantined)
            self._durability.note_set_aside(watch.machine)
        if [*watch.hosted.values()] != watch.partitions:
            self._align(watch)
        if watch.assigned or not self._knows_assignments:
            self._compare_rows(watch)
        if node.loader.image is not watch.image:
            self._on_broker_image(watch)
        controller = node.controller
        if controller is not None and (
            controller.committed is not watch.committed or active_term_of(node) is not watch.active_term
        ):
            self._on_controller(watch)
        watch.room = logs.space.room
        self.queues.after_event(watch)

    def on_node_running(self, node: NodeView) -> None:
        """A process of a node has come up: from here on it is looked at."""
        running = node.node
        if running is None:
            return
        self._follow_disks()
        self._durability.on_node_running(node)
        self._end_watch(node)
        watch = self._watches[node.node_id] = Watch(node, running, raft_state(running))
        self._watch_by_process[watch.process] = watch
        watch.damaged_count = len(damaged_logs(running))
        self.after_event(node.process)

    def on_node_down(self, node: NodeView, *, power_loss: bool) -> None:
        """A process of a node has gone; its disk is about to forget what it may."""
        self._end_watch(node)
        self.exhaustion.check_node(node)
        self._durability.on_node_down(node, power_loss=power_loss)

    def at_checkpoint(self) -> None:
        """Look at everything."""
        self._follow_disks()
        for watch in list(self._watches.values()):
            self.exhaustion.check_node(watch.machine)
            self._storage.check_node(watch)
            self._coordinators.check_node(watch)
            self.queues.check_node(watch)
            for row in self._align(watch):
                self._look_closely(watch, row, row.partition)
        self._transactions.check_coordinators()
        self._transactions.prepared.check()
        self._durability.check_all()

    def check_at_rest(self) -> list[Finding]:
        """At the end of a run, when faults are healed and replicas had time to catch up.

        Returns what is found now; `on_finding` is called with it, too.
        """
        known = len(self.findings)
        self.at_checkpoint()
        self._storage.check_at_rest()
        self._coordinators.check_at_rest()
        return self.findings[known:]

    # -- changes --------------------------------------------------------------------------------------------------

    def _on_assignment(self, instance: object) -> None:
        found = self._positions.get(instance)
        if found is not None:
            found[0].assigned.add(found[1])

    def _compare_rows(self, watch: Watch) -> None:
        rows = watch.rows
        positions = sorted(watch.assigned) if self._knows_assignments else range(len(rows))
        watch.assigned.clear()
        watch.compared.update(positions)
        for position in positions:
            row = rows[position]
            if (
                row.replica.high_watermark != row.high_watermark
                or row.log.log_end_offset != row.log_end_offset
                or row.log.log_start_offset != row.log_start_offset
                or row.partition.role is not row.role
            ):
                self._changed(watch, row, row.partition)

    def _end_watch(self, node: NodeView) -> None:
        watch = self._watches.pop(node.node_id, None)
        if watch is not None:
            del self._watch_by_process[watch.process]
            self._forget_positions(watch)

    def _forget_positions(self, watch: Watch) -> None:
        for row in watch.rows:
            for instance in (row.partition, row.replica, row.log):
                self._positions.pop(instance, None)

    def _align(self, watch: Watch) -> list[Seen]:
        """Other replicas are hosted than before: forget those that are gone, begin with those that are new."""
        partitions = [*watch.hosted.values()]
        if partitions == watch.partitions:
            return watch.rows
        self._forget_positions(watch)
        known = {row.partition.topic_id_partition: row for row in watch.rows}
        watch.rows = []
        for key, partition in watch.hosted.items():
            row = known.get(key)
            watch.rows.append(
                row if row is not None and row.partition is partition else self._begin(watch, key, partition)
            )
        for position, row in enumerate(watch.rows):
            self._positions |= dict.fromkeys((row.partition, row.replica, row.log), (watch, position))
        watch.partitions = partitions
        watch.assigned, watch.compared = set(range(len(partitions))), set(range(len(partitions)))
        return watch.rows

    def _begin(self, watch: Watch, key: PartitionKey, partition: Partition) -> Seen:
        copy, is_new = self._context.adopt(watch, key, partition)
        if copy.excuse == SET_ASIDE and not is_new:
            copy.was_damaged = False
            copy.begin(watch.machine.disk, partition.log.directory)
            copy.forgive(REFETCHED)
        seen = Seen(partition, copy)
        copy.log = partition.log
        is_excused = copy.excuse is not None or copy.history.is_tainted
        has_lost = partition.log.log_end_offset < copy.durable_to
        if has_lost and not is_excused and not self._context.is_deleted_below(key, copy.durable_to):
            self._context.report(
                "restart-lost-records",
                (key, watch.node_id),
                f"{partition.topic_partition}: the log of {watch.name} ends at {partition.log.log_end_offset}, but "
                f"its disk has committed records up to {copy.durable_to}",
            )
        self._changed(watch, seen, partition)
        return seen

    def _changed(self, watch: Watch, seen: Seen, partition: Partition) -> None:
        """Something of a replica is not as it was; order matters: first what was lost, then who leads, then how far."""
        log_end_offset = partition.log.log_end_offset
        if log_end_offset < seen.log_end_offset:
            self._replication.on_truncated(watch, seen, partition)
        elif log_end_offset > seen.log_end_offset:
            self._disk_space.on_growth(watch, partition, seen)
        if partition.role is not seen.role:
            self._election.on_role(watch, seen, partition)
            if partition.leader is not None:
                self._producers.check(watch, seen, partition)
            self._storage.check_partition(watch, partition)
        if (
            partition.high_watermark != seen.high_watermark
            or partition.leader is not seen.leader
            or log_end_offset < seen.log_end_offset
        ):
            self._replication.on_high_watermark(watch, seen, partition)
        self._replication.check_bounds(watch, seen, partition)
        self._deletions.on_change(watch, seen, partition)
        seen.log_start_offset = partition.log.log_start_offset
        seen.high_watermark = partition.high_watermark
        seen.log_end_offset = log_end_offset
        seen.role = partition.role
        seen.leader = partition.leader

    def _on_broker_image(self, watch: Watch) -> None:
        before, image = watch.image, watch.node.loader.image
        watch.image = image
        self._metadata.on_image(watch, before, image, "broker")
        self._metadata.check_topics(watch, image)

    def _on_controller(self, watch: Watch) -> None:
        controller = watch.node.controller
        assert controller is not None
        before, committed = watch.committed, controller.committed
        if committed is not before:
            watch.committed = committed
            self._metadata.on_image(watch, before, committed, "controller")
        active_term = active_term_of(watch.node)
        if active_term is not watch.active_term:
            watch.active_term = active_term
            if active_term is not None:
                self._election.on_active_term(watch, active_term)

    def _look_closely(self, watch: Watch, seen: Seen, partition: Partition) -> None:
        copy = seen.copy
        self._context.note_flush_mode(copy.history, partition)
        if partition.leader is not None:
            self._replication.check_maximal_set(watch, copy, partition.leader)
        self._storage.check_partition(watch, partition)
        if partition.log.failure is None:
            self._producers.check(watch, seen, partition)
        if partition.leader is None:
            self._replication.check_follower(watch, copy, partition)
