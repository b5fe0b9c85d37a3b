"""Decides whether a queue's leader deletes it: on a request with conditions, or because it is unused."""

from __future__ import annotations

from typing import Final, NamedTuple, NoReturn, Protocol

from logcluster.broker.queues.state_writer import STATE_TIMEOUT_MS
from logcluster.broker.relay.consuming.deletion import delete_as_leader
from logcluster.broker.relay.consuming.environment import Environment
from logcluster.broker.relay.consuming.lifetimes import RETRY_MS, WORKER_CHECK_MS, Lifetimes
from logcluster.broker.relay.consuming.roll_call import RollCall
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.reads import find_max_timestamp
from logcluster.model.errors import LogClusterError, PreconditionFailed, QueueNotFound
from logcluster.model.queues import QueuePartitionKey
from logcluster.model.routing.entries import NamedQueue
from logcluster.runtime.event_log import get_logger

log = get_logger("relay")

LETTERS_WAIT_MS: Final = 2_000
"""How long a client's cancellation or deletion waits for the queue's dead letters to be stored."""
LETTERS_PAUSE_MS: Final = 10


class QueuePartition(NamedTuple):
    """Names the only partition of a queue."""

    topic: str
    partition: int
    topic_id: bytes


class Users(Protocol):
    """Who uses a queue at this moment."""

    def consumer_count(self) -> int:
        """Count the consumers of all listeners, and the group's other workers."""

    @property
    def has_consumers(self) -> bool:
        """Whether a listener has a consumer."""

    @property
    def is_consumer_arriving(self) -> bool:
        """Whether a consumer waits to be added."""


class Removal:
    """Only the task that serves the queue may call this. A method that has deleted the queue raises `QueueNotFound`."""

    def __init__(
        self,
        queue: NamedQueue,
        leadership: Leadership,
        environment: Environment,
        lifetimes: Lifetimes,
        roll_call: RollCall,
        *,
        users: Users,
    ) -> None:
        self._queue, self._leadership, self._environment = queue, leadership, environment
        self._lifetimes, self._roll_call, self._users = lifetimes, roll_call, users
        self._topic_id = leadership.replica.topic_id_partition.topic_id
        self._partition = QueuePartition(leadership.replica.topic, 0, self._topic_id)

    async def on_consumer_left(self, *, is_orderly: bool) -> None:
        """A consumer was cancelled, or was lost with its broker."""
        lifetimes, topic_id = self._lifetimes, self._topic_id
        if not is_orderly:
            lifetimes.doubt(topic_id)
        if self._users.has_consumers:
            return
        if is_orderly and lifetimes.is_in_doubt(topic_id) and await self.knows_all():
            lifetimes.end_doubt(topic_id)
        lifetimes.use(topic_id)
        if self._queue.is_auto_delete and self._is_in_use():
            lifetimes.check_in(topic_id, WORKER_CHECK_MS)
        elif self._queue.is_auto_delete:
            await self._delete("auto-delete", letters_wait_ms=LETTERS_WAIT_MS)

    async def check_lifetime(self) -> None:
        """Delete the queue if its time is over."""
        if self._is_in_use():
            self._lifetimes.use(self._topic_id)
            if self._queue.is_auto_delete and not self._users.has_consumers:
                self._lifetimes.check_in(self._topic_id, WORKER_CHECK_MS)
        elif self._lifetimes.has_expired(self._topic_id):
            if await self._awaits_letters():
                self._lifetimes.check_in(self._topic_id, RETRY_MS)
            else:
                await self._delete("expired")
        elif self._queue.is_auto_delete and await self._had_consumer():
            await self._delete("auto-delete")

    def _is_in_use(self) -> bool:
        """Whether the queue has a consumer, a worker or a running lease."""
        loaded = self._environment.queues.loaded(self._partition.topic, self._leadership)
        lease_count = 0 if loaded is None or loaded.core is None else loaded.core.leases.count
        return bool(self._users.consumer_count() or lease_count)

    async def knows_all(self) -> bool:
        """Whether no broker has a consumer that is not counted."""
        return await self._roll_call.is_complete() and not self._users.is_consumer_arriving

    @property
    def _may_owe_letters(self) -> bool:
        replica = self._leadership.replica
        has_records = replica.start_offset < replica.log.log_end_offset
        return has_records and self._queue.options.dead_letter_exchange is not None

    async def count_letters(self, wait_ms: int) -> int:
        """Count the messages that the queue owes to its dead-letter exchange, after waiting for them to be stored."""
        clock, replica = self._environment.clock, self._leadership.replica
        if not self._may_owe_letters:
            return 0
        deadline_ms = clock.monotonic_ms() + wait_ms
        while (count := await self._environment.queues.letter_count(replica.topic, self._partition)) and (
            clock.monotonic_ms() < deadline_ms
        ):
            await clock.sleep_ms(LETTERS_PAUSE_MS)
        return count

    async def _awaits_letters(self) -> bool:
        """Whether an expired queue has messages that may still expire into its dead-letter exchange."""
        queues, replica = self._environment.queues, self._leadership.replica
        if not self._may_owe_letters or self._lifetimes.is_in_doubt(self._topic_id):
            return False
        if not await queues.has_expiring(replica.topic, self._partition):
            return False
        return await self._lifetimes.awaits_messages(self._topic_id, self._find_newest_ms)

    async def _find_newest_ms(self) -> int:
        replica, disk = self._leadership.replica, self._environment.queues.environment.disk
        newest = await find_max_timestamp(replica, disk, end_offset=replica.high_watermark)
        return 0 if newest is None else newest.timestamp_ms

    async def _had_consumer(self) -> bool:
        key = QueuePartitionKey(self._queue.topic, self._topic_id, 0)
        progress = await self._environment.states.progress_of(key, timeout_ms=STATE_TIMEOUT_MS)
        return progress is not None and progress.had_consumer

    async def _is_empty(self) -> bool:
        """Whether the queue has no unfinished message when this returns, not even an uncommitted one."""
        replica = self._leadership.replica
        counted_offset = replica.last_stable_offset
        if replica.start_offset < counted_offset:
            counts = await self._environment.queues.counts(replica.topic, self._partition)
            if any(counts) or await self.count_letters(0):
                return False
        return replica.log.log_end_offset == counted_offset

    async def delete_on_request(self, *, if_empty: bool, if_unused: bool) -> NoReturn:
        """Delete the queue, or raise `PreconditionFailed`."""
        name = f"queue '{self._queue.name}' in vhost '{self._queue.virtual_host}'"
        if if_empty and not await self._is_empty():
            raise PreconditionFailed(f"{name} not empty", hint="")
        if if_unused and self._is_in_use():
            raise PreconditionFailed(f"{name} in use", hint="")
        await delete_as_leader(self._queue, self._leadership, self._environment, if_empty=if_empty)
        raise QueueNotFound

    async def _delete(self, reason: str, *, letters_wait_ms: int = 0) -> None:
        """Delete the queue, which looks unused, unless that must wait. Every automatic deletion comes through here."""
        if self._lifetimes.is_in_doubt(self._topic_id):
            return
        # ablation letters-before-deletion: self._users.is_consumer_arriving or self._is_in_use()
        if await self.count_letters(letters_wait_ms) or self._users.is_consumer_arriving or self._is_in_use():
            self._lifetimes.check_in(self._topic_id, RETRY_MS)
            return
        try:
            await delete_as_leader(self._queue, self._leadership, self._environment, unused_reason=reason)
        except LogClusterError as error:
            log.warning("unused_queue_not_deleted", topic=self._queue.topic, reason=reason, error=repr(error))
            self._lifetimes.check_in(self._topic_id, RETRY_MS)
        else:
            raise QueueNotFound
