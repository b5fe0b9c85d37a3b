"""Checks moves: the ISR that they leave, and when a broker may and must delete a replica's files (P1, P8).

Deletions are observed on the disk, so the check does not depend on the code that decides them. These cases are legal:

- A broker deletes a log late, when a move is already adding it again. The new replica starts from nothing.
- A power loss brings back a deleted log. The next process deletes it again, or verifies it by leader epoch.
"""

from __future__ import annotations

from functools import partial

from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.storage.checkpoints import PartitionMetadata
from logcluster.storage.set_aside import DELETED_MARK, marked_log
from logcluster_sim.invariants.context import Context
from logcluster_sim.invariants.history import Copy
from logcluster_sim.invariants.view import PartitionKey, stored_names, watch_deletions


class Moves:
    """Checks move-below-min-isr and replica-deleted-early, and finds the files that removed replicas left behind."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._disks: dict[int, object] = {}
        self.deleted: list[Copy] = []
        """Deletions that are not checked yet, because the commit that caused them may be in the same event."""

    def follow_disks(self) -> None:
        """Observe the deletions on every disk, also on a replaced one."""
        for machine in self._context.world.nodes.values():
            if self._disks.get(machine.node_id) is not machine.disk:
                self._disks[machine.node_id] = machine.disk
                watch_deletions(machine.disk, partial(self._on_deletion, machine.node_id))

    def _on_deletion(self, node_id: int, directory: str) -> None:
        for copy in self._context.copies_on(node_id):
            if copy.directory == directory:
                copy.is_deleted = True
                self.deleted.append(copy)

    def check_deletions(self) -> None:
        """replica-deleted-early: a deleted log was not a replica, or an adding replica on which nothing relies."""
        deleted, self.deleted = self.deleted, []
        for copy in deleted:
            partition = self._context.image.partition(*copy.history.key)
            if partition is None or copy.node_id not in partition.replicas:
                continue
            counted = (*partition.in_sync_replicas, *partition.eligible_leader_replicas, *partition.last_known_leaders)
            if partition.move is None or copy.node_id not in partition.move.adding or copy.node_id in counted:
                self._context.report(
                    "replica-deleted-early",
                    (copy.history.key, copy.node_id),
                    f"{copy.history.name}: node {copy.node_id} deleted its log, but the committed state is {partition}",
                )

    def on_change(self, image: MetadataImage, before: PartitionRegistration, after: PartitionRegistration) -> None:
        """move-below-min-isr: a change that removes in-sync replicas leaves enough of them."""
        removed = [member for member in before.replicas if member not in after.replicas]
        key = PartitionKey(after.topic_id, after.partition)
        for member in removed:
            self._context.removed_in_epoch[key, member] = after.leader_epoch
        if not any(member in before.in_sync_replicas for member in removed):
            return
        topic = image.topics[after.topic_id]
        required = min(topic.settings.min_insync_replicas, after.replication_factor)
        if len(after.in_sync_replicas) < required:
            self._context.report(
                "move-below-min-isr",
                (key, after.partition_epoch),
                f"{topic.name}-{after.partition}: removing nodes {removed} changed the ISR from "
                f"{before.in_sync_replicas} to {after.in_sync_replicas}, but the minimum is {required}",
            )

    def leftovers(self) -> list[str]:
        """The directories that running nodes still have of partitions that were moved away from them."""
        found = []
        for watch in self._context.watches.values():
            for name in stored_names(watch.machine.disk, watch.node.logs.directory, durable=False):
                deleted = marked_log(name, DELETED_MARK)
                metadata = deleted or PartitionMetadata.from_directory_name(name)
                if metadata is None:
                    continue
                partition = self._context.image.partition(metadata.topic_id, metadata.topic_partition.partition)
                if partition is not None and (watch.node_id not in partition.replicas or deleted is not None):
                    found.append(f"{watch.name} still has {name}; the replicas are {list(partition.replicas)}")
        return found
