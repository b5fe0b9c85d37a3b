"""Tells a client on a slow link from one that has stopped reading. Closing slow ones would let none of them finish."""

from __future__ import annotations

from typing import Final

from logcluster.model.limits import KIB

READ_BYTES_MIN: Final = 8 * KIB
PATIENT_CHECKS: Final = 5
"""Socket buffers make progress visible only in large steps."""


class ReadProgress:
    __slots__ = ("_checks_left",)

    def __init__(self) -> None:
        self._checks_left = 0

    def check(self, read_bytes: int) -> bool:
        """Take the bytes that were read since the previous check, and return whether the transfer is advancing."""
        self._checks_left = PATIENT_CHECKS if read_bytes >= READ_BYTES_MIN else max(0, self._checks_left - 1)
        return self._checks_left > 0
