"""Finds out whether the other brokers use the same object store as this one.

Equal URLs prove nothing, because a folder may be private to each machine. So each broker is asked to read an object
that this one can read. A confirmation holds for one broker epoch, since the settings can change with a restart.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import grpc

from logcluster.broker.metadata.controller_client import Channels
from logcluster.core.metadata.image import MetadataImage
from logcluster.model.backoff import Backoff
from logcluster.model.errors import RemoteStorageUnavailable
from logcluster.model.ids import Endpoint
from logcluster.objects.store import ObjectStore
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.internal.v1 import tiering_pb2, tiering_pb2_grpc
from logcluster.wire.status import error_from_rpc

log = get_logger("tiering")

REQUEST_TIMEOUT_MS: Final = 35_000
"""Longer than the time limits of a store, so that a broker can report that its store does not respond."""
BACKOFF_MS_MIN: Final = 250
BACKOFF_MS_MAX: Final = 10_000
FAILURES_REPORTED: Final = 4
"""A single failure means little: the object may have been replaced and deleted between the two reads."""


async def is_readable(store: ObjectStore, name: str) -> bool:
    """Whether an object exists. Raises `RemoteStorageUnavailable`."""
    return await store.get_range(name, 0, 1) is not None


class SharingCheck:
    """The `StoreSharing` of a broker. It has one task for each broker that is not confirmed yet.

    Attributes:
        problems: by broker ID, why an active broker has repeatedly failed to read an object.
    """

    def __init__(
        self,
        store: ObjectStore | None,
        *,
        broker_id: int,
        image: Callable[[], MetadataImage],
        channels: Channels,
        clock: Clock,
        scope: TaskScope,
    ) -> None:
        self.problems: dict[int, str] = {}
        self._store = store
        self._broker_id = broker_id
        self._image = image
        self._channels = channels
        self._clock = clock
        self._scope = scope
        self._name = ""
        self._confirmed_epochs: dict[int, int] = {}
        self._asked_epochs: dict[int, int] = {}

    def check(self, name: str) -> None:
        """See `StoreSharing`. Running checks continue with the new name."""
        self._name = name
        if self._store is None or self._scope.is_closed:
            return
        for broker_id, broker in self._image().brokers.items():
            epoch = broker.broker_epoch
            if self._asked_epochs.get(broker_id) != epoch and self._needs_check(broker_id, epoch):
                self._asked_epochs[broker_id] = epoch
                self.problems.pop(broker_id, None)
                self._scope.spawn(self._confirm(self._store, broker_id, epoch), name=f"sharing-{broker_id}")

    def is_shared_with(self, broker_id: int) -> bool:
        """See `StoreSharing`."""
        broker = self._image().brokers.get(broker_id)
        is_confirmed = broker is not None and self._confirmed_epochs.get(broker_id) == broker.broker_epoch
        return is_confirmed or broker_id == self._broker_id

    def _needs_check(self, broker_id: int, epoch: int) -> bool:
        broker = self._image().brokers.get(broker_id)
        is_host = broker is not None and broker.broker_epoch == epoch and broker.is_active and not broker.is_gateway
        return is_host and not self.is_shared_with(broker_id)

    async def _confirm(self, store: ObjectStore, broker_id: int, epoch: int) -> None:
        failure_count, backoff = 0, Backoff(BACKOFF_MS_MIN, BACKOFF_MS_MAX)
        while self._needs_check(broker_id, epoch):
            name, problem = self._name, None
            try:
                if await is_readable(store, name):
                    problem = await self._ask(broker_id, epoch, name)
                elif name == self._name:
                    break  # the next call of `check` names another object
            except RemoteStorageUnavailable:
                pass  # says nothing about the other broker
            if not self._needs_check(broker_id, epoch):
                break
            if problem is not None:
                failure_count += 1
                if failure_count == FAILURES_REPORTED:
                    log.warning("tiering_store_not_shared", broker=broker_id, reason=problem)
                if failure_count >= FAILURES_REPORTED:
                    self.problems[broker_id] = problem
            await self._clock.sleep_ms(backoff.next_ms())
        if self._asked_epochs.get(broker_id) == epoch:
            del self._asked_epochs[broker_id]
            self.problems.pop(broker_id, None)

    async def _ask(self, broker_id: int, epoch: int, name: str) -> str | None:
        """Record a confirmation, or return why the broker cannot read the object. None if that is not known."""
        if not self._needs_check(broker_id, epoch):
            return None
        broker = self._image().brokers[broker_id]
        stub: tiering_pb2_grpc.TieringServiceAsyncStub = tiering_pb2_grpc.TieringServiceStub(
            self._channels.channel(Endpoint(broker.host, broker.lane_port))
        )
        request = tiering_pb2.ProbeObjectRequest(name=name)
        try:
            response = await stub.ProbeObject(request, timeout=REQUEST_TIMEOUT_MS / 1000)
        except grpc.aio.AioRpcError as failure:
            error = error_from_rpc(failure)
            return error.message if isinstance(error, RemoteStorageUnavailable) else None
        is_same_process = response.HasField("broker_epoch") and response.broker_epoch == epoch
        if not is_same_process or not self._needs_check(broker_id, epoch):
            return None
        if not response.is_readable:
            return "its store does not have this broker's objects" if response.has_store else "it has no tiering.url"
        self._confirmed_epochs[broker_id] = epoch
        return None
