"""Compares the transactions in partition logs with the state of their leaders and coordinators.

Markers are read from the stored bytes by the pass that tracks a copy's producers (`producers`). They are compared with
what the leader exposes to read_committed consumers. Every open transaction in a partition must be known to its
coordinator, or it will never complete (KIP-664, KAFKA-14402).
"""

from __future__ import annotations

from typing import Any, NamedTuple

from logcluster.broker.replication.partition import Partition
from logcluster.core.metadata.image import MetadataImage
from logcluster.model.errors import CorruptMessage
from logcluster.model.internal_topics import TRANSACTION_TOPIC
from logcluster.node.components.transactions import Transactions as TransactionsComponent
from logcluster.record.batch import BatchHeader
from logcluster.record.control import ControlType, read_marker
from logcluster.record.restored import RESTORED_PRODUCER_ID_MIN
from logcluster_sim.invariants.context import Context, Seen, Watch
from logcluster_sim.invariants.history import Copy
from logcluster_sim.invariants.prepared import PreparedRecordCheck
from logcluster_sim.invariants.view import PartitionKey


class _Marker(NamedTuple):
    """The first observed marker of a transaction, and its partition."""

    outcome: ControlType
    partition: str


class Transactions:
    """Checks marker-disagreement, undecided-records-served and orphaned-transaction."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._markers: dict[tuple[int, int, int], _Marker] = {}
        """By producer id, epoch and number, of every log."""
        self.prepared = PreparedRecordCheck(context)

    def note(self, copy: Copy, header: BatchHeader, batch: bytes) -> int:
        """A marker stands in a log: all logs must say the same of its transaction.

        Returns:
            The epoch below which its producer has ended all.
        """
        try:
            marker = read_marker(batch, header)
        except CorruptMessage:
            return header.producer_epoch  # damage that nobody has read yet
        if marker is None:
            return header.producer_epoch
        if marker.producer_id >= RESTORED_PRODUCER_ID_MIN:
            copy.transactions.end_below(marker.stable_offset, marker.offset)
            return marker.next_epoch  # a promotion's markers do not tell the transactions of one epoch apart
        name = copy.history.name
        key = (marker.producer_id, marker.producer_epoch, marker.number)
        known = self._markers.setdefault(key, _Marker(marker.control_type, name))
        if known.outcome != marker.control_type:
            self._context.report(
                "marker-disagreement",
                key,
                f"producer {key[0]}, marker epoch {key[1]}: {known.outcome.name} in {known.partition}, "
                f"{marker.control_type.name} in {name}",
            )
        return marker.next_epoch

    def check_stable_offset(self, watch: Watch, seen: Seen, partition: Partition) -> None:
        """A leader serves nothing as committed that is undecided; its log was read to the end."""
        if partition.leader is None:
            return
        served = partition.replica.last_stable_offset
        # Its own high watermark may be an old one that it began with after a crash; what it knew before, it knows.
        committed = max(partition.high_watermark, seen.copy.history.end_offset)
        stable_offset = max(seen.copy.transactions.stable_offset(committed), seen.copy.log_start_offset)
        if served > stable_offset:
            self._context.report(
                "undecided-records-served",
                (seen.copy.history.key, watch.node_id),
                f"{seen.copy.history.name} on {watch.name}: read_committed consumers can read up to {served}, but a "
                f"transaction is undecided from offset {stable_offset}",
            )

    def check_coordinators(self) -> None:
        """Every transaction that is open where a partition is led now has a coordinator that will end it."""
        known = self._known_to_coordinators()
        if known is None:
            return
        image = self._context.image
        for watch in self._context.watches.values():
            for key, partition in watch.hosted.items():
                registration = image.partition(*key)
                if partition.leader is None or registration is None:
                    continue
                if (registration.leader_id, registration.leader_epoch) != (watch.node_id, partition.leader_epoch):
                    continue
                for producer_id, transaction in partition.replica.producers.transactions.open.items():
                    is_copied = producer_id >= RESTORED_PRODUCER_ID_MIN  # a follower or a promotion ends it
                    if is_copied or key in known.get((producer_id, transaction.producer_epoch), ()):
                        continue
                    self._context.report(
                        "orphaned-transaction",
                        (key, producer_id),
                        f"{partition.topic_partition} on {watch.name}: producer {producer_id} epoch "
                        f"{transaction.producer_epoch} has an open transaction from offset {transaction.first_offset} "
                        "that no coordinator will complete",
                    )

    def _known_to_coordinators(self) -> dict[tuple[int, int], tuple[PartitionKey, ...]] | None:
        """Partitions by producer id and epoch of every transaction that is not ended everywhere.

        None: some coordinator is not there, or does not know yet what it has to end.
        """
        image = self._context.image
        topic = image.topic_by_name(TRANSACTION_TOPIC)
        if topic is None:
            return {}
        known: dict[tuple[int, int], tuple[PartitionKey, ...]] = {}
        for number in topic.partitions:
            shard = self._serving_shard(image, number)
            if shard is None:
                return None
            for held in shard.held.values():
                # One that continues another may have begun where that one was.
                for transaction in (held.entity.open if held.entity.is_ending else None, held.entity.current):
                    if transaction is not None:
                        known[transaction.producer[:2]] = transaction.partitions
        return known

    def _serving_shard(self, image: MetadataImage, number: int) -> Any:
        topic = image.topic_by_name(TRANSACTION_TOPIC)
        assert topic is not None
        registration = topic.partitions[number]
        watch = None if registration.leader_id is None else self._context.watches.get(registration.leader_id)
        coordinator = None if watch is None else watch.node.components.find(TransactionsComponent)
        if coordinator is None:
            return None
        for shard in coordinator.runtime.shards:
            if shard.index == number and shard.state == "active" and shard.epoch == registration.leader_epoch:
                return shard
        return None
