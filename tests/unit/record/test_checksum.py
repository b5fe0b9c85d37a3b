"""Checksums of parts of a buffer, with and without a copy."""

from __future__ import annotations

import pytest

from logcluster.record import checksum
from logcluster.record.checksum import COPIED_SIZE_BYTES_MAX, crc32c
from logcluster_sim.reference_batches import crc32c as reference

DATA = bytes(range(251)) * (2 * COPIED_SIZE_BYTES_MAX // 251)


@pytest.mark.parametrize("size_bytes", [0, 1, 9, 1_000, COPIED_SIZE_BYTES_MAX, COPIED_SIZE_BYTES_MAX + 1])
@pytest.mark.parametrize("is_reachable", [True, False], ids=["as built", "hidden"])
def test_every_kind_of_buffer_has_the_same(
    size_bytes: int, is_reachable: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not is_reachable:
        monkeypatch.setattr(checksum, "_extend", None)
    part = DATA[7 : 7 + size_bytes]
    expected = reference(part)
    mutable = bytearray(DATA)
    for buffer in (
        part,
        bytearray(part),
        memoryview(DATA)[7 : 7 + size_bytes],
        memoryview(mutable)[7 : 7 + size_bytes],
    ):
        assert crc32c(buffer) == expected
    del buffer
    mutable.append(0)  # nothing holds it any more


def test_a_view_with_gaps_is_not_taken_for_one_without() -> None:
    with pytest.raises(BufferError):
        crc32c(memoryview(DATA + DATA)[::2])
