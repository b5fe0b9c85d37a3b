"""Seeded runs in which every node has no file descriptor at all, again and again, beside the seed's own faults."""

from __future__ import annotations

import errno
import os

import pytest

from logcluster.model.errors import StorageFailure
from logcluster.storage.log_manager import LogManager
from logcluster.testing.simulated_disk import SimulatedDisk
from logcluster_sim.clock import EPOCH_MS
from logcluster_sim.run import RunOptions, run_seed

DURATION_MS = 4_000
FIRST_SHORTAGE_MS = 1_500
REASON = os.strerror(errno.EMFILE)


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_no_log_directory_stops_and_nothing_is_lost(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    def need_descriptor(disk: SimulatedDisk, path: str) -> None:
        elapsed_ms = disk.now_ms() - EPOCH_MS
        if FIRST_SHORTAGE_MS < elapsed_ms < FIRST_SHORTAGE_MS + DURATION_MS and elapsed_ms % 700 < 200:
            raise OSError(errno.EMFILE, REASON, path)

    def fail(manager: LogManager, error: StorageFailure) -> StorageFailure:
        failures.append(error.message)
        return stop(manager, error)

    failures: list[str] = []
    stop = LogManager.fail
    monkeypatch.setattr(SimulatedDisk, "_need_descriptor", need_descriptor)
    monkeypatch.setattr(LogManager, "fail", fail)
    result = run_seed(RunOptions(seed=seed, duration_ms=DURATION_MS, transactions=True, queues=True))
    assert [str(finding) for finding in result.findings] == []
    assert [message for message in failures if REASON in message] == []
    assert result.probes.get("storage.file_cache.out_of_descriptors")
