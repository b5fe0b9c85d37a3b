"""Caches the encoded partitions of metadata responses, so that they are encoded once for all clients.

After a failover, all clients request metadata at the same time, and repeat until they know all new leaders. The
cache is keyed by the chunks of a topic's partition map, which successive images share. Only changed chunks are
encoded again, a few in each turn of the event loop.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Collection
from functools import partial
from typing import Final

from logcluster.core.metadata.chunked_map import Chunk
from logcluster.core.metadata.image import TopicImage
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.model.ids import TopicId
from logcluster.runtime.loop_budget import LoopBudget

KEPT_MAX: Final = 6_000
"""Chunks; some 100,000 partitions, in 4 MB."""

Encode = Callable[[Chunk[PartitionRegistration], Collection[int]], bytes]
"""`encode(chunk, online)`: the partitions of a chunk; `online` as for `EncodedPartitions.of`."""
Encoded = dict[int, tuple[Chunk[PartitionRegistration], bytes]]
"""By number of the chunk: the chunk, and its bytes."""


class EncodedPartitions:
    """A cache of encoded partition chunks.

    Args:
        cost: the cost of encoding one chunk, in the unit of `LoopBudget`.
    """

    def __init__(self, turns: LoopBudget, encode: Encode, *, cost: int) -> None:
        self._turns = turns
        self._encode = encode
        self._cost = cost
        self._online: frozenset[int] = frozenset()
        self._kept: OrderedDict[TopicId, Encoded] = OrderedDict()
        self._kept_count = 0

    def with_encoding(self, **options: object) -> EncodedPartitions:
        """An empty cache whose encoder gets these additional arguments."""
        return EncodedPartitions(self._turns, partial(self._encode, **options), cost=self._cost)

    async def of(self, topic: TopicImage, *, online: frozenset[int]) -> list[bytes]:
        """All partitions of a topic, in order.

        Args:
            online: brokers that are registered and not fenced.
        """
        if online != self._online:
            self._online = online
            self._kept.clear()
            self._kept_count = 0
        known = self._kept.setdefault(topic.topic_id, {})
        self._kept.move_to_end(topic.topic_id)
        parts: list[bytes] = []
        for number, chunk in sorted(topic.partitions.chunks.items()):
            encoded = known.get(number)
            if encoded is None or encoded[0] is not chunk:
                await self._turns.begin(self._cost)
                encoded = (chunk, self._encode(chunk, online))
                # At once, so that others who ask for the topic meanwhile need not do the same.
                self._keep(topic.topic_id, known, number, encoded)
            parts.append(encoded[1])
        return parts

    def _keep(
        self, topic_id: TopicId, known: Encoded, number: int, encoded: tuple[Chunk[PartitionRegistration], bytes]
    ) -> None:
        if self._kept.get(topic_id) is not known:
            return  # dropped meanwhile, for room or because a broker came or went
        self._kept_count += number not in known
        known[number] = encoded
        while self._kept_count > KEPT_MAX:
            _, dropped = self._kept.popitem(last=False)
            self._kept_count -= len(dropped)
