"""Sends the requests of one partition to its leader, across elections and replica moves."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final, TypeVar

from logcluster.client.admin.calls import AdminCalls
from logcluster.client.connections import Stubs
from logcluster.client.context import Context
from logcluster.model.errors import BackupRefused, LeaderNotAvailable, LogClusterError, RequestTimedOut
from logcluster.wire.gen.logcluster.v1.backup_state_pb2 import FindDeletedTopicsRequest

Result = TypeVar("Result")
ATTEMPT_MS: Final = 10_000
TIMEOUT_MS_DEFAULT: Final = 60_000
GONE_MS: Final = 5_000
"""A topic that seems deleted for less time may be new, and not known to every broker yet."""


class PartitionLeader:
    """The current leader of one partition of the topic with this ID.

    Args:
        timeout_ms: how long one request is retried.

    Attributes:
        is_deleted: a request has failed because the topic was deleted.
    """

    def __init__(self, context: Context, topic: str, topic_id: bytes, partition: int, *, timeout_ms: int) -> None:
        self.is_deleted = False
        self.context = context
        self.topic = topic
        self.topic_id = topic_id
        self.partition = partition
        self._timeout_ms = timeout_ms

    def __str__(self) -> str:
        return f"{self.topic}-{self.partition}"

    @contextmanager
    def unless_deleted(self) -> Iterator[None]:
        """End the block without an error if a request finds the topic deleted."""
        try:
            yield
        except BackupRefused:
            if not self.is_deleted:
                raise

    async def ask(self, send: Callable[[Stubs, int], Awaitable[Result]]) -> Result:
        """Call `send` with the leader's stubs and a timeout, until it succeeds.

        Raises:
            BackupRefused: the topic was deleted.
            TopicAuthorizationFailed: the topic is hidden from the caller.
            RequestTimedOut: the partition stayed unavailable; the message says why.
        """
        context = self.context
        failed_at_ms: int | None = None

        async def attempt(left_ms: int) -> Result:
            nonlocal failed_at_ms
            try:
                leader = context.cache.leader(self.topic, self.partition, topic_id=self.topic_id)
                if leader is None:
                    context.metadata.add_topics(self.topic)
                    await context.metadata.refresh()
                    leader = context.cache.leader(self.topic, self.partition, topic_id=self.topic_id)
                if leader is None and (refusal := context.cache.refusal(self.topic)):
                    raise refusal
                if leader is None or leader.broker_id is None:
                    raise LeaderNotAvailable("the partition has no leader")
                return await send(context.connections.stubs(leader.broker_id), min(max(left_ms, 1_000), ATTEMPT_MS))
            except LogClusterError:
                now_ms = context.clock.monotonic_ms()
                failed_at_ms = failed_at_ms or now_ms
                if context.cache.is_gone(self.topic, self.topic_id) and (
                    now_ms - failed_at_ms > GONE_MS or await self._has_committed_deletion()
                ):
                    self.is_deleted = True
                    raise BackupRefused(
                        f"topic {self.topic!r} was deleted while it was being copied", hint="run the command again"
                    ) from None
                context.metadata.request_refresh()
                raise

        try:
            result: Result = await AdminCalls(context).retry(attempt, timeout_ms=self._timeout_ms)
        except LogClusterError as error:
            if not error.retriable:
                raise
            raise RequestTimedOut(
                f"{self} made no progress for {self._timeout_ms / 1000:g} s: {error.message}",
                hint="run `logcluster doctor` to find the cause, and then run the command again",
                topic=self.topic,
                partition=self.partition,
                waiting_for="progress",
            ) from error
        return result

    async def _has_committed_deletion(self) -> bool:
        request = FindDeletedTopicsRequest(topic_ids=[self.topic_id])
        with suppress(LogClusterError):
            calls = AdminCalls(self.context)
            found = await calls.ask(lambda stubs: stubs.backup_state.FindDeletedTopics, request, timeout_ms=1_000)
            return bool(found.topic_ids)
        return False
