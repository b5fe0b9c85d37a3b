"""The options that control how a consumer fetches."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal


@dataclass(frozen=True, slots=True, kw_only=True)
class FetchOptions:
    """The fetch options of a consumer; see `Client.consumer`."""

    max_wait_ms: int
    min_bytes: int
    fetch_size_bytes_max: int
    partition_size_bytes_max: int
    buffer_size_bytes: int
    isolation: str
    with_expired: bool
    on_out_of_range: Literal["earliest", "latest", "error"]
    rack: str
    """Empty: read only from leaders."""
    grace_ms: int
    """Beyond `max_wait_ms`, or a silence: an answer later than this is not waited for: the broker may be gone."""
