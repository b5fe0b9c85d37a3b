"""One hosted partition of a coordinator's topic. It keeps its store up to date, and serves requests while it leads.

    standby --becomes leader--> loading --the store reaches the epoch's start--> active --leadership ends--> standby

Every replica, including the leader, keeps its part of the store up to date. State that is valid only while this broker
leads is in `shard_leader`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final

from logcluster.broker.coordinators.environment import Environment
from logcluster.broker.coordinators.listeners import ShardState
from logcluster.broker.coordinators.requests import Handler, Held, Request
from logcluster.broker.coordinators.shard_leader import ShardLeader
from logcluster.broker.coordinators.standby import Standby
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.partition import Partition
from logcluster.model.errors import LogClusterError, NotCoordinator, StorageFailure
from logcluster.model.probes import probe

STANDBY_PAUSE_MS: Final = 500
"""Committed records are gathered for so long before they go to the store, except when a load waits for them. Each write
stops the event loop for the time that two threads need to take turns, and there are many shards."""
RETRY_PAUSE_MS: Final = 200


class Shard:
    """One shard of a coordinator. Run `follow` in its own task.

    Attributes:
        leader: belongs to the newest leadership on this broker, which may have ended.
    """

    def __init__(self, partition: Partition, environment: Environment) -> None:
        self.partition = partition
        self.index = partition.index
        self.standby = Standby(partition, environment.store, environment.disk)
        self.leader: ShardLeader | None = None
        self._environment = environment
        self._clock = environment.clock
        self._is_urgent = asyncio.Event()
        """A leadership has, since the last piece was read."""

    @property
    def state(self) -> ShardState:
        """Whether this broker serves it."""
        return "standby" if self.leader is None else self.leader.state

    @property
    def epoch(self) -> int | None:
        """Leader epoch that is being loaded or served; None on standby."""
        return None if self.leader is None or self.leader.state == "standby" else self.leader.leadership.leader_epoch

    @property
    def held(self) -> Mapping[str, Held[Any]]:
        """Entities in memory; none on standby."""
        return {} if self.leader is None else self.leader.held

    async def follow(self, is_hosted: Callable[[], bool]) -> None:
        """Keep the store in step, and serve while the partition leads, as long as `is_hosted` says so.

        Raises:
            StorageFailure: the store cannot be used.
        Cancellation: the shard is ended.
        """
        self.partition.attach(self._begin)
        try:
            await self.standby.open(end_offset=self.partition.replica.initial_end_offset)
            while is_hosted():
                await self._step()
        finally:
            self.partition.detach(self._begin)
            if self.leader is not None:
                self.leader.close("this broker no longer hosts the coordinator's partition")

    def _begin(self, leadership: Leadership) -> ShardLeader:
        self.leader = ShardLeader(leadership, self.standby, self._environment)
        self._is_urgent.set()
        return self.leader

    async def _step(self) -> None:
        """Take over what is committed, and load when nothing is missing; then wait until something has happened."""
        woken: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.partition.replica.readers[woken] = None
        try:
            committed_to = self.partition.high_watermark
            try:
                has_read = await self.standby.catch_up()
                leader = self.leader
                if leader is not None and leader.state == "loading" and not has_read:
                    await leader.load()
            except StorageFailure:
                if self.partition.log.failure is None:
                    raise
                await self._clock.sleep_ms(RETRY_PAUSE_MS)  # the directory has stopped, and its owner knows
                return
            except LogClusterError:
                probe("coordinator.standby.cannot_read")
                await self._clock.sleep_ms(RETRY_PAUSE_MS)
                return
            if not has_read:
                await woken
            elif self.state != "loading" and self.standby.position.next_offset >= committed_to:
                await self._gather()
        finally:
            self.partition.replica.readers.pop(woken, None)

    def store_now(self) -> None:
        """End the current pause between writes to the store, because the leader waits for it."""
        self._is_urgent.set()

    async def _gather(self) -> None:
        """Let more records come, unless this broker leads by now; all shards go on at once, and share a write."""
        self._is_urgent.clear()
        pause_ms = STANDBY_PAUSE_MS - self._clock.monotonic_ms() % STANDBY_PAUSE_MS
        with suppress(TimeoutError):
            async with asyncio.timeout(pause_ms / 1000):
                await self._is_urgent.wait()

    # -- what the leader is asked --------------------------------------------------------------------------------

    def submit(self, request: Request) -> None:
        """Take a request; it is answered through its future.

        Raises:
            NotCoordinator: this broker does not lead the shard.
            Overloaded: too many requests wait.
        """
        if self.leader is None or self.leader.state == "standby":
            raise NotCoordinator(
                "this broker is not the coordinator",
                leader_id=self.partition.leader_id,
                leader_epoch=self.partition.leader_epoch,
            )
        self.leader.submit(request)

    def post(self, key: str, handler: Handler) -> None:
        """Let a handler of the runtime's own run, if the shard is served; nobody hears of its outcome."""
        if self.leader is not None:
            self.leader.post(key, handler)

    def on_metadata_changed(self) -> None:
        """Topics have changed: let every entity that lives have a look."""
        if self.leader is not None:
            self.leader.on_metadata_changed()

    def check(self) -> None:
        """Check every entity in memory.

        Raises:
            InvariantViolation: something that must hold does not.
        """
        for held in self.held.values():
            held.entity.check()
