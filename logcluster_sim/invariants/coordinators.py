"""Checks coordinator state (groups, transactions, queues, MQTT): self-checks, and stores against their logs.

A store is filled incrementally and discarded when it cannot be trusted. Here it is compared with a plain replay of the
log on the same broker's disk. A store that has not reached the high watermark is skipped.
"""

from __future__ import annotations

from logcluster.broker.coordinators.shard import Shard
from logcluster.model.internal_topics import BARRIER_KEY
from logcluster.model.invariants import InvariantViolation
from logcluster.node.components.coordinator_store import CoordinatorStore
from logcluster.node.components.groups import Groups
from logcluster.node.components.queues import Queues
from logcluster.node.components.transactions import Transactions
from logcluster.protocols.mqtt.sessions.component import MqttSessions
from logcluster.record.batch import decode_records
from logcluster_sim.invariants.context import Context, Watch
from logcluster_sim.invariants.stored_log import StoredLogWalk
from logcluster_sim.invariants.view import log_failure


def _shards(watch: Watch) -> list[Shard]:
    """Those of every kind of coordinator."""
    find = watch.node.components.find
    kinds = (find(Groups), find(Transactions), find(Queues))
    runtimes = [kind.runtime for kind in kinds if kind is not None]
    if (mqtt := find(MqttSessions)) is not None:
        runtimes += mqtt.runtimes.values()
    return [shard for runtime in runtimes for shard in runtime.shards]


class Coordinators:
    """Checks core-check (for groups) and coordinator-store-mismatch."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self.compared_count = 0
        """How many stores were compared with their logs."""

    def check_node(self, watch: Watch) -> None:
        """Every group, transactional id and queue that a leader holds in memory."""
        for shard in _shards(watch):
            try:
                shard.check()
            except InvariantViolation as violation:
                subject = f"{shard.partition.topic_partition} on {watch.name}"
                self._context.report("core-check", subject, f"{subject}: {violation}")

    def check_at_rest(self) -> None:
        """Every store that has taken over all that is committed."""
        for watch in self._context.watches.values():
            for shard in _shards(watch):
                self._compare(watch, shard)

    def _compare(self, watch: Watch, shard: Shard) -> None:
        partition, key = shard.partition, shard.partition.topic_id_partition
        copy = self._context.copy(key, watch.node_id)
        position = shard.standby.position
        if copy is None or copy.was_damaged or copy.excuse is not None or log_failure(partition) is not None:
            return
        if position.next_offset != partition.high_watermark:
            return
        store = watch.node.components.require(CoordinatorStore).store.shard_store
        held = dict(store.read(key, b""))
        walk = StoredLogWalk(copy.disk, copy.directory, durable=False)
        walk.is_compacted = copy.history.is_compacted
        expected: dict[bytes, bytes] = {}
        while walk.next_offset is None or walk.next_offset < position.next_offset:
            header = walk.next()
            if header is None:
                return  # damage that nobody has read yet
            if header.is_control:
                continue
            for record in decode_records(walk.bytes_of_last(), check_crc=False):
                if record.offset < partition.log.log_start_offset or record.key is None:
                    continue
                if record.value is None:
                    expected.pop(record.key, None)
                elif not record.key.startswith(BARRIER_KEY):
                    expected[record.key] = record.value
        self.compared_count += 1
        wrong = sorted(name for name in {*held, *expected} if held.get(name) != expected.get(name))
        if wrong or position.key_count != len(expected):
            self._context.report(
                "coordinator-store-mismatch",
                (key, watch.node_id),
                f"{partition.topic_partition} on {watch.name}: at offset {position.next_offset}, {len(wrong)} of "
                f"{len(expected)} keys differ from the log (first: {wrong[:1]}); stored key count: "
                f"{position.key_count}",
            )
