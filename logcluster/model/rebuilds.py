"""How far counters jump when a lost quorum is rebuilt from stale metadata (docs/adr/0042).

The lost history may have used any value above those of the surviving copy, so each counter skips a range that no
cluster can use up.
"""

from __future__ import annotations

from typing import Final

TERMS_PER_REBUILD: Final = 10**10
"""A rebuilt quorum starts at the next multiple, so a term shows which history it belongs to."""
EPOCHS_PER_REBUILD: Final = 10**6
"""Leader and partition epochs continue at a multiple of this. They have 31 bits."""
ENTRIES_PER_REBUILD: Final = 10**10
"""Added to the index of the metadata log, from which broker epochs are taken."""
PRODUCER_IDS_PER_REBUILD: Final = 10**12


def generation_of(term: int) -> int:
    """Return how often the quorum was rebuilt before this Raft term."""
    return term // TERMS_PER_REBUILD


def epoch_after_rebuild(epoch: int) -> int:
    """Return the multiple of `EPOCHS_PER_REBUILD` that follows `epoch` at a safe distance."""
    return ((epoch + EPOCHS_PER_REBUILD // 2) // EPOCHS_PER_REBUILD + 1) * EPOCHS_PER_REBUILD
