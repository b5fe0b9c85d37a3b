"""Carries out changes of policies. A queue that loses its dead-letter exchange keeps it until it owes it nothing."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from logcluster.broker.catalog.environment import CatalogEnvironment
from logcluster.broker.catalog.feed import Feed
from logcluster.broker.catalog.topics import TOPICS_PER_STEP, QueueTopics
from logcluster.broker.catalog.writer import Writer
from logcluster.core.metadata.standby_topics import standby_source_of
from logcluster.model.errors import LogClusterError
from logcluster.model.routing.entries import NamedQueue
from logcluster.runtime.fan_out import fan_out
from logcluster.wire.gen.logcluster.internal.v1 import catalog_pb2 as pb
from logcluster.wire.routing_entries import policy_from_proto

CHECK_INTERVAL_MS: Final = 2_000


class PolicyChanges:
    """Belongs to one leadership. Run `run` in a task."""

    def __init__(self, environment: CatalogEnvironment, writer: Writer, topics: QueueTopics, feed: Feed) -> None:
        self._environment, self._writer, self._topics, self._feed = environment, writer, topics, feed
        self._state = writer.state

    async def change(self, request: pb.ChangeCatalogRequest.ChangePolicies) -> None:
        """Return when the metadata has the new settings of the queues. Cancellation: the change may be made."""
        stored, deleted = list(map(policy_from_proto, request.stored)), list(map(policy_from_proto, request.deleted))
        await self._writer.submit(lambda rules: rules.change_policies(stored, deleted))
        hosts = {policy.virtual_host for policy in (*stored, *deleted)}
        draining = [queue for queue in self._state.draining.values() if queue.virtual_host in hosts]
        await fan_out(self._finish, draining, limit=TOPICS_PER_STEP)
        await self._topics.configured([name for name, one in self._state.by_topic.items() if one.virtual_host in hosts])

    async def run(self) -> None:
        while True:
            await self._writer.committed.until(lambda: self._state.draining)
            await self._environment.clock.sleep_ms(CHECK_INTERVAL_MS)
            await fan_out(self._finish, list(self._state.draining.values()), limit=TOPICS_PER_STEP)

    async def _finish(self, queue: NamedQueue) -> None:
        """Remove the former exchange, if the queue's leader has the new limits and no letters."""
        topic = self._environment.metadata.image.topic_by_name(queue.topic)
        if topic is None or topic.config.get("restore.id") or standby_source_of(topic):
            return  # counting would load the queue before its progress
        with suppress(LogClusterError, TimeoutError):
            await self._topics.configured([queue.topic])
            await self._feed.settle(self._feed.position.sequence)
            async with asyncio.timeout(CHECK_INTERVAL_MS / 1000):
                letter_count = await self._environment.count_letters(queue)
            if not letter_count:
                await self._writer.submit(lambda rules: rules.remove_former_exchange(queue))
