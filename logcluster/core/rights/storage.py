"""Compares the storage usage that leaders report with the quotas of topic prefixes.

A topic counts towards every prefix of its name, and rejects writes as soon as one of those quotas is exhausted.

Scheduled and prepared records reserve space from the moment they are accepted. Only they may use reserved space;
otherwise, records that fill a quota while they wait could never be delivered.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from logcluster.model.rights import STORAGE_BYTES, QuotaKey


def storage_quotas(quotas: Mapping[QuotaKey, Mapping[str, float]]) -> dict[str, float]:
    """What the topics of each prefix may take together, in bytes."""
    return {
        key.topic_prefix: values[STORAGE_BYTES]
        for key, values in quotas.items()
        if key.topic_prefix is not None and STORAGE_BYTES in values
    }


class TopicPrefixes:
    """A set of prefixes that finds the prefixes of a name without scanning all of them."""

    def __init__(self, prefixes: Iterable[str] = ()) -> None:
        self._prefixes = frozenset(prefixes)
        self._lengths = sorted({len(prefix) for prefix in self._prefixes})

    def __bool__(self) -> bool:
        return bool(self._prefixes)

    def __iter__(self) -> Iterator[str]:
        return iter(self._prefixes)

    def of(self, topic: str) -> Iterator[str]:
        """Those that the name begins with, the shortest first."""
        for length in self._lengths:
            if length > len(topic):
                return
            if topic[:length] in self._prefixes:
                yield topic[:length]


class StorageUses:
    """The storage usage that brokers have reported to the active controller.

    Attributes:
        exhausted: the prefixes whose quota is exhausted, in order; the same object while nothing changes.
        reserved: likewise, the other prefixes whose quota is exhausted once waiting records are counted.
    """

    def __init__(self) -> None:
        self.exhausted: tuple[str, ...] = ()
        self.reserved: tuple[str, ...] = ()
        self._quotas: Mapping[QuotaKey, Mapping[str, float]] = {}
        self._uses: dict[int, tuple[Mapping[str, int], Mapping[str, int]]] = {}

    def note(
        self,
        broker_id: int,
        use: Mapping[str, int],
        waiting: Mapping[str, int],
        quotas: Mapping[QuotaKey, Mapping[str, float]],
    ) -> None:
        """A broker reports, by prefix, the size of the partitions it leads and of the waiting records it holds."""
        if quotas is self._quotas and (use, waiting) == self._uses.get(broker_id, ({}, {})):
            return
        self._quotas = quotas
        self._uses[broker_id] = use, waiting
        self._judge()

    def forget(self, broker_id: int) -> None:
        """The broker leads nothing any more, or will say it again."""
        if self._uses.pop(broker_id, None):
            self._judge()

    def _judge(self) -> None:
        exhausted, reserved = [], []
        for prefix, size_bytes_max in sorted(storage_quotas(self._quotas).items()):
            size_bytes = sum(use.get(prefix, 0) for use, _ in self._uses.values())
            if size_bytes >= size_bytes_max:
                exhausted.append(prefix)
            elif size_bytes + sum(waiting.get(prefix, 0) for _, waiting in self._uses.values()) >= size_bytes_max:
                reserved.append(prefix)
        if tuple(exhausted) != self.exhausted:
            self.exhausted = tuple(exhausted)
        if tuple(reserved) != self.reserved:
            self.reserved = tuple(reserved)
