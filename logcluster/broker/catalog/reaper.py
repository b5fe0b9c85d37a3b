"""Deletes the queues whose topic or whose owner's broker is gone, and the obsolete markers of lockouts."""

from __future__ import annotations

from functools import partial
from typing import Final

from logcluster.broker.catalog.environment import CatalogEnvironment
from logcluster.broker.catalog.writer import Writer
from logcluster.core.catalog.absences import Absences, fenced_ids
from logcluster.core.catalog.records import is_marker
from logcluster.core.catalog.rules import CatalogRules
from logcluster.core.metadata.image import MetadataDelta
from logcluster.core.metadata.registrations import BrokerRegistration
from logcluster.model.routing.entries import NamedQueue, Owner
from logcluster.runtime.loop_budget import in_turns
from logcluster.runtime.wakeups import Signal

FENCED_GRACE_MS: Final = 60_000
"""A broker that is unfenced within this time keeps its light queues. Their publishers wait for confirms meanwhile."""
CHECK_INTERVAL_MS: Final = 1_000
MARKER_CHECK_INTERVAL_MS: Final = 10_000


class Reaper:
    """Compares the queues of one leadership with the metadata. Run `run` and `remove_markers` in tasks."""

    def __init__(self, environment: CatalogEnvironment, writer: Writer) -> None:
        self._metadata, self._clock = environment.metadata, environment.clock
        self._writer, self._state = writer, writer.state
        self._may_be_fenced, self._refuses_connections = environment.may_be_fenced, environment.refuses_connections
        self._absences = Absences[int](min(FENCED_GRACE_MS, environment.failure_grace_ms))
        self._is_due = False
        self._woken = Signal()

    def broker_of(self, owner: Owner) -> BrokerRegistration | None:
        """Return the registration of an owner's broker, unless that process has been replaced."""
        broker = self._metadata.image.brokers.get(owner.broker_id)
        return broker if broker is not None and broker.incarnation_id == owner.incarnation_id else None

    def on_metadata(self, delta: MetadataDelta) -> None:
        for topic in delta.removed_topics:
            if (queue := self._state.by_topic.get(topic.name)) is not None:
                self.check_topic(queue)
        if delta.changed_broker_ids:
            self._note_fencing()
            self._is_due = True
            self._woken.notify()

    def check_topic(self, queue: NamedQueue) -> None:
        """Delete a queue if its topic is gone."""
        if self.has_lost_topic(queue):
            self._writer.submit(partial(CatalogRules.delete_queue, queue=queue, owner=None))

    def has_lost_topic(self, queue: NamedQueue) -> bool:
        return queue.topic_id is not None and queue.topic_id not in self._metadata.image.topics

    async def run(self) -> None:
        self._note_fencing()
        async for queues in in_turns(list(self._state.by_topic.values()), self._clock):
            for queue in queues:
                self.check_topic(queue)
        while True:
            self._is_due, is_waiting = False, False
            async for owners in in_turns(list(self._state.owned), self._clock):
                gone = [owner for owner in owners if self._is_gone(owner)]
                releases = [self._writer.submit(partial(CatalogRules.release, owner=owner)) for owner in gone]
                for release in releases:
                    self._is_due = not await release or self._is_due
                is_waiting = is_waiting or any(owner.broker_id in self._absences for owner in owners)
            await self._woken.until(lambda: self._is_due, CHECK_INTERVAL_MS if is_waiting else None)

    async def remove_markers(self) -> None:
        """A marker must be obsolete at two checks, because the topic of a last dead letter may still be on its way."""
        while True:
            await self._writer.committed.until(lambda: self._state.marker_keys)
            obsolete: list[bytes] = []
            async for keys in in_turns(list(self._state.marker_keys), self._clock):
                obsolete += filter(self._is_obsolete, keys)
            await self._clock.sleep_ms(MARKER_CHECK_INTERVAL_MS)
            async for keys in in_turns(obsolete, self._clock):
                for removal in [self._writer.submit(partial(self._remove_marker, key)) for key in keys]:
                    await removal

    def _is_obsolete(self, key: bytes) -> bool:
        marker, topics = self._state.entry(key), self._metadata.image.topic_ids
        return is_marker(marker) and self._state.lockouts.is_obsolete(marker, topics)

    def _remove_marker(self, key: bytes, rules: CatalogRules) -> None:
        if self._is_obsolete(key):
            rules.remove_marker(key)

    def _note_fencing(self) -> None:
        self._absences.follow(fenced_ids(self._metadata.image.brokers), self._clock.monotonic_ms())

    def _is_gone(self, owner: Owner) -> bool:
        now_ms = self._clock.monotonic_ms()
        if self._may_be_fenced():
            self._absences.restart(now_ms)
        return self.broker_of(owner) is None or self._absences.is_overdue(owner.broker_id, now_ms)

    async def has_ended(self, owner: Owner) -> bool:
        """Whether a connection counts as closed. The grace does not apply if its broker refuses connections."""
        broker = self.broker_of(owner)
        return broker is None or self._is_gone(owner) or (broker.is_fenced and await self._refuses_connections(broker))
