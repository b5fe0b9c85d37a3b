"""Keeps the commits of a group consumer below the records whose outputs are unfinished or have failed; see `outputs`.

The application reads on while outputs are on their way. A failure blocks commits until the next read, which raises it
and moves the partitions back. A loop is observed only when it asks the consumer for more, so the records between two
such requests form one input.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping

from logcluster.client.error_text import add_note
from logcluster.client.fetching.deliveries import Deliveries
from logcluster.client.fetching.subscription import PartitionState
from logcluster.client.outputs import Input, Outputs, running_input
from logcluster.client.records import RecordsLost

Firsts = Mapping[PartitionState, int]


class OutputGate:
    """The acknowledged records of one consumer that cannot be committed yet.

    Args:
        commits_automatically: a request for more records acknowledges the earlier ones. Otherwise only a commit does.
        on_failed: called when a failure is waiting for the next read.

    Attributes:
        first_send: the first of the client's sends that counts for the records in hand; None if there are none.
    """

    def __init__(
        self,
        outputs: Outputs,
        deliveries: Deliveries,
        *,
        commits_automatically: bool,
        on_failed: Callable[[RecordsLost], None],
    ) -> None:
        self.outputs = outputs
        self.first_send: int | None = None
        self._deliveries = deliveries
        self._commits_automatically = commits_automatically
        self._on_failed = on_failed
        self._held: dict[Input, Firsts] = {}
        self._failed: dict[Input, RecordsLost] = {}
        deliveries.on_arrived = self._arrived

    # Records that are delivered sequentially.

    def _arrived(self) -> None:
        if self.first_send is None:
            self.first_send = self.outputs.count

    def _in_hand(self) -> Input | None:
        """The input of the records in hand up to now, if it has outputs."""
        if self.first_send is None or self.first_send == self.outputs.count:
            return None
        return Input(self.outputs, self.first_send, self.outputs.count)

    def note_request(self) -> None:
        """The application asks for more records."""
        deliveries = self._deliveries
        is_manual = deliveries.manual is not None
        if is_manual or (self._commits_automatically and not deliveries.is_transactional):
            if is_manual:
                deliveries.settle()
            elif (opened := self._in_hand()) is not None and (firsts := deliveries.open_records()):
                self.hold(opened, firsts)
        elif deliveries.open_records():
            return
        deliveries.first_open.clear()
        self.first_send = None

    def committed(self, offsets: Firsts) -> None:
        """The application has committed these offsets itself, so later sends do not concern the records below them."""
        self._deliveries.settle()
        first_open = self._deliveries.first_open
        for state in first_open.keys() & offsets.keys():
            first_open[state] = max(first_open[state], offsets[state])

    def reset(self) -> None:
        """All uncommitted records will be delivered again."""
        self._held.clear()
        self._failed.clear()

    # Acknowledged records.

    def hold(self, opened: Input, firsts: Firsts) -> None:
        """Commit nothing from these offsets on until the outputs of a closed input are stored."""
        self._held[opened] = firsts
        opened.when_finished(self._finished)

    def _finished(self, opened: Input, lost: RecordsLost | None) -> None:
        if opened not in self._held:
            return
        if lost is None:
            del self._held[opened]
        else:
            places = ", ".join(f"{state.name} from offset {first}" for state, first in self._held[opened].items())
            add_note(lost, f"not committed, and delivered again: {places}")
            self._failed[opened] = lost
            self._on_failed(lost)

    def holds(self, state: PartitionState) -> bool:
        return any(state in firsts for firsts in self._held.values())

    @property
    def has_failure(self) -> bool:
        """Whether `take_failure` has one. A transaction takes its failures itself, by aborting."""
        return bool(self._failed) and not self._deliveries.is_transactional

    def take_failure(self) -> RecordsLost | None:
        """Return the first failure, and deliver the records of all failures again."""
        if not self.has_failure:
            return None
        failed, self._failed = self._failed, {}
        for opened in failed:
            for state, first in self._held.pop(opened).items():
                self._deliveries.go_back(state, first)
        return next(iter(failed.values()))

    # Commits.

    def limit(self, state: PartitionState) -> int | None:
        """Below which offset all records are processed and their outputs stored; None while that is not known."""
        limit = self._deliveries.commit_limit(state)
        if limit is None:
            return None
        first_open = self._deliveries.first_open
        if state in first_open and self._deliveries.manual is None:
            if (opened := self._in_hand()) is None or opened.is_confirmed:
                first_open[state] = max(first_open[state], limit)
            limit = min(limit, first_open[state])
        return min([limit, *(firsts[state] for firsts in self._held.values() if state in firsts)])

    async def wait(self, states: Collection[PartitionState] | None = None) -> None:
        """Wait for the outputs of the records that are acknowledged so far, in some partitions or in all."""
        for opened, firsts in list(self._held.items()):
            if (states is None or not firsts.keys().isdisjoint(states)) and opened in self._held:
                await opened.failure()

    async def wait_for_all(self) -> None:
        """Also wait for the outputs of the records in hand, which hold back those that a loop has passed."""
        await self.wait()
        if self._commits_automatically and (in_hand := self._in_hand()) is not None and self._deliveries.open_records():
            await in_hand.failure()

    async def confirm(self) -> None:
        """Wait for the outputs of all delivered records, before an explicit commit.

        Raises:
            RecordsLost: one has failed.
        """
        if (handled := running_input()) is not None:
            await handled.wait_for_calls()
        inputs = list(self._held)
        if handled is not None and not (own := handled.so_far()).is_confirmed:
            inputs.append(own)
        firsts = self._deliveries.open_records()
        in_hand = self._in_hand() if firsts and self._deliveries.manual is None else None
        if in_hand is not None and not in_hand.is_confirmed:
            inputs.append(in_hand)
        for opened in inputs:
            if (lost := self._failed.get(opened) or await opened.failure()) is None:
                continue
            if opened is in_hand and self.first_send is not None:
                self.first_send = in_hand.end
                self.hold(in_hand, firsts)
            raise lost
