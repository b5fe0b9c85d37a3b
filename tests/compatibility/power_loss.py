"""Gives the data directories of killed brokers the state that a power loss can leave.

A kill keeps the page cache, so the segments still have everything that the journal has. Run as a program, this module
zeroes the end of each log as far as only the journal was synced.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path

from logcluster.storage.journal.replay import StoredJournal, joined
from logcluster.storage.posix_filesystem import PosixFilesystem


def journaled_ends(data_directory: Path) -> Iterator[tuple[Path, int, bytes]]:
    """The last segment of each log that the journal has writes for, with the position and bytes of their last run."""
    for (topic_id, partition), segments in StoredJournal(PosixFilesystem(), str(data_directory)).writes.items():
        last = max(data_directory.glob(f"*-{partition}.{topic_id.hex()}/*.log"), default=None)
        if last is not None and int(last.stem) in segments:
            *_, (position, data) = joined(sorted(segments[int(last.stem)]))
            yield last, position, bytes(data)


def lose_power(data_directory: Path) -> None:
    for path, position, data in journaled_ends(data_directory):
        content = path.read_bytes()
        # Anything behind these bytes was synced directly, and they with it.
        if not any(content[position + len(data) :]):
            with path.open("r+b") as segment:
                segment.seek(position)
                segment.write(bytes(len(data)))


if __name__ == "__main__":
    for journal in Path(sys.argv[1]).rglob("data/journal"):
        lose_power(journal.parent)
