"""What one process of a worker is told to do."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

OnError = Literal["dead-letter", "retry", "skip", "stop"]


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkerOptions:
    """The options of `logcluster worker` that its processes need. All fields can be written as JSON.

    Attributes:
        function, on_startup, on_shutdown, around_job: names in the form `MODULE:FUNCTION`.
        on_error, attempts_max: for a consumer group, what happens to a record after so many failed calls.
    """

    function: str
    topics: Sequence[str]
    group: str
    is_queue: bool = True
    concurrency: int = 1
    ordered: Literal["key"] | None = None
    on_error: OnError = "dead-letter"
    attempts_max: int = 5
    time_limit_ms: int | None = None
    jobs_max: int | None = None
    on_startup: Sequence[str] = ()
    on_shutdown: Sequence[str] = ()
    around_job: Sequence[str] = ()
