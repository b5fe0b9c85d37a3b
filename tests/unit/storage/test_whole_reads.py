"""Large reads take from the file what they return, and no more: nothing has to be cut out of it."""

from __future__ import annotations

from typing import Any

import pytest

from logcluster.storage.log_config import LogConfig
from logcluster.testing.simulated_disk import SimulatedFile

WANTED = 100_000


@pytest.mark.parametrize("size", [300, 5_000, 40_000, 90_000])
def test_a_reader_from_the_beginning_reads_each_byte_once(
    storage: Any, monkeypatch: pytest.MonkeyPatch, size: int
) -> None:
    storage.config = LogConfig(index_interval_bytes=1_000)
    storage.append(1_000_000 // size, size=size)
    log = storage.log
    reads: list[bytes] = []
    read_at = SimulatedFile.read_at

    def note(file: SimulatedFile, position: int, size_bytes: int) -> bytes:
        reads.append(read_at(file, position, size_bytes))
        return reads[-1]

    monkeypatch.setattr(SimulatedFile, "read_at", note)
    offset = 0
    while offset < log.log_end_offset:
        found = log.read(offset, size_bytes_max=WANTED, end_offset=log.log_end_offset)
        offset = found.next_offset
        assert found.data is reads[-1]
        assert WANTED // 2 <= len(found.data) <= WANTED or offset == log.log_end_offset
    assert sum(map(len, reads)) == log.size_bytes


@pytest.mark.parametrize("interval", [300, 50_000, 10_000_000])
def test_every_reader_gets_on_however_seldom_the_index_knows_a_place(storage: Any, interval: int) -> None:
    storage.config = LogConfig(index_interval_bytes=interval)
    storage.append(400, size=1_000)
    storage.append(2, size=300_000)
    storage.append(100, size=1_000)
    log = storage.log
    for start, ceiling in ((0, log.log_end_offset), (3, 701), (555, log.log_end_offset)):
        offset, data = start, b""
        while offset < ceiling - 1:
            found = log.read(offset, size_bytes_max=WANTED, end_offset=ceiling)
            assert found.next_offset > offset
            offset, data = found.next_offset, data + found.data
        whole = log.read(start, size_bytes_max=log.size_bytes, end_offset=ceiling)
        assert (data, offset) == (whole.data, whole.next_offset)
