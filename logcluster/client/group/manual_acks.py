"""The records of a consumer with `manual_ack=True` that the application has received and not acknowledged."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from logcluster.client.fetching.deliveries import Deliveries
from logcluster.client.fetching.subscription import PartitionState
from logcluster.client.group.output_gate import OutputGate
from logcluster.client.outputs import Input
from logcluster.runtime.clock import Clock


class _Delivery(NamedTuple):
    state: PartitionState
    first_send: int
    since_ms: int


class ManualAcks:
    """Each delivery needs its own acknowledgement, also if a seek or a failure has delivered a record twice.

    Args:
        on_finished: called with the time for which the application had a record.
    """

    def __init__(
        self, deliveries: Deliveries, gate: OutputGate, *, clock: Clock, on_finished: Callable[[int], None]
    ) -> None:
        self._deliveries = deliveries
        self._gate = gate
        self._clock = clock
        self._on_finished = on_finished
        self._open: dict[tuple[str, int], dict[int, tuple[_Delivery, ...]]] = {}
        self._lost: dict[tuple[str, int], dict[int, tuple[_Delivery, ...]]] = {}
        """Kept only for their durations, so that an evicted member learns how much time it needs."""

    def delivered(self, state: PartitionState, offsets: Sequence[int]) -> None:
        first_send, since_ms = self._gate.first_send, self._deliveries.since_ms
        delivery = _Delivery(
            state,
            self._gate.outputs.count if first_send is None else first_send,
            self._clock.monotonic_ms() if since_ms is None else since_ms,
        )
        of_partition = self._open.setdefault(state.name, {})
        for offset in offsets:
            of_partition[offset] = (*of_partition.get(offset, ()), delivery)
            self._deliveries.singly.delivered(state, offset)

    def unseen(self, state: PartitionState, first_offset: int) -> None:
        """The latest records, from this offset on, have not reached the application."""
        of_partition = self._open.get(state.name, {})
        for offset in [offset for offset in of_partition if offset >= first_offset]:
            if earlier := of_partition.pop(offset)[:-1]:
                of_partition[offset] = earlier
            self._deliveries.singly.processed(state, offset)

    def ack(self, topic: str, partition: int, offset: int) -> None:
        """Does nothing for a record that is already acknowledged, or whose partition was lost."""
        self._deliveries.settle()
        of_partition = self._open.get((topic, partition), {})
        if offset not in of_partition:
            if lost := self._lost.get((topic, partition), {}).pop(offset, None):
                self._on_finished(self._clock.monotonic_ms() - lost[0].since_ms)
            return
        delivery, *later = of_partition.pop(offset)
        if later:
            of_partition[offset] = tuple(later)
        outputs = self._gate.outputs
        if delivery.first_send != outputs.count:
            self._gate.hold(Input(outputs, delivery.first_send, outputs.count), {delivery.state: offset})
        self._on_finished(self._clock.monotonic_ms() - delivery.since_ms)
        self._deliveries.singly.processed(delivery.state, offset)

    def forget(self, state: PartitionState) -> None:
        """The partition is no longer assigned."""
        if of_partition := self._open.pop(state.name, None):
            self._lost[state.name] = of_partition
