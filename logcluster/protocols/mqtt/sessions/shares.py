"""The shared subscriptions of one shard.

Each is an inbox with a reader for every connected member. Membership is stored only in the members' sessions, which are
in other shards. A shared subscription without readers is therefore deleted when all shards say that it has no member,
unless one has joined in the meantime.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, Final

from logcluster.core.mqtt.reasons import MqttError, Reason
from logcluster.model.errors import LogClusterError
from logcluster.model.internal_topics import MQTT_SESSIONS_TOPIC
from logcluster.protocols.mqtt.core.forwarding import Waiter
from logcluster.protocols.mqtt.core.readers import Reader
from logcluster.protocols.mqtt.core.session import Session, shared_subscription
from logcluster.protocols.mqtt.core.subscribing import Start
from logcluster.protocols.mqtt.sessions.environment import REQUEST_TIMEOUT_MS, RETRY_POLICY
from logcluster.protocols.mqtt.sessions.shard import SessionShard
from logcluster.wire.gen.logcluster.internal.v1 import mqtt_pb2 as pb, mqtt_pb2_grpc

CHECK_INTERVAL_MS: Final = 5_000
CHECKED_PER_REQUEST: Final = 500

Attach = Callable[[Session], Reader | None]
"""Returns a member's reader, or None if it has left."""


class Shares:
    """Run `run` in a task."""

    def __init__(self, shard: SessionShard) -> None:
        self._shard, self._sessions = shard, shard.sessions
        self._has_emptied = asyncio.Event()
        self._suspects: dict[str, None] = {}
        """The shared subscriptions whose members are being counted."""

    def join(self, name: str, user: str, attach: Attach, respond: Waiter) -> None:
        """Add a reader, and create the shared subscription at the cost of `user` if it does not exist."""
        if (session := self._sessions.shared.get(name)) is not None and session.subscriptions:
            self._joined(attach, respond, session, [])
            return

        def create() -> Session | None:
            try:
                return self._sessions.shared.get(name) or self._sessions.add_shared(name, user, self._now_ms())
            except MqttError as error:
                respond(error)
                return None

        done = partial(self._joined, attach, respond)
        self._shard.dispatching.add(
            Start(user, [shared_subscription(name)], create, done, respond, takes_retained=False)
        )

    def _joined(self, attach: Attach, respond: Waiter, session: Session, codes: list[int]) -> None:
        self._shard.journal.end()
        if Reason.QUOTA_EXCEEDED in codes:
            respond(MqttError(Reason.QUOTA_EXCEEDED, "there is no room for another shared subscription"))
            return
        self._suspects.pop(session.record.client_id, None)
        if (reader := attach(session)) is not None:
            self._sessions.inbox_of(session).attach(reader)
            self._shard.journal.after(partial(respond, None))

    def leave(self, session: Session, reader: Reader) -> None:
        if session.inbox is not None:
            session.inbox.detach(reader)
            if not session.inbox.readers:
                self._has_emptied.set()

    async def run(self) -> None:
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(CHECK_INTERVAL_MS / 1000):
                    await self._has_emptied.wait()
            self._has_emptied.clear()
            names = iter(list(self._sessions.shared))
            while some := list(islice(names, CHECKED_PER_REQUEST)):
                with suppress(LogClusterError):
                    await self._delete_abandoned(some)
                await self._shard.environment.clock.sleep_ms(0)

    async def _delete_abandoned(self, names: list[str]) -> None:
        shared = self._sessions.shared
        self._suspects = {name: None for name in names if name in shared and not _has_readers(shared[name])}
        for index in range(self._shard.environment.shard_count(MQTT_SESSIONS_TOPIC)):
            if self._suspects:
                suspects = [name.encode() for name in self._suspects]
                for name in await self._with_members(pb.FindShareMembersRequest(shard=index, subscriptions=suspects)):
                    self._suspects.pop(name.decode(), None)
        for suspect in self._suspects:
            if suspect in shared:
                self._sessions.delete(shared[suspect], self._now_ms())

    async def end_missed(self, session: Session) -> None:
        """End a session whose backlog is gone. The members of a shared subscription can be told only through theirs.

        Raises:
            LogClusterError: a shard is unavailable.
        """
        if session.is_shared:
            names, has_members = [session.record.client_id.encode()], False
            for index in range(self._shard.environment.shard_count(MQTT_SESSIONS_TOPIC)):
                request = pb.FindShareMembersRequest(shard=index, subscriptions=names, ends_sessions=True)
                if await self._with_members(request):
                    has_members = True
            if has_members:  # the subscription stays as the reason, until their end is committed
                return
        self._shard.evictions.delete(session, _missed())

    async def _with_members(self, request: pb.FindShareMembersRequest) -> list[bytes]:
        environment = self._shard.environment

        async def remote(channel: Any, timeout_ms: int) -> list[bytes]:
            stub: Any = mqtt_pb2_grpc.MqttShardServiceStub(channel)
            return list((await stub.FindShareMembers(request, timeout=timeout_ms / 1000)).subscriptions)

        locate = partial(environment.locate, MQTT_SESSIONS_TOPIC, request.shard)
        return await environment.peers.call(
            locate, local=None, remote=remote, policy=RETRY_POLICY, timeout_ms=REQUEST_TIMEOUT_MS
        )

    async def find_members(self, request: pb.FindShareMembersRequest) -> pb.FindShareMembersResponse:
        """Serve `FindShareMembers`. Cancellation: atomic."""
        found = [name for name in request.subscriptions if name in self._sessions.index.memberships]
        if request.ends_sessions and found:
            for session in list(self._sessions.by_client_id.values()):
                if any(name in session.subscriptions for name in found):
                    self._shard.evictions.delete(session, _missed())
        if len(found) < len(request.subscriptions):
            self._shard.following.save()  # only the real leader can commit
            await self._shard.writer.committed()
        return pb.FindShareMembersResponse(subscriptions=found)

    def _now_ms(self) -> int:
        return self._shard.environment.clock.now_ms()


def _missed() -> MqttError:
    return MqttError(Reason.QUOTA_EXCEEDED, "the session was full, and the log no longer has its next messages")


def _has_readers(session: Session) -> bool:
    return session.inbox is not None and bool(session.inbox.readers)
