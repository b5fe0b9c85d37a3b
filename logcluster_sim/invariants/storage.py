"""Runs the self-checks of components, and compares the bytes of replicas at rest."""

from __future__ import annotations

from collections.abc import Callable

from logcluster.broker.replication.partition import Partition
from logcluster.model.invariants import InvariantViolation
from logcluster.record.batch import decode_records, read_header
from logcluster_sim.invariants.context import Context, Watch
from logcluster_sim.invariants.history import Copy
from logcluster_sim.invariants.stored_log import StoredLogWalk
from logcluster_sim.invariants.view import active_term_of, log_failure


class Storage:
    """Checks core-check and replicas-differ-at-rest."""

    def __init__(self, context: Context) -> None:
        self._context = context

    def check_partition(self, watch: Watch, partition: Partition) -> None:
        """The checks of log, role and producers; a log that failed is no longer in order, and not used."""
        if log_failure(partition) is not None:
            return
        subject = f"{partition.topic_partition} on {watch.name}"
        self._run(subject, partition.log.check)
        self._run(subject, partition.check)

    def check_node(self, watch: Watch) -> None:
        """The checks of the voter and of the active controller's state."""
        if watch.raft is not None:
            self._run(f"voter of {watch.name}", watch.raft.check)
        active_term = active_term_of(watch.node)
        if active_term is not None:
            self._run(f"controller on {watch.name}", active_term.controller.check)

    def _run(self, subject: str, check: Callable[[], None]) -> None:
        try:
            check()
        except InvariantViolation as violation:
            self._context.report("core-check", subject, f"{subject}: {violation}")

    def check_at_rest(self) -> None:
        """replicas-differ-at-rest: what in-sync replicas hold, from the latest log start to the earliest end.

        Segments may begin at different offsets on different replicas (each rolls by its own clock and by what one
        append brought), so that batches are compared and not files. Damage that nobody has read yet is left out: a
        batch whose checksum is wrong, and a copy that was damaged on purpose. Of compacted topics each replica has
        removed what it could so far; there the newest value of every key is compared.
        """
        for key, copies in self._context.copies.items():
            registration = self._context.image.partition(*key)
            if registration is None:
                continue
            held = [
                copies[node_id]
                for node_id in registration.in_sync_replicas
                if node_id in copies and not copies[node_id].was_damaged and copies[node_id].excuse is None
            ]
            if len(held) > 1:
                self._compare(held)

    def _compare(self, copies: list[Copy]) -> None:
        if copies[0].history.is_compacted:
            self._compare_values(copies)
            return
        first = copies[0]
        end = first.history.end_offset
        expected = _batches(first, end)
        for copy in copies[1:]:
            start = max(first.log_start_offset, copy.log_start_offset)
            found = _batches(copy, end)
            for offset in sorted({*expected, *found}):
                if offset >= start and expected.get(offset) != found.get(offset):
                    self._context.report(
                        "replicas-differ-at-rest",
                        (copy.history.key, copy.node_id),
                        f"{copy.history.name}: nodes {first.node_id} and {copy.node_id} differ at offset {offset}: "
                        f"{_brief(expected.get(offset))} and {_brief(found.get(offset))}",
                    )
                    break

    def _compare_values(self, copies: list[Copy]) -> None:
        start = max(copy.log_start_offset for copy in copies)
        expected = _newest_values(copies[0], start)
        for copy in copies[1:]:
            found = _newest_values(copy, start)
            wrong = sorted(key for key in {*expected, *found} if expected.get(key) != found.get(key))
            if wrong:
                self._context.report(
                    "replicas-differ-at-rest",
                    (copy.history.key, copy.node_id),
                    f"{copy.history.name}: nodes {copies[0].node_id} and {copy.node_id} differ in the latest values "
                    f"of {len(wrong)} keys (first: {wrong[0]!r})",
                )


def _newest_values(copy: Copy, start_offset: int) -> dict[bytes, bytes]:
    """What a reader of a copy from `start_offset` on ends up with."""
    values: dict[bytes, bytes] = {}
    for batch in _batches(copy, copy.history.end_offset).values():
        if read_header(batch).is_control:
            continue
        for record in decode_records(batch, check_crc=False):
            if record.key is None or record.offset < start_offset:
                continue
            if record.value is None:
                values.pop(record.key, None)
            else:
                values[record.key] = record.value
    return values


def _batches(copy: Copy, end_offset: int) -> dict[int, bytes]:
    """Every batch of a copy below `end_offset`, by base offset."""
    walk = StoredLogWalk(copy.disk, copy.directory, durable=False)
    walk.is_compacted = copy.history.is_compacted
    batches: dict[int, bytes] = {}
    while walk.next_offset is None or walk.next_offset < end_offset:
        header = walk.next()
        if header is None:
            break
        batches[header.base_offset] = walk.bytes_of_last()
    return batches


def _brief(batch: bytes | None) -> str:
    return "no batch" if batch is None else f"{len(batch)} bytes {batch[:24].hex()}…"
