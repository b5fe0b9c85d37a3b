"""Compares each replica's producer state with the batch headers in its log on disk.

`ProducerShadow` is a second implementation of the rule (the last five batches of the latest producer epoch; KIP-98), so
errors in the production implementation are detected too. The same pass compares the log's epoch history with the epochs
of its batches (KAFKA-15608: a derived file must match the log).

These differences are legal: producers that expired or were evicted, and batches below the log start offset. A snapshot
keeps such batches after retention deletes them, and a restart without a snapshot forgets them.
"""

from __future__ import annotations

from logcluster.broker.replication.partition import Partition
from logcluster.core.replication.producer_state import ProducerEntry
from logcluster.record.batch import BatchHeader
from logcluster_sim.invariants.context import Context, Seen, Watch
from logcluster_sim.invariants.history import Copy
from logcluster_sim.invariants.transactions import Transactions
from logcluster_sim.invariants.view import producer_entries


class Producers:
    """Checks producer-state-mismatch and epoch-history-disorder."""

    def __init__(self, context: Context, transactions: Transactions) -> None:
        self._context = context
        self._transactions = transactions

    def check(self, watch: Watch, seen: Seen, partition: Partition) -> None:
        """Read on to the log's end, and compare."""
        copy = seen.copy
        log = partition.log
        if copy.was_damaged or copy.excuse is not None:
            return
        walk = copy.shadow_walk
        walk.is_compacted = copy.history.is_compacted
        while walk.next_offset is None or walk.next_offset < log.log_end_offset:
            header = walk.next()
            if header is None:
                break
            copy.shadow.note(header)
            next_epoch = header.producer_epoch
            if header.is_control:
                next_epoch = self._transactions.note(copy, header, walk.bytes_of_last())
            elif self._transactions.prepared.concerns(copy.history.name, header):
                self._transactions.prepared.note(copy.history.name, header, walk.bytes_of_last())
            copy.transactions.note(header, next_epoch)
            self._check_epoch(watch, copy, partition, header)
        if walk.next_offset == log.log_end_offset:
            self._compare(watch, copy, partition)
            self._transactions.check_stable_offset(watch, seen, partition)

    def _check_epoch(self, watch: Watch, copy: Copy, partition: Partition, header: BatchHeader) -> None:
        log = partition.log
        if header.base_offset < max(log.log_start_offset, copy.last_start_offset):
            return  # a log start that was not checkpointed before a crash goes back; the history need not
        known = log.leader_epochs.epoch_at(header.base_offset)
        if known != header.leader_epoch:
            self._context.report(
                "epoch-history-disorder",
                (copy.history.key, watch.node_id),
                f"{copy.history.name} on {watch.name}: the batch at {header.base_offset} has epoch "
                f"{header.leader_epoch}, but the epoch history has {known}: {log.leader_epochs}",
            )

    def _compare(self, watch: Watch, copy: Copy, partition: Partition) -> None:
        producers = partition.producers
        entries = producer_entries(producers)
        if producers.expired_count or producers.evicted_count:
            copy.has_forgotten_producers = True
        for producer_id, (epoch, batches) in copy.shadow.entries.items():
            entry = entries.get(producer_id)
            stored = [batch for batch in batches if batch[3] >= copy.log_start_offset]
            if entry is None:
                if stored and not copy.has_forgotten_producers:
                    self._report(watch, copy, producer_id, f"unknown, but the log has epoch {epoch} {stored}")
                continue
            remembered = [tuple(batch) for batch in entry.batches]
            if stored and (entry.producer_epoch != epoch or not self._agree(copy, remembered, stored)):
                self._report(watch, copy, producer_id, f"{_text(entry)}, but the log has epoch {epoch} {stored}")
        if partition.log.log_start_offset == 0:
            for producer_id in entries:
                if producer_id not in copy.shadow.entries:
                    self._report(
                        watch, copy, producer_id, f"{_text(entries[producer_id])}, but the log has no batch from it"
                    )

    @staticmethod
    def _agree(copy: Copy, remembered: list[tuple[int, ...]], stored: list[tuple[int, int, int, int, int]]) -> bool:
        """Whether both say the same of the newest batches, of which `stored` are those not deleted.

        A producer that expired begins with an empty memory; one whose first batches were deleted may still be known
        whole, from memory or from a snapshot, or not at all, after a restart without one.
        """
        if remembered == stored:
            return True
        common = min(len(remembered), len(stored))
        is_same = remembered[len(remembered) - common :] == stored[len(stored) - common :]
        if copy.has_forgotten_producers:
            return is_same
        return is_same and copy.log_start_offset > 0 and len(remembered) > common

    def _report(self, watch: Watch, copy: Copy, producer_id: int, detail: str) -> None:
        self._context.report(
            "producer-state-mismatch",
            (copy.history.key, watch.node_id),
            f"{copy.history.name} on {watch.name}: producer {producer_id} is {detail}",
        )


def _text(entry: ProducerEntry) -> str:
    return f"tracked with epoch {entry.producer_epoch} {[tuple(batch) for batch in entry.batches]}"
