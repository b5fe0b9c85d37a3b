"""Flips bits in the stored batches of a broker that is down.

Below the recovery point of a log, a restart must recognize the damage as corruption. Above it, and after a power loss,
it looks like a torn write. The last batch of a log is never hit. The bit is always in the format, the checksum, or what
that covers: base offset, length and leader epoch lie outside (see `logcluster.record.header`).
Above the recovery point, the copy in the journal is hit too, because it may be the only one or would repair the other.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from logcluster.model.errors import LogClusterError
from logcluster.record.header import BatchHeader, iterate_headers
from logcluster.storage.checkpoints import read_partition_checkpoints
from logcluster.storage.inspection.files import Files
from logcluster.storage.inspection.replayed_files import ReplayedFiles
from logcluster.storage.journal.layout import JOURNAL_DIRECTORY, Entry, read_entries, salt_of
from logcluster.storage.posix_filesystem import PosixFilesystem
from logcluster.storage.segment import LOG_SUFFIX

CHECKED_FROM_POSITION: Final = 16
"""Of a batch: from here on every bit matters to its checksum."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredBatch:
    """Where a batch is."""

    path: Path
    position: int
    header: BatchHeader


def settled_batches(data_directory: Path) -> list[StoredBatch]:
    """Every batch below its log's recovery point that is not the last of its log.

    Raises:
        OSError, LogClusterError: the files cannot be read.
    """
    checkpoints = read_partition_checkpoints(PosixFilesystem(), str(data_directory)) or {}
    found: list[StoredBatch] = []
    for name, checkpoint in sorted(checkpoints.items()):
        batches = list(_batches(PosixFilesystem(), data_directory / name))[:-1]
        found += [batch for batch in batches if batch.header.last_offset < (checkpoint.recovery_point or 0)]
    return found


def _batches(files: Files, directory: Path) -> Iterator[StoredBatch]:
    """The batches of a log in order, up to the first that cannot be read."""
    for path in sorted(directory.glob(f"*{LOG_SUFFIX}")):
        with closing(files.open(str(path))) as file:
            data = file.read_at(0, file.size())
        try:
            for position, header in iterate_headers(data):
                yield StoredBatch(path=path, position=position, header=header)
        except LogClusterError:
            continue  # zeros that are preallocated, or a tail that is being written


def flip_bit(data_directory: Path, *, seed: int, topics_first: bool = True) -> str | None:
    """Flip one bit of one batch, durably; returns what was done, or None where no batch may be hit yet.

    Args:
        seed: of the choice.
        topics_first: prefer the logs of people's topics to internal ones, whose names begin with "__".
    """
    randomness = random.Random(seed)
    batches = settled_batches(data_directory)
    if topics_first:
        batches = [batch for batch in batches if not batch.path.parent.name.startswith("__")] or batches
    if not batches:
        return None
    return _flip(randomness.choice(batches), randomness)


def flip_tail_bits(data_directory: Path, *, seed: int) -> str | None:
    """Flip one bit in each user log, halfway between its recovery point and its end. None if no batch is there."""
    randomness = random.Random(seed)
    checkpoints = read_partition_checkpoints(PosixFilesystem(), str(data_directory)) or {}
    files, hit = ReplayedFiles(PosixFilesystem()), []
    for directory in sorted(path for path in data_directory.iterdir() if not path.name.startswith("__")):
        checkpoint = checkpoints.get(directory.name)
        recovery_point = 0 if checkpoint is None else checkpoint.recovery_point or 0
        if tail := [
            batch for batch in list(_batches(files, directory))[:-1] if batch.header.base_offset >= recovery_point
        ]:
            hit.append(tail[len(tail) // 2])
    for path in data_directory.glob(f"{JOURNAL_DIRECTORY}/*"):
        for entry in read_entries(path.read_bytes(), salt) if (salt := salt_of(path.name)) else ():
            if any(_holds(entry, batch) for batch in hit):
                _flip_at(path, entry.extent[-1], 0)
    return "; ".join(_flip(batch, randomness) for batch in hit) or None


def _holds(entry: Entry, batch: StoredBatch) -> bool:
    return (
        0 <= batch.position - entry.position < len(entry.data)
        and int(batch.path.stem) == entry.base_offset
        and batch.path.parent.name.endswith(f"-{entry.key.partition}.{entry.key.topic_id.hex()}")
    )


def _flip_at(path: Path, position: int, bit: int) -> None:
    with closing(PosixFilesystem().open(str(path))) as file:
        if before := file.read_at(position, 1):
            file.write_at(position, bytes([before[0] ^ 1 << bit]))
            file.sync()


def _flip(batch: StoredBatch, randomness: random.Random) -> str:
    header = batch.header
    position = batch.position + randomness.randrange(CHECKED_FROM_POSITION, header.size_bytes)
    bit = randomness.randrange(8)
    _flip_at(batch.path, position, bit)
    log_name, offsets = batch.path.parent.name, f"{header.base_offset} to {header.last_offset}"
    return f"flipped bit {bit} of byte {position} of {batch.path.name} of {log_name}: in the batch of offsets {offsets}"
