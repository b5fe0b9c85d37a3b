"""The record with the newest timestamp, when the log starts inside a batch."""

from __future__ import annotations

from typing import Any

import pytest

from logcluster.record.builder import build_batch
from logcluster.record.header import HEADER_SIZE_BYTES, read_header, seal


@pytest.mark.parametrize(("start_offset", "expected"), [(1, (1, 900)), (2, (3, 700)), (4, (5, 600))])
def test_deleted_records_of_a_batch_are_ignored(storage: Any, start_offset: int, expected: tuple[int, int]) -> None:
    for base_offset, times in ((0, (100, 900, 300, 700, 200)), (5, (600,))):
        data = build_batch([(time_ms, None, b"v", []) for time_ms in times])
        header = read_header(data)._replace(base_offset=base_offset, leader_epoch=0)
        storage.log.append(seal(header, data[HEADER_SIZE_BYTES:]))
    storage.log.advance_log_start(start_offset)
    assert storage.log.newest_timestamp() == expected
