"""A reader passes quickly over batches that are all they should be, and looks closely at any other."""

from __future__ import annotations

from typing import Any

import pytest

from logcluster.model.epochs import LeaderEpochHistory
from logcluster.record.header import HEADER_SIZE_BYTES, BatchHeader, read_header, seal, stamp
from logcluster.storage.batch_scan import OFFSET_MAX, pass_sound

EPOCHS = LeaderEpochHistory([(3, 10), (5, 18)])
OFFSETS = (10, 12, 14, 16, 18, 20)
"""Of batches of two records each."""


def stored(base_offset: int, leader_epoch: int, *, last_offset_delta: int = 1, record_count: int = 2) -> bytes:
    header = BatchHeader(0, 0, -1, 2, 0, 0, last_offset_delta, 1_000, 1_000, -1, -1, -1, record_count)
    return stamp(seal(header, b"records"), base_offset=base_offset, leader_epoch=leader_epoch)


BATCHES = [stored(offset, 3 if offset < 18 else 5) for offset in OFFSETS]
SIZE_BYTES = len(BATCHES[0])


def passed(batches: list[bytes], **limits: Any) -> int:
    """How many; checks that position and offset agree."""
    data = b"".join(batches)
    defaults = {"end_position": len(data), "end_offset": OFFSET_MAX, "fillers": [], "epochs": EPOCHS}
    position, offset = pass_sound(memoryview(data), 0, 10, **(defaults | limits))
    count, rest = divmod(position, SIZE_BYTES)
    assert not rest
    assert offset == (read_header(batches[count - 1]).next_offset if count else 10)
    return count


def test_sound_batches_are_passed_to_the_end_of_their_epoch() -> None:
    assert passed(BATCHES) == 4
    assert passed(BATCHES[:3]) == 3


@pytest.mark.parametrize(
    ("limits", "count"),
    [
        ({"end_position": 2 * SIZE_BYTES}, 2),
        ({"end_position": 3 * SIZE_BYTES - 1}, 2),
        ({"end_offset": 14}, 2),
        ({"end_offset": 15}, 2),
        ({"end_position": HEADER_SIZE_BYTES - 1}, 0),
        ({"epochs": LeaderEpochHistory([(3, 14)])}, 0),
        ({"epochs": LeaderEpochHistory()}, 0),
    ],
)
def test_no_batch_beyond_a_limit_is_passed(limits: dict[str, Any], count: int) -> None:
    assert passed(BATCHES, **limits) == count


def test_no_flipped_bit_is_passed() -> None:
    for bit in range(8 * SIZE_BYTES):
        damaged = bytearray(BATCHES[1])
        damaged[bit // 8] ^= 1 << bit % 8
        assert passed([BATCHES[0], bytes(damaged), *BATCHES[2:]]) == 1, f"bit {bit}"


@pytest.mark.parametrize(("last_offset_delta", "record_count"), [(-1, 0), (0, 2), (1, -1)])
def test_impossible_counts_are_not_passed_whatever_the_checksum_says(last_offset_delta: int, record_count: int) -> None:
    odd = stored(12, 3, last_offset_delta=last_offset_delta, record_count=record_count)
    assert passed([BATCHES[0], odd, *BATCHES[2:]]) == 1


@pytest.mark.parametrize("length", [-1_000, -12, 9])
def test_a_batch_without_a_whole_header_is_not_passed(length: int) -> None:
    """The checksum of nothing is right."""
    short = bytearray(BATCHES[1])
    short[8:12], short[17:21] = length.to_bytes(4, "big", signed=True), bytes(4)
    assert passed([BATCHES[0], bytes(short), *BATCHES[2:]]) == 1


def test_a_batch_that_does_not_continue_the_previous_one_is_not_passed() -> None:
    assert passed([BATCHES[0], *BATCHES[2:]]) == 1
    assert passed([BATCHES[0], BATCHES[0]]) == 1
