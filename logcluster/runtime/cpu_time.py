"""Measures the CPU time of a coroutine, excluding other work that runs while it waits."""

from __future__ import annotations

from collections.abc import Awaitable, Generator
from typing import Any

from logcluster.runtime.processor import Processor


class CpuTimer[Result]:
    """An awaitable that wraps `work` and accumulates the thread CPU time of its steps in `seconds`."""

    __slots__ = ("_processor", "_work", "seconds")

    def __init__(self, work: Awaitable[Result], processor: Processor) -> None:
        self._work = work
        self._processor = processor
        self.seconds = 0.0

    def __await__(self) -> Generator[Any, Any, Result]:
        used_ns = self._processor.used_ns
        steps = self._work.__await__()
        thrown: BaseException | None = None
        sent: Any = None
        while True:
            began_ns = used_ns()
            try:
                if thrown is not None:
                    error, thrown = thrown, None
                    awaited = steps.throw(error)
                else:
                    awaited = steps.send(sent)
            except StopIteration as end:
                result: Result = end.value
                return result
            finally:
                self.seconds += (used_ns() - began_ns) / 1e9
            try:
                sent = yield awaited
            except BaseException as error:  # noqa: BLE001  # every exception is passed to the work
                thrown, sent = error, None
