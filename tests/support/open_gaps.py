"""Writes logs as releases before 0.14.0 did, which stored no fillers in the gaps between offsets."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

import pytest

from logcluster.core.compaction.plan import CompactionState
from logcluster.storage import compaction, log


@contextmanager
def open_gaps() -> Iterator[None]:
    """Within the block, appends and compaction leave gaps open."""
    after_pass = CompactionState.after_pass
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(log, "FILLED_OFFSETS_MAX", 0)
        patch.setattr(compaction, "build_fillers", lambda *_: ())
        patch.setattr(CompactionState, "after_pass", lambda *given: replace(after_pass(*given), is_filled=False))
        yield
