"""The names of cases, and their division into shards."""

from __future__ import annotations

import re
import zlib
from typing import Any, Final, NamedTuple

CRASHES: Final = ("kill", "power-loss", "cluster-power-loss", "kill-then-power-loss")
_NAME: Final = re.compile(rf"([a-z-]+)/(\d+)(?:/([1-9]\d*)/({'|'.join(CRASHES)}))?")


class Case(NamedTuple):
    """One crash before one disk operation of a run. Operations count from 1; with 0, the run has no crash."""

    script: str
    seed: int
    operation: int = 0
    crash: str = ""

    def __str__(self) -> str:
        return "/".join(map(str, self if self.operation else self[:2]))

    @classmethod
    def parse(cls, name: str) -> Case:
        """The inverse of `str`. Raises `ValueError` for other text."""
        match = _NAME.fullmatch(name)
        if match is None:
            raise ValueError(
                f"{name!r} is not a case; use SCRIPT/SEED/OPERATION/CRASH, where CRASH is one of {', '.join(CRASHES)}"
            )
        return cls(match[1], int(match[2]), int(match[3] or 0), match[4] or "")


class Shard(NamedTuple):
    """Part `number` (from 1) of `total` disjoint parts."""

    number: int
    total: int

    def holds(self, case: Case) -> bool:
        """Disk operations repeat in cycles, so a hash samples them better than a stride."""
        return zlib.crc32(str(case).encode()) % self.total == self.number - 1

    def split(self, count: int) -> list[Shard]:
        """Disjoint shards that together hold the cases of this one."""
        return [Shard(self.number + part * self.total, self.total * count) for part in range(count)]


def without_result(case: Case, detail: str) -> dict[str, Any]:
    """The report of a case whose process died or hung."""
    finding = {"name": "crash", "detail": detail, "at_ms": None, "source": "crash"}
    return {"case": str(case), "operation": "", "trace_hash": None, "findings": [finding]}
