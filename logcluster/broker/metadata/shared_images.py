"""Shares committed metadata images between a node's voter and its broker, so that each entry is applied once.

Both receive every entry, in either order: the voter from the quorum, and the broker from the active controller.
The first to apply an entry stores the result here. The result is the same for both, because an entry's index and
term identify all entries before it, and only committed entries are stored.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from logcluster.core.metadata.image import EMPTY, MetadataDelta, MetadataImage

STEPS_MAX: Final = 32
"""Entries that one of the two may be ahead; beyond, the other one applies them itself."""


class Step(NamedTuple):
    """The result of applying one entry to the previous image."""

    image: MetadataImage
    delta: MetadataDelta


class SharedImages:
    """A cache of the images that recent entries produced.

    Attributes:
        voters: the latest image of the voter.
    """

    def __init__(self) -> None:
        self.voters: MetadataImage = EMPTY
        self._steps: dict[tuple[int, int, int, int], Step] = {}

    def note(self, before: MetadataImage, step: Step) -> None:
        """Leave what one committed entry made of `before`; the oldest make room."""
        image = step.image
        self._steps[before.offset, before.term, image.offset, image.term] = step
        if len(self._steps) > STEPS_MAX:
            del self._steps[next(iter(self._steps))]

    def take(self, before: MetadataImage, *, index: int, term: int) -> Step | None:
        """What the entry makes of `before`, if the other one has applied it; once."""
        return self._steps.pop((before.offset, before.term, index, term), None)
