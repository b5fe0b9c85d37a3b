"""A producer snapshot is derived data, so its absence must not fail the log directory."""

import os

import pytest

from logcluster.storage.posix_filesystem import PosixFilesystem
from logcluster.storage.producer_snapshots import ProducerSnapshots


@pytest.mark.parametrize(
    ("remove", "left"),
    [
        pytest.param(lambda snapshots: snapshots.remove_below(30), [30], id="retention"),
        pytest.param(lambda snapshots: snapshots.remove_above(0), [], id="truncation"),
        pytest.param(lambda snapshots: snapshots.remove_between(0, 30, count_max=5), [30], id="compaction"),
    ],
)
def test_removal_skips_a_snapshot_that_is_already_gone(tmp_path, remove, left):
    snapshots = ProducerSnapshots(PosixFilesystem(), str(tmp_path))
    for offset in (10, 20, 30):
        snapshots.write(offset, b"state")
    min(tmp_path.iterdir()).unlink()

    remove(snapshots)

    assert snapshots.offsets() == left
    assert [int(name.partition(".")[0]) for name in os.listdir(tmp_path)] == left
