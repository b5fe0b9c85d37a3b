"""Process settings that a broker applies at startup: memory allocator, garbage collector and event loop.

glibc maps and unmaps every buffer above 128 KiB, and the page faults cost up to half of the throughput with large
batches. Higher thresholds keep such buffers on the heap. With its default thresholds, the garbage collector scans the
heap thousands of times a second under load. Objects created at startup do not need to be scanned.
"""

from __future__ import annotations

import asyncio
import ctypes
import gc
import resource
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

from logcluster.model.errors import InvalidConfig
from logcluster.model.limits import MIB
from logcluster.runtime.event_loop import new_event_loop

M_TRIM_THRESHOLD: Final = -1
M_MMAP_THRESHOLD: Final = -3
M_ARENA_MAX: Final = -8
HEAP_THRESHOLD_BYTES: Final = 8 * MIB
REPLACED_MAX: Final = 1_000
"""Partitions, say, of which each is some three objects."""


def tune_memory() -> bool:
    """Keep buffers up to 8 MiB on the heap, and threads in two arenas; False where the C library is not glibc."""
    try:
        mallopt = ctypes.CDLL("libc.so.6").mallopt
    except OSError, AttributeError:
        return False
    settings = (
        (M_MMAP_THRESHOLD, HEAP_THRESHOLD_BYTES),
        (M_TRIM_THRESHOLD, 2 * HEAP_THRESHOLD_BYTES),
        (M_ARENA_MAX, 2),
    )
    return all(mallopt(option, value) == 1 for option, value in settings)


def release_free_memory() -> None:
    """Return the heap's free pages to the system. By itself, glibc returns only those at its end. This blocks."""
    with suppress(OSError, AttributeError):
        ctypes.CDLL("libc.so.6").malloc_trim(ctypes.c_size_t(0))


def raise_open_files_limit() -> int:
    """Allow as many open files as the system lets this process have; returns the limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != hard:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
        except OSError, ValueError:
            return soft
    return hard


def tune_garbage_collector() -> None:
    """Exempt what exists now from collection, and collect the rest less often.

    Young generations are small all the same: where most objects stay, as metadata do, looking at 15,000 and at what
    they refer to takes up to 60 ms.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(2_000, 1, 10_000)


class _Replaced:
    """The number of objects in this process that replaced others since the last young-generation collection."""

    count = 0


def objects_replaced(count: int) -> None:
    """So many objects have taken the place of others that were as old as the process; looks at them if they are many.

    The collector counts objects that are made less objects that are gone. Where each new one replaces an old one it
    counts none, and looks at tens of thousands at once when it looks at last.
    """
    _Replaced.count += count
    if _Replaced.count >= REPLACED_MAX:
        _Replaced.count = 0
        if gc.isenabled():
            gc.collect(1)


@contextmanager
def lasting_objects() -> Iterator[None]:
    """A block that makes millions of objects without cycles, which stay: none of them is ever looked at for garbage."""
    if not gc.isenabled():
        yield
        return
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


def event_loop_factory(kind: str) -> Callable[[], asyncio.AbstractEventLoop]:
    """What makes an event loop of this kind: asyncio, uvloop, or auto, which is uvloop where it is installed.

    Raises:
        InvalidConfig: uvloop is not installed.
    """
    if kind == "asyncio":
        return new_event_loop
    try:
        import uvloop
    except ImportError as error:
        if kind == "auto":
            return new_event_loop
        raise InvalidConfig(
            "node.event_loop is uvloop, which is not installed",
            hint="pip install 'logcluster[uvloop]', or set node.event_loop to auto or asyncio",
        ) from error
    return uvloop.new_event_loop


def run_event_loop(main: Callable[[], Coroutine[Any, Any, int]], *, kind: str = "asyncio") -> int:
    """Run `main` to its end on a new event loop of this kind; returns what it returns.

    Raises:
        InvalidConfig: as `event_loop_factory`.
    """
    with asyncio.Runner(loop_factory=event_loop_factory(kind)) as runner:
        return runner.run(main())
