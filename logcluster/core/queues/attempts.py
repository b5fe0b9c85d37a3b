"""An attempt is the stored hash of the ID of a receive. Its range also tells whether the receiver is a worker."""

from __future__ import annotations

from hashlib import blake2b
from typing import Final

_WORKERS: Final = range(1, 2**48)
"""A range instead of a flag, because the stored runs of leases have a fixed format."""


def attempt_of(attempt_id: str, *, is_worker: bool = False) -> int:
    """Return a signed 64-bit number other than 0."""
    number = int.from_bytes(blake2b(attempt_id.encode(), digest_size=8).digest(), "big", signed=True) or 1
    if is_worker:
        return _WORKERS[number % len(_WORKERS)]
    return -number if number in _WORKERS else number


def is_worker_attempt(attempt: int) -> bool:
    """Whether its leases follow the rules of a session's locks, instead of those of SQS."""
    return attempt in _WORKERS
