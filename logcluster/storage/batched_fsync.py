"""Syncs many files with one system call, using Linux asynchronous I/O (IOCB_CMD_FDSYNC, since 4.18).

A thread that syncs files one by one must reacquire the GIL after each, which takes up to 5 ms while the event loop is
busy. Syncs that are submitted together run concurrently in the kernel, where one journal commit covers many of them. If
the call is unavailable or denied, nothing is done and the caller syncs the files itself.
"""

from __future__ import annotations

import ctypes
import errno
import platform
import sys
from collections.abc import Sequence
from struct import Struct
from typing import Final, NamedTuple

FILES_MAX: Final = 128
"""In one call; further ones are left to the next."""

_FDSYNC: Final = 3
_REQUEST: Final = Struct("<QIIHhiQQqQII")
"""`struct iocb`: data, key, flags, opcode, priority, descriptor; the rest is of no use here and 0."""
_EVENT: Final = Struct("<QQqq")
"""`struct io_event`: data, request, result, second result."""


class _Numbers(NamedTuple):
    """The numbers of the system calls."""

    setup: int
    destroy: int
    submit: int
    get_events: int


_NUMBERS: Final = {
    "x86_64": _Numbers(setup=206, destroy=207, submit=209, get_events=208),
    "aarch64": _Numbers(setup=0, destroy=1, submit=2, get_events=4),
}


class FileSyncer:
    """Syncs several files in one system call. It is thread-safe: each call in progress has its own kernel queue."""

    def __init__(self) -> None:
        is_linux = sys.platform == "linux" and sys.maxsize > 2**32
        self._numbers = _NUMBERS.get(platform.machine()) if is_linux else None
        self._syscall = ctypes.CDLL(None, use_errno=True).syscall
        self._syscall.restype = ctypes.c_long
        self._idle_queues: list[int] = []
        self._was_used = False

    def sync(self, descriptors: Sequence[int]) -> dict[int, int]:
        """As `os.fdatasync` of each; returns each errno (0 for success) by index. A missing index was not synced."""
        numbers = self._numbers
        queue = None if numbers is None else self._take_queue(numbers)
        if numbers is None or queue is None:
            return {}
        self._was_used = True
        count = min(len(descriptors), FILES_MAX)
        requests = ctypes.create_string_buffer(count * _REQUEST.size)
        for index in range(count):
            request = (index, 0, 0, _FDSYNC, 0, descriptors[index], 0, 0, 0, 0, 0, 0)
            _REQUEST.pack_into(requests, index * _REQUEST.size, *request)
        first = ctypes.addressof(requests)
        addresses = (ctypes.c_uint64 * count)(*range(first, first + count * _REQUEST.size, _REQUEST.size))
        submitted = max(0, self._call(numbers.submit, queue, count, ctypes.addressof(addresses)))
        errors = self._wait(numbers, queue, submitted)
        if errors is None:
            # What the kernel does not tell may have failed, and a sync that has failed is not to be repeated.
            self._call(numbers.destroy, queue)
            return dict.fromkeys(range(submitted), errno.EIO)
        self._idle_queues.append(queue)
        return errors

    @property
    def has_idle_queues(self) -> bool:
        """Whether `release_unused` has anything to do."""
        return bool(self._idle_queues)

    def release_unused(self) -> None:
        """Give the queues back unless one was used since the last call; blocks.

        The kernel takes some 30 ms to end a queue. When a process is killed, it does so before it closes the sockets:
        nobody learns of the death until then.
        """
        if self._was_used:
            self._was_used = False
            return
        while self._numbers is not None:
            try:
                queue = self._idle_queues.pop()
            except IndexError:
                return
            self._call(self._numbers.destroy, queue)

    def _call(self, *arguments: int) -> int:
        result: int = self._syscall(*map(ctypes.c_long, arguments))
        return result

    def _take_queue(self, numbers: _Numbers) -> int | None:
        try:
            return self._idle_queues.pop()
        except IndexError:
            queue = ctypes.c_ulong(0)
            is_made = self._call(numbers.setup, FILES_MAX, ctypes.addressof(queue)) == 0
            return queue.value if is_made else None

    def _wait(self, numbers: _Numbers, queue: int, count: int) -> dict[int, int] | None:
        """The results of so many syncs; None when the kernel does not tell them."""
        errors: dict[int, int] = {}
        events = ctypes.create_string_buffer(max(1, count) * _EVENT.size)
        while len(errors) < count:
            left = count - len(errors)
            found = self._call(numbers.get_events, queue, left, left, ctypes.addressof(events), 0)
            if found < 0 and ctypes.get_errno() != errno.EINTR:
                return None
            for number in range(found):
                index, _, result, _ = _EVENT.unpack_from(events, number * _EVENT.size)
                errors[index] = -result
        return errors
