"""Tracks the follower from which each partition of a consumer is read (KIP-392).

The leader names the follower. Any failure there sends the partition back to the leader, without an error for the
application, because only the leader can say that an offset is out of range. The consumer then declines redirects for a
time that grows with each failure, so a follower that it cannot reach does not stop it.
"""

from __future__ import annotations

from typing import Final

from logcluster.client.fetching.subscription import PartitionState, ReadReplica
from logcluster.client.metadata import Metadata
from logcluster.model.backoff import doubled_ms
from logcluster.model.probes import probe
from logcluster.runtime.clock import Clock
from logcluster.wire.gen.logcluster.v1 import data_pb2

LEASE_MS: Final = 5 * 60 * 1000
"""After this time, the leader is asked again."""
LEADER_ONLY_MS_MIN: Final = 1_000
LEADER_ONLY_MS_MAX: Final = 60_000
UNREACHABLE_WEIGHT: Final = 4
"""A request without a response counts as this many failures, because another attempt may take seconds."""


class ReadReplicas:
    """Chooses between the leader and a follower for the partitions of one consumer."""

    def __init__(self, metadata: Metadata, clock: Clock) -> None:
        self._metadata = metadata
        self._clock = clock

    def on_request(self, state: PartitionState, item: data_pb2.FetchPartition) -> None:
        """Allow a follower to serve this request, unless one has failed recently."""
        item.accepts_follower = self._clock.monotonic_ms() >= state.leader_only_until_ms
        state.offered_leader_epoch = item.leader_epoch if item.accepts_follower else None

    def broker_for(self, state: PartitionState, leader_id: int, leader_epoch: int) -> int:
        """Return the broker to fetch from. Forgets a follower that is no longer valid."""
        replica = state.read_replica
        if replica is None:
            return leader_id
        if (
            replica.leader_epoch == leader_epoch
            and self._clock.monotonic_ms() < replica.until_ms
            and self._is_active(replica.broker_id)
        ):
            return replica.broker_id
        state.read_replica = None
        return leader_id

    def is_misdirected(self, state: PartitionState, broker_id: int) -> bool:
        """Whether a fetch that waits at this broker is known to be at the wrong one."""
        leader = self._metadata.cache.leader(state.topic, state.partition)
        if leader is None or leader.broker_id is None:
            return False
        return self.broker_for(state, leader.broker_id, leader.leader_epoch) != broker_id

    def on_response(self, state: PartitionState, answer: data_pb2.PartitionFetch) -> bool:
        """Record the offsets of a successful response. Returns whether it is a redirect, which has no records."""
        state.log_start_offset = answer.log_start_offset
        if state.read_replica is not None:
            # A follower may know less than the leader has already reported.
            state.high_watermark = max(answer.high_watermark, state.high_watermark or 0)
            state.follower_failures = 0
            return False
        state.high_watermark = answer.high_watermark
        broker_id, leader_epoch = answer.preferred_read_replica, state.offered_leader_epoch
        if leader_epoch is None or broker_id < 0:
            return False
        now_ms = self._clock.monotonic_ms()
        if self._is_active(broker_id):
            state.read_replica = ReadReplica(broker_id, leader_epoch, now_ms + LEASE_MS)
        else:  # the leader has newer metadata
            state.leader_only_until_ms = now_ms + LEADER_ONLY_MS_MIN
            self._metadata.request_refresh()
        return True

    def fall_back(self, state: PartitionState, *, is_unreachable: bool = False) -> bool:
        """Return to the leader after a failure. Returns False if the partition was not read from a follower."""
        if state.read_replica is None:
            return False
        probe("client.fetch.returned_to_leader")
        state.read_replica = None
        state.follower_failures += UNREACHABLE_WEIGHT if is_unreachable else 1
        delay_ms = doubled_ms(LEADER_ONLY_MS_MIN, LEADER_ONLY_MS_MAX, times=state.follower_failures - 1)
        state.leader_only_until_ms = self._clock.monotonic_ms() + delay_ms
        self._metadata.request_refresh()
        return True

    def _is_active(self, broker_id: int) -> bool:
        broker = self._metadata.cache.brokers.get(broker_id)
        return broker is not None and broker.is_active
