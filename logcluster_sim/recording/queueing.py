"""Recorded deliveries and settlements of a queue worker."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from logcluster.client.queue.delivery import Delivery, Lease
from logcluster.client.queue.queue import Queue
from logcluster.model.errors import LogClusterError
from logcluster_sim.recording.records import key_of
from logcluster_sim.recording.voice import Operation, Voice

NS_PER_MS: Final = 1_000_000


class JobRecorder:
    """Records what one worker receives and settles. `is_ordered`: the queue keeps the order of each record key."""

    def __init__(self, voice: Voice, group: str, *, is_ordered: bool) -> None:
        self._voice = voice
        self._group = group
        self._is_ordered = is_ordered

    def delivered(self, session: str, deliveries: Sequence[Delivery]) -> list[list[Delivery]]:
        """Record deliveries, and return them grouped by lease."""
        by_lease: dict[Lease, list[Delivery]] = {}
        for delivery in deliveries:
            by_lease.setdefault(delivery._lease, []).append(delivery)
        for lease, together in by_lease.items():
            self._voice.mark(
                "deliver",
                {key_of(lease.place.topic, lease.place.partition): [self._entry(one) for one in together]},
                group=self._group,
                session=session,
                delivery_count=lease.delivery_count,
                failure_count=lease.failure_count,
                leader_epoch=lease.leader_epoch,
                asked_ns=lease.asked_ms * NS_PER_MS,
            )
        return list(by_lease.values())

    def begin_settlement(self, session: str, deliveries: Sequence[Delivery], kind: str) -> Operation:
        """Record the invocation that settles deliveries of one lease."""
        first = deliveries[0]
        value = {key_of(first.topic, first.partition): [delivery.offset for delivery in deliveries]}
        return self._voice.invoke(
            "settle", value, group=self._group, session=session, kind=kind, delivery_count=first.delivery_count
        )

    async def settle(self, session: str, delivery: Delivery, kind: str, *, delay_ms: int | None = None) -> bool:
        """Accept, release (with a delay), reject or renew a delivery. Return whether that succeeded."""
        operation = self.begin_settlement(session, [delivery], kind)
        try:
            if kind == "accept":
                await delivery.ack()
            elif kind == "release":
                await delivery.nack(delay_ms=delay_ms, reason="it failed")
            elif kind == "reject":
                await delivery.reject(reason="nobody can do it")
            else:
                await delivery.renew()
        except LogClusterError as error:
            self._voice.failed(operation, error)
            return False
        self._voice.ok(operation, operation.value, leader_epoch=delivery._lease.settled_epoch)
        return True

    async def accept_all(self, queue: Queue, deliveries: Sequence[Delivery]) -> None:
        """Accept deliveries of one lease in one call. Even after a definite error, some may have been accepted."""
        operation = self.begin_settlement(queue.session_id, deliveries, "accept")
        try:
            await queue.ack(deliveries)
        except LogClusterError as error:
            self._voice.failed(operation, error, is_doubtful=len(deliveries) > 1)
        else:
            self._voice.ok(operation, operation.value, leader_epoch=deliveries[0]._lease.settled_epoch)

    def _entry(self, delivery: Delivery) -> list[object]:
        entry: list[object] = [delivery.offset, self._voice.history.received(delivery)]
        if self._is_ordered:
            entry.append(None if delivery.key is None else delivery.key.hex())
        return entry
