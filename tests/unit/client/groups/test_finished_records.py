"""The list of finished records never calls an unfinished one finished."""

import random

import pytest

from logcluster.client.group.finished import METADATA_LENGTH_MAX, Finished, from_metadata, to_metadata


@pytest.mark.parametrize("gap_count", [1, 100, 10_000])
def test_a_list_is_complete_or_ends_early(gap_count):
    finished = Finished(5, 100_000, frozenset({5, *random.Random(1).sample(range(5, 100_000), gap_count)}))
    metadata = to_metadata(finished, 5, b"log")
    read = from_metadata(metadata, 5, b"log")
    assert len(metadata) <= METADATA_LENGTH_MAX and (read == finished) == (gap_count <= 100)
    assert read.end > 10_000 and all(read.covers(offset) == finished.covers(offset) for offset in range(read.end))


def test_there_is_no_list_without_finished_records_or_below_what_is_known():
    assert to_metadata(Finished(5, 7, frozenset({5, 6})), 5, b"log") == ""
    assert to_metadata(Finished(5, 9, frozenset({5})), 4, b"log") == ""


def test_foreign_and_damaged_metadata_is_ignored():
    metadata = to_metadata(Finished(5, 9, frozenset({5})), 5, b"log")
    assert from_metadata(metadata, 5, b"restored") is None
    assert from_metadata(metadata, 6, b"log") is None
    assert [from_metadata(text, 5, b"log") for text in ("note", metadata[:-4], metadata[:-1], metadata[:31] + "é")] == [
        None
    ] * 4
