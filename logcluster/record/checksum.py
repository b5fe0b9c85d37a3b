"""CRC-32C. The library's function accepts only `bytes`, so large parts of a buffer are passed to its C function
directly.

Copying the data would take longer than computing the checksum.
"""

from __future__ import annotations

import ctypes
from collections.abc import Callable
from typing import Final, cast

import google_crc32c

from logcluster.model.limits import KIB

Buffer = bytes | bytearray | memoryview
COPIED_SIZE_BYTES_MAX: Final = 32 * KIB
"""Up to here a copy costs less than the way around it."""
_PLAIN: Final = 0


class _View(ctypes.Structure):
    """`Py_buffer` of CPython's C API."""

    _fields_ = (
        ("address", ctypes.c_void_p),
        ("owner", ctypes.py_object),
        ("size_bytes", ctypes.c_ssize_t),
        ("item_size_bytes", ctypes.c_ssize_t),
        ("is_read_only", ctypes.c_int),
        ("dimensions", ctypes.c_int),
        ("format", ctypes.c_char_p),
        ("shape", ctypes.c_void_p),
        ("strides", ctypes.c_void_p),
        ("suboffsets", ctypes.c_void_p),
        ("internal", ctypes.c_void_p),
    )


crc_of: Final[Callable[[bytes], int]] = google_crc32c.value
"""The checksum of small bytes, without a call in between."""


def _find_function() -> Callable[[int, int, int], int] | None:
    """What the library's own module calls; None where it cannot be reached, as in builds that hide it."""
    try:
        from google_crc32c import _crc32c

        function = ctypes.PyDLL(_crc32c.__file__).crc32c_extend
    except ImportError, OSError, AttributeError:
        return None
    function.restype, function.argtypes = ctypes.c_uint32, (ctypes.c_uint32, ctypes.c_void_p, ctypes.c_size_t)
    return cast("Callable[[int, int, int], int]", function)


_extend: Final = _find_function()
_get_buffer: Final = ctypes.pythonapi.PyObject_GetBuffer
_get_buffer.argtypes = (ctypes.py_object, ctypes.POINTER(_View), ctypes.c_int)
_release_buffer: Final = ctypes.pythonapi.PyBuffer_Release
_release_buffer.argtypes = (ctypes.POINTER(_View),)
_release_buffer.restype = None


def crc32c(data: Buffer, before: int = 0) -> int:
    """The checksum of a buffer without gaps, continuing the checksum `before` of the data that precedes it."""
    if _extend is None or len(data) <= COPIED_SIZE_BYTES_MAX or type(data) is bytes:
        return int(google_crc32c.extend(before, data if type(data) is bytes else bytes(data)))
    view = _View()
    _get_buffer(data, view, _PLAIN)
    try:
        return _extend(before, view.address, view.size_bytes)
    finally:
        _release_buffer(view)
