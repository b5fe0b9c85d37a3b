"""Polls the coordinator for changes, and knows whether this broker's view is current. See `core/catalog/leases`."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from logcluster.broker.catalog.environment import CatalogEnvironment
from logcluster.broker.catalog.replica import CatalogReplica
from logcluster.core.catalog.leases import FENCED_LEASE_MS, LEASE_MS
from logcluster.core.catalog.records import NO_POSITION, Position, Record
from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.model.backoff import Backoff
from logcluster.model.errors import CoordinatorNotAvailable, LogClusterError
from logcluster.model.internal_topics import CATALOG_TOPIC
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.wakeups import Interrupter, Signal
from logcluster.wire.catalog_records import position_from_proto, position_to_proto
from logcluster.wire.gen.logcluster.internal.v1 import catalog_pb2 as pb

POLL_WAIT_MS: Final = 2_000
POLL_TIMEOUT_MS: Final = 4_000
BACKOFF_MS_MIN: Final = 5
BACKOFF_MS_MAX: Final = 250
LAPSE_MS: Final = 5_000
"""A stale view whose last lease is this old was out of contact. It counts as recovering for the same time."""
_NEVER_MS: Final = -(1 << 62)

Poll = Callable[[pb.FollowCatalogRequest, int], Awaitable[pb.FollowCatalogResponse]]
"""Sends one poll to the coordinator, given its timeout in milliseconds."""


class CatalogFollower:
    """Keeps a replica up to date, from the moment that the catalog's topic exists.

    Attributes:
        progressed: notified after each response that was applied.
        requests: interrupted when the coordinator changes.
        lapse_count: see `Catalog.lapse_count`.
    """

    def __init__(self, environment: CatalogEnvironment, replica: CatalogReplica, poll: Poll) -> None:
        self.progressed = Signal()
        self.requests = Interrupter()
        self.lapse_count = 0
        self._broker_id, self._metadata, self._clock = environment.broker_id, environment.metadata, environment.clock
        self._replica, self._poll, self._may_be_fenced = replica, poll, environment.may_be_fenced
        self._scope = TaskScope("catalog-follower", on_fault=environment.on_fault)
        self._leadership: tuple[int | None, int] | None = None
        self._leased_ms = _NEVER_MS
        self._revoked_ms = _NEVER_MS
        self._recovered_ms = _NEVER_MS
        self._is_frozen = False
        """The catalog lost its coordinator while the view was current, so nothing can have changed since."""
        self._long_poll: asyncio.Task[pb.FollowCatalogResponse | LogClusterError] | None = None
        self._polling: asyncio.Task[pb.FollowCatalogResponse | LogClusterError] | None = None
        self._snapshot: dict[bytes, bytes] = {}
        self._snapshot_position = NO_POSITION
        self._problem = "it has not been loaded yet"
        self._woken = Signal()

    @property
    def is_current(self) -> bool:
        age_ms = self._clock.monotonic_ms() - self._leased_ms
        if age_ms < FENCED_LEASE_MS:
            return True
        is_leased = (age_ms < LEASE_MS or self._is_frozen) and self._leased_ms > self._revoked_ms
        return is_leased and not self._may_be_fenced()

    @property
    def was_current(self) -> bool:
        return self._leased_ms > _NEVER_MS

    @property
    def is_recovering(self) -> bool:
        return self._clock.monotonic_ms() - self._recovered_ms < LAPSE_MS

    def _renew(self, sent_ms: int) -> None:
        now_ms = self._clock.monotonic_ms()
        if _NEVER_MS < self._leased_ms <= now_ms - LAPSE_MS and not self.is_current:
            self._recovered_ms = now_ms
            self.lapse_count += 1
        self._leased_ms = max(self._leased_ms, sent_ms)

    async def wait_until_current(self, timeout_ms: int) -> None:
        """Raises `CoordinatorNotAvailable` after the timeout."""
        if not self.is_current and self._long_poll is not None:
            self._long_poll.cancel()
        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        while not self.is_current:
            if self._clock.monotonic_ms() >= deadline_ms:
                raise CoordinatorNotAvailable(f"this broker's copy of the catalog is not current: {self._problem}")
            # The end of the doubt about fencing is not announced.
            await self.progressed.wait(BACKOFF_MS_MAX)

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        topic = image.topic_by_name(CATALOG_TOPIC)
        if topic is None or self._scope.is_closed:
            return
        now_ms = self._clock.monotonic_ms()
        if self._broker_id in delta.changed_broker_ids:
            self._revoked_ms = now_ms  # it may have been fenced and unfenced since the last image
        partition = topic.partitions[0]
        leadership = (partition.leader_id, partition.leader_epoch)
        if leadership == self._leadership:
            return
        if self._leadership is None:
            self._scope.spawn(self._run(), name="catalog-follow")
        self._leadership = leadership
        if self._is_frozen and self.is_current:
            # The new coordinator assumes a full lease. Half of one allows for the delay of the metadata.
            self._leased_ms = max(self._leased_ms, now_ms - LEASE_MS // 2, self._revoked_ms + 1)
        self._is_frozen = partition.leader_id is None and now_ms - self._leased_ms < LEASE_MS
        if self._polling is not None:
            self._polling.cancel()
        self.requests.interrupt()
        self._woken.notify()

    async def close(self) -> None:
        await self._scope.close()

    async def _run(self) -> None:
        backoff, has_lease = Backoff(BACKOFF_MS_MIN, BACKOFF_MS_MAX), False
        while True:
            sent_ms = self._clock.monotonic_ms()
            wait_ms = POLL_WAIT_MS if has_lease and self.is_current else 0
            self._polling = polling = self._scope.spawn(self._ask(wait_ms), name="catalog-poll")
            self._long_poll = polling if wait_ms else None
            await asyncio.wait([polling])
            has_lease = False
            if polling.cancelled():
                continue
            response = polling.result()
            if isinstance(response, LogClusterError):
                self._problem = response.message
                await self._woken.wait(backoff.next_ms())
                continue
            backoff.reset()
            await self._apply(response)
            if has_lease := response.grants_lease:
                self._renew(sent_ms)
            self.progressed.notify()

    async def _ask(self, wait_ms: int) -> pb.FollowCatalogResponse | LogClusterError:
        request = pb.FollowCatalogRequest(
            broker_id=self._broker_id,
            position=position_to_proto(self._replica.position),
            wait_ms=wait_ms,
            snapshot=position_to_proto(self._snapshot_position),
            snapshot_index=len(self._snapshot),
        )
        try:
            response = await self._poll(request, POLL_TIMEOUT_MS)
        except LogClusterError as error:
            return error
        offset = response.metadata_offset
        if not await self._metadata.wait_until(lambda image: image.offset >= offset, timeout_ms=POLL_TIMEOUT_MS):
            return CoordinatorNotAvailable("the broker's metadata lacks the topics of new queues")
        return response

    async def _apply(self, response: pb.FollowCatalogResponse) -> None:
        position = position_from_proto(response.position)
        if not response.snapshot_index:
            self._snapshot = {}
        if response.HasField("snapshot_index"):
            self._snapshot_position = position
            self._snapshot.update((record.key, record.value) for record in response.records)
            if response.has_more:
                return
            values, self._snapshot = self._snapshot, {}
            await self._replica.apply_snapshot(values, position)
        else:
            records = (Record(one.key, one.value if one.HasField("value") else None) for one in response.records)
            await self._replica.apply_changes(records, position)
        if response.settled_sequence >= 0:
            self._replica.settle(Position(position.leader_epoch, response.settled_sequence))
