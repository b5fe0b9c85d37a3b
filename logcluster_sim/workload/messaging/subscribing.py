"""Subscribers with and without a group, and a pipeline that reads from a subscription."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from logcluster.model.errors import PartitionNotAssigned
from logcluster_sim.recording.records import key_of
from logcluster_sim.workload.messaging.actor import MessagingActor
from logcluster_sim.workload.messaging.book import EVENTS, READERS, RESULTS, STREAM_PIPELINE, Place, outputs_of
from logcluster_sim.workload.messaging.client import MessagingClient, Transactor
from logcluster_sim.workload.messaging.subscription import Message, Subscription

POLL_MS: Final = 300
ENCODED_SHARE: Final = 0.7
WINDOWS: Final = (2, 10, 0)


def _places(messages: list[Message]) -> list[Place]:
    return [Place(one.partition, one.offset) for _, one in messages if one.topic == EVENTS]


class _Subscriber(MessagingActor):
    def _subscribe(
        self, client: MessagingClient, *topics: str, windows: Sequence[int], group: str = ""
    ) -> Subscription:
        return Subscription(
            client,
            *topics,
            group=group,
            max_unacknowledged=self.rng.choice(windows),
            encoded=self.rng.random() < ENCODED_SHARE,
        )

    async def _take(self, subscription: Subscription) -> list[Message]:
        count_max = 50 if self.book.is_calm else self.rng.choice((1, 1, 3, 20))
        messages = await subscription.take(count_max, timeout_ms=POLL_MS)
        self.note_read((one.topic, one.partition, record) for record, one in messages)
        return messages


class TailingActor(_Subscriber):
    """Reads both topics without a group. The checker requires every record once, in order."""

    group = "the subscriber without a group"

    async def use(self, client: MessagingClient) -> None:
        subscription = self._subscribe(client, EVENTS, RESULTS, windows=WINDOWS[1:])
        partitions = range(self.book.partition_counts[-1])
        self._voice.mark("assign", {key_of(topic, number): 0 for topic in (EVENTS, RESULTS) for number in partitions})
        while not self.is_stopping:
            self.note_acknowledged(_places(await self._take(subscription)))
            await self.handle()
        await subscription.close()


class MemberActor(_Subscriber):
    """A member of a group, which sometimes leaves in the middle of a batch."""

    group = READERS

    async def use(self, client: MessagingClient) -> None:
        subscription = self._subscribe(client, EVENTS, windows=WINDOWS, group=self.group)
        self._voice.mark("subscribe", [EVENTS])
        self._transactor = Transactor(client)
        reached: dict[int, int] = {}
        while not self.is_stopping:
            messages = await self._take(subscription)
            places = _places(messages)
            if again := [place for place in places if place.offset < reached.get(place.partition, 0)]:
                self.report("messaging-redelivered", f"{again[0]} has arrived after the acknowledgements {reached}")
            await self.handle()
            if self.happens(0.03):
                break
            if await self._process(messages):
                self.note_acknowledged(places)
                subscription.acknowledge()
                reached |= {place.partition: place.offset + 1 for place in places}
            else:
                subscription.redeliver()
        try:
            await subscription.close()
        except PartitionNotAssigned:
            # A correct response only if the membership of an earlier stream can have expired.
            if subscription.stream_count == 1:
                raise
            self.ledger.count("messaging.subscription", "closed-uncommitted")
            return
        self.ledger.count("messaging.subscription", "closed")
        if self.group == READERS:
            for partition, offset in reached.items():
                self.book.closed[partition] = max(offset, self.book.closed.get(partition, 0))

    async def _process(self, messages: list[Message]) -> bool:
        return not self.happens(0.02)


class StreamPipelineActor(MemberActor):
    """Writes the results of its records in transactions."""

    group = STREAM_PIPELINE

    async def _process(self, messages: list[Message]) -> bool:
        places = _places(messages)
        if not any(outputs_of(self.group, place) for place in places):
            return True
        return await self.transact(self._transactor, places, acknowledgements=[one for _, one in messages])
