"""The buffers into which a socket reads large messages."""

from __future__ import annotations

import ctypes
from collections.abc import Callable
from typing import Final

from logcluster.model.limits import MIB

GROWTH_SIZE_BYTES: Final = 4 * MIB
"""A receive buffer is at most this far ahead of the data, so announcing a large message costs no more."""

_new_bytearray: Final[Callable[[None, int], bytearray]] = ctypes.PYFUNCTYPE(
    ctypes.py_object, ctypes.c_char_p, ctypes.c_ssize_t
)(("PyByteArray_FromStringAndSize", ctypes.pythonapi))


def receive_buffer(start: bytes, size_bytes: int) -> bytearray:
    """Return the first buffer for a message of `size_bytes` that begins with `start`.

    The rest is not cleared, because that costs as much as receiving it. It must be overwritten before it is read.
    """
    buffer = _new_bytearray(None, min(size_bytes, GROWTH_SIZE_BYTES))
    memoryview(buffer)[: len(start)] = start  # assigning to the bytearray would copy twice
    return buffer


def grown(buffer: bytearray, size_bytes: int) -> bytearray:
    """Extend the full buffer of a message of `size_bytes`; copy it if a profiler or a traceback holds a view of it."""
    more = bytes(min(size_bytes - len(buffer), GROWTH_SIZE_BYTES))
    try:
        buffer.extend(more)
    except BufferError:
        return buffer + more
    return buffer
