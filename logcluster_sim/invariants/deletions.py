"""Checks who moves the start of a log, and that retention deletes nothing early, by the true time of its append (P11).

Tiered partitions have their own invariants, and compaction may move the start of any replica.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final
from unittest.mock import patch

from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.partition import Partition
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.runtime.build import PURE, running_build
from logcluster_sim.invariants.context import Context, Seen, Watch
from logcluster_sim.invariants.view import PartitionKey

CLOCK_ERROR_MS: Final = 2_500
"""The error that one wrong clock may cause in the cluster time."""
MACHINES_MIN: Final = 3
"""With fewer machines, a broker that starts with a wrong clock may have no way to tell."""


class Deletions:
    """Checks deleted-by-follower and expired-early."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._decided: dict[PartitionKey, int] = {}
        self._requested: dict[PartitionKey, int] = {}
        self._exempt: set[PartitionKey] = set()
        self._knows_requests = False

    @contextmanager
    def noting_requests(self) -> Iterator[None]:
        """The block in which explicit deletions are told from retention. Compiled code cannot be intercepted."""
        if running_build() != PURE:
            yield
            return
        original = Leadership.delete_records

        def delete_records(leadership: Leadership, before_offset: int | None) -> int:
            start_offset = original(leadership, before_offset)
            key = leadership.replica.topic_id_partition
            self._requested[key] = max(start_offset, self._requested.get(key, 0))
            return start_offset

        with patch.object(Leadership, "delete_records", delete_records):
            self._knows_requests = True
            try:
                yield
            finally:
                self._knows_requests = False

    def on_change(self, watch: Watch, seen: Seen, partition: Partition) -> None:
        """Judge the start of a log. One that is new here may have been decided by a process that then crashed."""
        history, replica = seen.copy.history, partition.replica
        key, start_offset = history.key, partition.log.log_start_offset
        if partition.leader is not None:
            history.note_append(partition.leader.leader_epoch, partition.log.log_end_offset, self._context.world.now_ms)
        if replica.is_tiered or history.is_compacted or history.is_tainted:
            self._exempt.add(key)
        decided_offset = self._decided.get(key, 0)
        if start_offset <= decided_offset:
            return
        self._decided[key] = start_offset
        if key in self._exempt or start_offset == seen.log_start_offset:
            return
        if partition.leader is None and seen.leader is None:
            self._context.report(
                "deleted-by-follower",
                key,
                f"{history.name}: follower {watch.name} starts at {start_offset}, but no leader went beyond "
                f"{decided_offset}",
            )
        elif self._knows_requests and self._has_one_wrong_clock_at_most():
            deleted = range(max(decided_offset, self._requested.get(key, 0)), start_offset)
            self._check_ages(watch, seen, deleted, replica.config)

    def _has_one_wrong_clock_at_most(self) -> bool:
        world = self._context.world
        machines = {world.machine_of(node_id) for node_id in world.nodes}
        wrong_count = sum(node.clock.was_wrong for node in world.nodes.values())
        return len(machines) >= MACHINES_MIN and wrong_count <= 1

    def _check_ages(self, watch: Watch, seen: Seen, deleted: range, config: TopicConfig) -> None:
        history = seen.copy.history
        if config.retention_bytes is not None or (appended_ms := history.last_append_ms(deleted)) is None:
            return
        age_ms = self._context.world.now_ms - appended_ms
        if config.retention_ms is None or age_ms + CLOCK_ERROR_MS < config.retention_ms:
            self._context.report(
                "expired-early",
                history.key,
                f"{history.name}: {watch.name} deleted [{deleted.start}, {deleted.stop}) at an age of {age_ms} ms, "
                f"but retention.ms is {config.retention_ms}",
            )
