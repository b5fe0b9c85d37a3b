"""Storage quotas on a broker: measures the partitions that it leads, and rejects records over the quota.

Each heartbeat measures a limited number of partitions, so the cost does not grow with the partition count.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain, islice
from typing import Final

from logcluster.broker.replication.partition import Partition
from logcluster.broker.replication.sizes import total_size_bytes
from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.core.rights.storage import TopicPrefixes, storage_quotas
from logcluster.model.errors import StorageQuotaExceeded
from logcluster.model.internal_topics import STANDBY_JOURNAL_TOPIC, is_internal
from logcluster.runtime.event_log import get_logger

PARTITIONS_PER_HEARTBEAT: Final = 250
WAITING_PER_HEARTBEAT: Final = 1_000
"""The number of schedule timelines and prepared transactions that one heartbeat measures."""

WaitingSizes = Callable[[], Iterable[tuple[str, int]]]
"""Topics, each with the size of some records that wait for it in an internal topic."""

log = get_logger("quotas")


class StorageQuotas:
    """Measures and enforces storage quotas. It is a `MetadataPublisher`, to follow quota changes.

    Args:
        partitions: all partitions that this broker hosts.
    """

    def __init__(self, partitions: Callable[[], Iterable[Partition]]) -> None:
        self.exhausted = TopicPrefixes()
        """The prefixes without space, according to the active controller. Includes the reserved ones."""
        self.waiting: tuple[WaitingSizes, ...] = ()
        """One source for each kind of coordinator that holds records."""
        self._reserved: frozenset[str] = frozenset()
        self.has_exhausted_prefixes = False
        """If False, callers can skip `check`."""
        self._partitions = partitions
        self._quotas: Mapping[str, float] = {}
        self._prefixes = TopicPrefixes()
        self._use: Mapping[str, int] = {}
        self._counted: Counter[str] = Counter()
        self._prefixes_of: dict[str, tuple[str, ...]] = {}
        """A cache by topic, for one pass over all partitions."""
        self._remaining: Iterator[Partition] = iter(())
        self._waiting_use: Mapping[str, int] = {}
        self._waiting_counted: Counter[str] = Counter()
        self._waiting_remaining: Iterator[tuple[str, int]] | None = None

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """Apply changed quotas, and restart the measurement."""
        quotas = storage_quotas(image.rights.quotas)
        if quotas != self._quotas:
            self._quotas = quotas
            self._prefixes = TopicPrefixes(quotas)
            self._start_pass()
            self._use = self._waiting_use = {}
            self._waiting_remaining = None

    def measure(self) -> Mapping[str, int]:
        """Measure the next partitions. Returns the size of the led ones by prefix, as of the last complete pass."""
        if not self._prefixes:
            return {}
        measured_count = 0
        for partition in islice(self._remaining, PARTITIONS_PER_HEARTBEAT):
            measured_count += 1
            if partition.leadership is None:
                continue
            prefixes = self._prefixes_of.get(partition.topic)
            if prefixes is None:
                found = () if _is_exempt(partition.topic) else tuple(self._prefixes.of(partition.topic))
                prefixes = self._prefixes_of[partition.topic] = found
            if prefixes:
                size_bytes = total_size_bytes(partition.replica)
                for prefix in prefixes:
                    self._counted[prefix] += size_bytes
        if measured_count < PARTITIONS_PER_HEARTBEAT:
            self._use = dict(self._counted)
            self._start_pass()
        return self._use

    def _start_pass(self) -> None:
        self._counted = Counter()
        self._prefixes_of = {}
        self._remaining = iter(list(self._partitions()))

    def measure_waiting(self) -> Mapping[str, int]:
        """As `measure`, for the scheduled and prepared records that are coordinated here."""
        if not self._prefixes:
            return {}
        if self._waiting_remaining is None:
            self._waiting_counted = Counter()
            self._waiting_remaining = chain.from_iterable(source() for source in self.waiting)
        sizes = list(islice(self._waiting_remaining, WAITING_PER_HEARTBEAT))
        for topic, size_bytes in sizes:
            for prefix in self._prefixes.of(topic):
                self._waiting_counted[prefix] += size_bytes
        if len(sizes) < WAITING_PER_HEARTBEAT:
            self._waiting_use, self._waiting_remaining = dict(self._waiting_counted), None
        return self._waiting_use

    def set_exhausted(self, exhausted: Iterable[str], reserved: Iterable[str] = ()) -> None:
        """Set the prefixes that have no space for new records; see `StorageUses`."""
        self._reserved = frozenset(reserved)
        now, before = self._reserved.union(exhausted), frozenset(self.exhausted)
        if now == before:
            return
        self.exhausted = TopicPrefixes(now)
        self.has_exhausted_prefixes = bool(now)
        for prefix in sorted(now - before):
            log.warning("storage_quota_used_up", topic_prefix=prefix, size_bytes_max=self._quotas.get(prefix))
        for prefix in sorted(before - now):
            log.info("storage_quota_has_room", topic_prefix=prefix)

    def check(self, topic: str, *, has_waited: bool = False) -> None:
        """Check that the topic's quotas allow more records.

        Args:
            has_waited: the records were scheduled or prepared, and may use the reserved space.

        Raises:
            StorageQuotaExceeded: a quota is exhausted.
        """
        for prefix in () if _is_exempt(topic) else self.exhausted.of(topic):
            is_reserved = prefix in self._reserved
            if is_reserved and has_waited:
                continue
            what = f"topics with the prefix {prefix!r}" if prefix else "all topics"
            counted = ", including their scheduled and prepared records" if is_reserved else ""
            raise StorageQuotaExceeded(
                f"the storage quota is exhausted for {what}{counted}",
                topic=topic,
                topic_prefix=prefix,
                size_bytes_max=int(self._quotas.get(prefix, 0)),
            )


def _is_exempt(topic: str) -> bool:
    """A standby copies its source's quotas, and can neither follow nor be promoted without writing its journal."""
    return is_internal(topic) or topic == STANDBY_JOURNAL_TOPIC
