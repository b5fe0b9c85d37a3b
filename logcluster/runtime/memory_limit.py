"""Reads the memory limit of this process's control group: that of its container or its systemd unit."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import Final

_NO_LIMIT_FROM: Final = 2**60
"""cgroup v1 shows a number near 2**63 where v2 shows `max`."""


def memory_limit_bytes(root: Path = Path("/")) -> int | None:
    """The lowest limit of the group and the visible groups above it, under cgroup v1 or v2; None if there is none."""
    limits = [_NO_LIMIT_FROM]
    with suppress(OSError, ValueError):
        for path in _limit_files(root):
            with suppress(OSError, ValueError):
                limits.append(int(path.read_text()))
    return min(limits) if min(limits) < _NO_LIMIT_FROM else None


def _limit_files(root: Path) -> Iterator[Path]:
    """A container may see its own group mounted as the root, so the root is tried whatever the group's path is."""
    for line in (root / "proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if not controllers:
            mount, name = root / "sys/fs/cgroup", "memory.max"
        elif "memory" in controllers.split(","):
            mount, name = root / "sys/fs/cgroup/memory", "memory.limit_in_bytes"
        else:
            continue
        group = PurePosixPath(path.lstrip("/"))
        yield from (mount / directory / name for directory in (group, *group.parents))
