"""Writes to the transports of asyncio and uvloop with few copies and system calls."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from typing import Final

from logcluster.model.limits import KIB

Part = bytes | bytearray | memoryview

JOINED_SIZE_BYTES_MAX: Final = 256 * KIB
"""Up to this size, joining parts costs less than sending them separately, which wakes the peer for each."""


def write_parts(transport: asyncio.WriteTransport, parts: Sequence[Part]) -> None:
    """Write parts without copying large ones. A closing transport is ignored, for which uvloop would raise an error."""
    if transport.is_closing():
        return
    if sum(map(len, parts)) <= JOINED_SIZE_BYTES_MAX:
        transport.write(b"".join(parts))
    elif is_uvloop_tcp(transport):
        # asyncio's `writelines` skips flow control in some versions.
        transport.writelines(parts)
    else:
        for chunk in _chunks(parts, is_encrypted=transport.get_extra_info("ssl_object") is not None):
            if not transport.is_closing():
                transport.write(chunk)


def is_uvloop_tcp(transport: object) -> bool:
    """Whether this is a plaintext transport of uvloop, whose class is not public."""
    return type(transport).__name__ == "TCPTransport"


def _chunks(parts: Sequence[Part], *, is_encrypted: bool) -> Iterator[Part]:
    """Join small parts. Split large ones for TLS, which accepts a write of any size without `pause_writing`."""
    group: list[Part] = []
    group_size_bytes = 0
    for part in parts:
        size = len(part)
        if group and group_size_bytes + size >= JOINED_SIZE_BYTES_MAX:
            yield b"".join(group)
            group, group_size_bytes = [], 0
        if size < JOINED_SIZE_BYTES_MAX:
            group.append(part)
            group_size_bytes += size
            continue
        step = JOINED_SIZE_BYTES_MAX if is_encrypted else size
        for start in range(0, size, step):
            yield memoryview(part)[start : start + step]
    if group:
        yield b"".join(group)
