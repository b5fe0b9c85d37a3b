"""The positions of a consumer for which the broker repeats a fetch."""

from __future__ import annotations

from collections.abc import Iterable

from logcluster.broker.requests.fetch import FetchedPartition, FetchPartition
from logcluster.model.errors import InvalidRequest


class FetchCursor:
    """Derives each fetch from the response to the previous one. It is false when no partition is left.

    A partition stays with the topic ID and leader epoch of its first response. Its position therefore never carries
    over to a log that was truncated or recreated between two fetches.

    Raises:
        InvalidRequest: there is no partition, or one is listed twice.
    """

    def __init__(self, items: Iterable[FetchPartition]) -> None:
        self.has_advanced = False
        """Whether the last response moved or dropped a partition."""
        self._items: dict[tuple[str, int], FetchPartition] = {}
        for item in items:
            if (item.topic, item.partition) in self._items:
                raise InvalidRequest(f"partition {item.partition} of topic {item.topic[:249]!r} is listed twice")
            self._items[item.topic, item.partition] = item
        if not self._items:
            raise InvalidRequest("at least one partition is required")

    def __bool__(self) -> bool:
        return bool(self._items)

    def items(self) -> list[FetchPartition]:
        """The partitions of the next fetch. Those served last come last, so that a backlog starves no other."""
        return list(self._items.values())

    def advance(self, response: Iterable[FetchedPartition]) -> None:
        """Advance past a response. Drop the partitions with an error or a redirect, which the consumer must handle."""
        self.has_advanced = False
        for fetched in response:
            key = fetched.topic, fetched.partition
            item = self._items[key]
            is_dropped = fetched.error is not None or fetched.is_redirected
            if is_dropped or fetched.next_offset != item.fetch_offset:
                self.has_advanced = True
                del self._items[key]
                item = item._replace(fetch_offset=fetched.next_offset, last_fetched_epoch=None)
            if not is_dropped:
                self._items[key] = item._replace(topic_id=fetched.topic_id, leader_epoch=fetched.leader_epoch)
