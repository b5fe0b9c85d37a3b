"""The group that Kafka clients and native clients use alternately, and the assignments of its generations."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from logcluster_sim.workload.kafka.fetcher import Partition
from logcluster_sim.workload.ledger import Ledger


class GroupTurns:
    """Decides which kind of client may currently use the group.

    Args:
        turn_ms: the length of each period. Kafka clients have the first one.
        is_shared: whether native clients take part at all.
    """

    def __init__(self, now_ms: Callable[[], int], turn_ms: int, *, is_shared: bool) -> None:
        self._now_ms = now_ms
        self._turn_ms = turn_ms
        self._is_shared = is_shared
        self._last: bool | None = None

    def is_kafkas(self) -> bool:
        """Whether clients of Kafka may be members now."""
        if self._last is not None:
            return self._last
        return not self._is_shared or self._now_ms() // self._turn_ms % 2 == 0

    def is_ours(self) -> bool:
        """Whether our own clients may be."""
        return not self.is_kafkas()

    def end(self) -> None:
        """Whoever has the turn now keeps it."""
        self._last = self.is_kafkas()


class Generations:
    """Checks that each partition has one reader in each generation of a classic group."""

    def __init__(self, group: str, ledger: Ledger) -> None:
        self._group = group
        self._ledger = ledger
        self._readers: dict[tuple[int, Partition], str] = {}

    def note(self, generation: int, reader: str, assignment: Iterable[Partition]) -> None:
        """A member has been told what it reads.

        Args:
            reader: its instance id if it is static: who comes back in its place goes on with the same.
        """
        for partition in assignment:
            known = self._readers.setdefault((generation, partition), reader)
            if known != reader:
                where = f"{self._group}: {partition[0]}-{partition[1]}"
                detail = f"{where}: {known} and {reader} both read the partition in generation {generation}"
                self._ledger.find("double-ownership", detail, "history")
