"""Records that ended without being accepted, and that wait to be dead-lettered or for an operator's decision.

Dead letters are written one batch at a time. The batch's records, producer ID and sequence number are stored before it
is sent, so that the next leader after a crash sends the same batch.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from itertools import islice
from typing import Final

from logcluster.core.queues.offset_set import OffsetSet
from logcluster.core.queues.retry import EndAction
from logcluster.core.queues.routes import Routes
from logcluster.model.invariants import InvariantViolation
from logcluster.model.limits import SEQUENCE_MAX
from logcluster.model.queues import DeadLetterBatch

REMEMBERED_MAX: Final = 200
"""Ended records of which a worker that asks again is told the truth; each write has them."""


class Archiver:
    """Tracks the ended records of one queue partition.

    Attributes:
        archiving, blocked: unfinished records that ended, and wait to be dead-lettered or block the queue.
        routing: records of `archiving` that go to the router instead of a batch.
        postponed: records of `archiving` that no batch takes until `resume_postponed`.
        remembered: finished records that were not accepted, oldest first.
        dead_letters: the batch that is being copied, or the sequence number of the next one.
        is_changed: whether this state has changed since it was last written.
    """

    __slots__ = (
        "_copied",
        "_waiting",
        "archiving",
        "blocked",
        "dead_letters",
        "is_changed",
        "postponed",
        "remembered",
        "routing",
    )

    def __init__(self, remembered: Iterable[int], dead_letters: DeadLetterBatch | None) -> None:
        self.archiving: set[int] = set()
        self.routing = Routes()
        self.postponed: set[int] = set()
        self.blocked = OffsetSet()
        self.remembered = dict.fromkeys(remembered)
        self.dead_letters = dead_letters
        self.is_changed = False
        self._copied = frozenset(self.copied)
        self._waiting = OffsetSet()
        """Those of `archiving` that are neither in the batch nor postponed."""

    def add(self, offset: int, action: EndAction, owed_to: Sequence[str] = ()) -> None:
        """A record has ended that is not simply dropped. `owed_to` is as in `Routes.add`."""
        if action == "block":
            self.blocked.add(offset)
            return
        self.archiving.add(offset)
        if action == "route":
            self.routing.add(offset, owed_to)
        elif offset not in self._copied:
            self._waiting.add(offset)

    def remove(self, offset: int) -> None:
        """It is finished, or goes back to the queue."""
        self.archiving.discard(offset)
        self.routing.discard(offset)
        self.postponed.discard(offset)
        self._waiting.discard(offset)
        self.blocked.discard(offset)

    def remember(self, offsets: Iterable[int]) -> None:
        """They are finished."""
        self.remembered.update(dict.fromkeys(offsets))
        for offset in list(islice(self.remembered, max(0, len(self.remembered) - REMEMBERED_MAX))):
            del self.remembered[offset]

    @property
    def copied(self) -> Sequence[int]:
        """What is in the batch, and so perhaps in the dead letters."""
        return () if self.dead_letters is None else self.dead_letters.offsets

    def is_copied(self, offset: int) -> bool:
        """Whether it is there."""
        return offset in self._copied

    def waiting(self, count_max: int, below_offset: int | None = None) -> list[int]:
        """Records for the next batches."""
        return self._waiting.first(count_max, below_offset=below_offset)

    @property
    def has_waiting(self) -> bool:
        return bool(self._waiting)

    def is_waiting(self, offset: int) -> bool:
        """Whether the next batch may take this record."""
        return offset in self._waiting

    def postpone(self, offset: int) -> None:
        """Leave a waiting record out of the next batches."""
        if offset in self._waiting:
            self._waiting.discard(offset)
            self.postponed.add(offset)

    def resume_postponed(self) -> None:
        """Let batches take the postponed records again."""
        while self.postponed:
            self._waiting.add(self.postponed.pop())

    def begin(self, batch: DeadLetterBatch) -> None:
        """Copy these next.

        Raises:
            InvariantViolation: others are being copied, or these have not ended.
        """
        if self.copied:
            raise InvariantViolation(
                "only one batch of dead letters may be copied at a time", dead_letters=self.dead_letters
            )
        if not self.archiving.issuperset(batch.offsets):
            raise InvariantViolation("only records that await archiving may be copied", dead_letters=batch)
        self.dead_letters = batch
        self._copied = frozenset(batch.offsets)
        for offset in batch.offsets:
            self._waiting.discard(offset)
        self.is_changed = True

    def cancel(self) -> None:
        """Forget the batch and its producer. The caller decides anew what becomes of its records."""
        self.dead_letters = None
        self._copied = frozenset()
        self.is_changed = True

    def finish(self) -> Sequence[int]:
        """The batch is there; returns its records, which are finished by that."""
        batch = self.dead_letters
        if batch is None or not batch.offsets:
            raise InvariantViolation("a batch of dead letters must be in progress before it can finish")
        sequence = batch.base_sequence + len(batch.offsets)
        if sequence > SEQUENCE_MAX:
            sequence -= SEQUENCE_MAX + 1
        self.dead_letters = replace(batch, base_sequence=sequence, offsets=())
        self._copied = frozenset()
        self.archiving.difference_update(batch.offsets)
        self.is_changed = True
        return batch.offsets
