"""Serves a shard that this broker leads: loads it, handles requests and expires deadlines. There is one object per
leadership.

It is attached to the partition's leadership, and starts and ends with it. Requests wait while it loads. A load that
finishes after the leadership has ended changes nothing (KAFKA-4362). At the end, the entities in memory are discarded
together with any uncommitted changes. The store holds only committed records, and an entity that is not in memory is
read from it.
"""

from __future__ import annotations

import asyncio
from collections import deque
from heapq import heappop, heappush
from typing import Any, Final

from logcluster.broker.cluster_clock import stamp_ms
from logcluster.broker.coordinators.environment import Environment
from logcluster.broker.coordinators.listeners import ShardState
from logcluster.broker.coordinators.request_batch import RequestBatch, Times
from logcluster.broker.coordinators.requests import Handler, Held, Request
from logcluster.broker.coordinators.shares import RequestShares
from logcluster.broker.coordinators.standby import Standby
from logcluster.broker.replication.leadership import Leadership
from logcluster.core.coordinators.machine import Result
from logcluster.model.errors import LogClusterError, NotCoordinator, Overloaded
from logcluster.model.limits import COORDINATOR_QUEUE_LENGTH_MAX
from logcluster.model.probes import probe
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.failpoints import failpoint
from logcluster.storage.shard_store import ShardStore

log = get_logger("coordinators")

RETRY_PAUSE_MS: Final = 200
REQUESTS_PER_TURN_MAX: Final = 500
ENTITIES_PER_PIECE: Final = 100
CACHED_KEY_BYTES: Final = 1_024
"""Large entities count as more keys, so that the limit of the cache also bounds its bytes."""
INTERNAL_TIMEOUT_MS: Final = 10_000


class ShardLeader:
    """The active coordinator of one shard, as a `StateMachine` of the leadership.

    Attributes:
        state: `standby` after the leadership has ended.
        held: the entities in memory, least recently used first.
    """

    def __init__(self, leadership: Leadership, standby: Standby, environment: Environment) -> None:
        self.leadership = leadership
        self.held: dict[str, Held[Any]] = {}
        self._replica = leadership.replica
        self._standby = standby
        self._coordinator, self._codec = environment.coordinator, environment.codec
        self._store, self._clock, self._scope = environment.store, environment.clock, environment.scope
        self._listeners, self._allowance_ms = environment.listeners, environment.allowance_ms
        self._turn_end = environment.turn_end
        self._waiting: deque[Request] = deque()
        self._ready: deque[Request] = deque()
        self._reading: dict[str, list[Request]] = {}
        self._reading_count = 0
        self._has_turn = False
        self._is_paused = False
        self._shares = RequestShares()
        self._deadlines: list[tuple[int, str]] = []
        self._timer: asyncio.TimerHandle | None = None
        self._load_target = leadership.state.epoch_start_offset
        self._began_ms = self._clock.monotonic_ms()
        self.state: ShardState = "standby"
        self._enter("loading")

    # -- life ----------------------------------------------------------------------------------------------------

    def _enter(self, state: ShardState) -> None:
        self.state = state
        self._listeners.on_state(self._replica.topic_partition, state)

    def on_high_watermark(self, high_watermark: int) -> None:
        """The standby takes over what is committed; there is nothing to do here."""

    def end(self, error: LogClusterError) -> None:
        """Another broker leads, or none, or this one in a later epoch: who waits has to ask again."""
        self.close("the coordinator has moved to another broker")

    def close(self, reason: str) -> None:
        """Throw away what is in memory, and tell everybody who waits; idempotent."""
        if self.state == "standby":
            return
        log.info(
            "shard_unloaded",
            partition=str(self._replica.topic_partition),
            leader_epoch=self.leadership.leader_epoch,
            state=self.state,
            reason=reason,
        )
        waiting = [*self._waiting, *self._ready, *(item for items in self._reading.values() for item in items)]
        self._waiting.clear()
        self._ready.clear()
        self._reading.clear()
        self._reading_count = 0
        for request in waiting:
            request.fail(NotCoordinator(reason))
        for held in self.held.values():
            self._count(held, -1)
        self.held.clear()
        self._deadlines.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._enter("standby")

    async def load(self) -> None:
        """Load what lives, and begin to serve; nothing while something from before the leadership is missing.

        Raises:
            StorageFailure: the store cannot be read.
        """
        # ablation load-to-the-epoch-start: False
        if self._replica.high_watermark < self._load_target or self._standby.is_behind:
            return
        failpoint("coordinator.load.before")
        live = await self._store.read(self._find_live)
        loaded: dict[str, Held[Any]] = {}
        for count, (key, pairs) in enumerate(live, 1):
            loaded[key] = self._build(key, pairs)
            if count % ENTITIES_PER_PIECE == 0:
                await self._clock.sleep_ms(0)
        if self.state != "loading":
            probe("coordinator.load.ended_late")
            return
        failpoint("coordinator.load.after")
        for key, held in loaded.items():
            self._hold(key, held)
        self._enter("active")
        log.info(
            "shard_loaded",
            partition=str(self._replica.topic_partition),
            leader_epoch=self.leadership.leader_epoch,
            records=self._standby.position.key_count,
            entities=len(loaded),
            duration_ms=self._clock.monotonic_ms() - self._began_ms,
        )
        self._ready.extend(self._waiting)
        self._waiting.clear()
        self._want_turn()

    def _find_live(self, store: ShardStore) -> list[tuple[str, list[tuple[bytes, bytes]]]]:
        """Every entity that needs looking after, with its records. Blocks."""
        codec, shard = self._codec, self._replica.topic_id_partition
        found: list[tuple[str, list[tuple[bytes, bytes]]]] = []
        start = b""
        while (first := store.first_key(shard, start)) is not None:
            key = codec.entity_of(first)
            prefix = codec.prefix(key)
            marks = codec.live_marks(key)
            if any(store.first_key(shard, mark, mark + b"\xff" * 8) is not None for mark in marks):
                found.append((key, store.read(shard, codec.loaded_prefix(key))))
            start = prefix + b"\xff" * 8
        return found

    def _build(self, key: str, pairs: list[tuple[bytes, bytes]]) -> Held[Any]:
        entity = self._coordinator.new_entity(key)
        for stored_key, value in pairs:
            record = self._codec.decode(stored_key, value)
            if record is not None:
                entity.replay(record)
        return Held(entity, is_stored=bool(pairs))

    # -- requests ------------------------------------------------------------------------------------------------

    def submit(self, request: Request) -> None:
        """Take a request; it is answered through its future.

        Raises:
            Overloaded: too many requests wait.
        """
        uncommitted_count = len(self.leadership.waiters)
        waiting_count = len(self._waiting) + len(self._ready) + self._reading_count + uncommitted_count
        if not self._shares.take(request.future, used=waiting_count, total=COORDINATOR_QUEUE_LENGTH_MAX):
            probe("coordinator.queue.full")
            raise Overloaded(
                f"the coordinator has reached its limit of {COORDINATOR_QUEUE_LENGTH_MAX} pending requests, "
                "or this user's share of them"
            )
        if self.state == "loading":
            probe("coordinator.request.waits_for_load")
            self._waiting.append(request)
            return
        self._ready.append(request)
        self._want_turn()

    def post(self, key: str, handler: Handler) -> None:
        """Let a handler of the runtime's own run, if the shard is served; nobody hears of its outcome."""
        if self.state == "active":
            deadline_ms = self._clock.monotonic_ms() + INTERNAL_TIMEOUT_MS
            self._ready.append(Request(key, handler, deadline_ms=deadline_ms, future=None, uses_reserve=True))
            self._want_turn()

    def pause(self) -> None:
        """Let requests wait until `resume`, so that the shard appends nothing. For the cut of a backup."""
        self._is_paused = True

    def resume(self) -> None:
        """Handle the requests that have waited since `pause`."""
        self._is_paused = False
        self._want_turn()

    def _want_turn(self) -> None:
        if not self._has_turn and self._ready:
            self._has_turn = True
            self._turn_end.add_first(self._take_turn)

    def _take_turn(self) -> None:
        self._has_turn = False
        if self.state != "active" or self._is_paused:
            return
        clock = self._clock
        wall_ms = stamp_ms(clock) if self._coordinator.stamps_ages else clock.now_ms()
        turn = RequestBatch(self, self._codec, Times(now_ms=clock.monotonic_ms(), wall_ms=wall_ms))
        touched: dict[str, Held[Any]] = {}
        for _ in range(REQUESTS_PER_TURN_MAX):
            if not self._ready:
                break  # also when the disk has failed in this turn, and all of this is over
            request = self._ready.popleft()
            if request.is_over:
                continue
            held = self.held.get(request.key)
            if held is None:
                self._read_first(request)
            else:
                turn.handle(request, held)
                touched[request.key] = held
        turn.finish()
        for key, held in touched.items():
            if held.last_offset == 0 and not held.is_stored and held.entity.is_at_rest():
                self._forget(key, held)  # asked after, but not there
        self._trim()
        self._want_turn()

    def _read_first(self, request: Request) -> None:
        """The entity is not in memory: read it, and let the requests to it wait, in their order."""
        self._reading_count += 1
        waiting = self._reading.get(request.key)
        if waiting is not None:
            waiting.append(request)
            return
        self._reading[request.key] = [request]
        self._scope.spawn(self._read(request.key), name=f"read-{self._replica.index}")

    async def _read(self, key: str) -> None:
        shard, prefix = self._replica.topic_id_partition, self._codec.loaded_prefix(key)
        pairs = await self._store.read(lambda shards: shards.read(shard, prefix))
        if self.state != "active":
            return  # whoever waited has been told
        self._hold(key, self._build(key, pairs))
        waiting = self._reading.pop(key, [])
        self._reading_count -= len(waiting)
        self._ready.extendleft(reversed(waiting))
        self._want_turn()

    # -- entities in memory ------------------------------------------------------------------------------------------

    def _hold(self, key: str, held: Held[Any]) -> None:
        """Keep an entity that was read from the store."""
        held.entity.on_loaded(self._clock.monotonic_ms())
        self.held[key] = held
        self._measure(held)
        self._note_deadline(key, held)

    def _forget(self, key: str, held: Held[Any]) -> None:
        if self.held.pop(key, None) is not None:
            self._count(held, -1)

    def _measure(self, held: Held[Any]) -> None:
        entity = held.entity
        owner, size_bytes = entity.owner, entity.memory_bytes
        key_count = max(entity.key_count, size_bytes // CACHED_KEY_BYTES) + 1
        if size_bytes != held.size_bytes or key_count != held.key_count or owner != held.owner:
            self._count(held, -1)
            held.owner, held.size_bytes, held.key_count = owner, size_bytes, key_count
            self._count(held, 1)

    def _count(self, held: Held[Any], sign: int) -> None:
        self._store.cached_key_count += sign * held.key_count
        if held.owner and self._coordinator.pool is not None:
            self._coordinator.pool.add(held.owner, sign * held.size_bytes)

    def _trim(self) -> None:
        """Forget entities at rest, those that were used least recently first, while there are too many keys."""
        if not self._store.is_cache_full():
            return
        stored_to = self._standby.position.next_offset
        for key, held in list(self.held.items()):
            if held.entity.is_at_rest() and held.last_offset <= stored_to:
                probe("coordinator.entity.forgotten")
                self._forget(key, held)
                if not self._store.is_cache_full():
                    return

    def on_changed(self, request: Request, held: Held[Any]) -> None:
        """The entity may have changed: its deadline, its size, its place among the recently used."""
        key = request.key
        if self.held.pop(key, None) is not held:
            return
        self.held[key] = held
        self._measure(held)
        self._note_deadline(key, held)

    def on_committed(self, key: str, result: Result[Any, Any]) -> None:
        """What the result shows is committed."""
        held = self.held.get(key)
        if held is not None and (result.records or result.wake):
            self._listeners.on_committed(self._replica.topic_partition, key, held.entity, result)

    def on_append_refused(self, request: Request) -> None:
        """Look at the entity again after a pause: what was due is due still."""
        held = self.held.get(request.key)
        if held is not None:
            self._note_deadline(request.key, held, not_before_ms=self._clock.monotonic_ms() + RETRY_PAUSE_MS)

    # -- time ----------------------------------------------------------------------------------------------------

    def reschedule(self, key: str) -> None:
        """The deadline of an entity in memory has changed outside a request."""
        self._note_deadline(key, self.held[key])

    def _note_deadline(self, key: str, held: Held[Any], *, not_before_ms: int = 0) -> None:
        deadline_ms = held.entity.next_deadline_ms()
        if deadline_ms is None:
            return
        deadline_ms = max(deadline_ms, not_before_ms)
        if held.noted_ms is None or deadline_ms < held.noted_ms:
            held.noted_ms = deadline_ms
            heappush(self._deadlines, (deadline_ms, key))
            self._arm()

    def _arm(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._deadlines:
            delay_ms = max(0, self._deadlines[0][0] - self._clock.monotonic_ms())
            self._timer = asyncio.get_running_loop().call_later(delay_ms / 1000, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        now_ms = self._clock.monotonic_ms()
        while self._deadlines and self._deadlines[0][0] <= now_ms:
            noted_ms, key = heappop(self._deadlines)
            held = self.held.get(key)
            if held is None or held.noted_ms != noted_ms:
                continue
            held.noted_ms = None
            deadline_ms = held.entity.next_deadline_ms()
            if deadline_ms is not None and deadline_ms <= now_ms:
                if deadline_ms + self._allowance_ms() <= now_ms:
                    self.post(key, self._coordinator.expire)
                # In case that nothing comes of it.
                self._note_deadline(key, held, not_before_ms=now_ms + RETRY_PAUSE_MS)
            else:
                self._note_deadline(key, held)
        self._arm()

    def on_metadata_changed(self) -> None:
        """Topics have changed: let every entity that lives have a look."""
        if not self._coordinator.follows_metadata:
            return
        for key, held in self.held.items():
            if not held.entity.is_at_rest():
                self.post(key, self._coordinator.on_metadata_changed)
