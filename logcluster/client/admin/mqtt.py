"""`client.admin.mqtt`: the admin calls for the sessions and retained messages of MQTT clients."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Final

from logcluster.client.admin.calls import ATTEMPT_MS, AdminCalls
from logcluster.client.connections import call
from logcluster.client.context import Context
from logcluster.client.retry import Doubt, is_transient
from logcluster.core.mqtt.descriptions import PAGE_ENTRIES_MAX, MqttSession, RetainedMessage, SessionState
from logcluster.model.errors import (
    CoordinatorNotAvailable,
    InvalidRequest,
    LogClusterError,
    NotFound,
)
from logcluster.runtime.fan_out import fan_out
from logcluster.wire.gen.logcluster.v1 import mqtt_pb2 as pb
from logcluster.wire.mqtt_descriptions import STATE_NUMBERS, retained_from_proto, session_from_proto

_SHARDS_AT_A_TIME: Final = 16
_SHARE_MARGIN: Final = 20
_SHARD_TIMEOUT_MS: Final = 5_000
_TOPICS_PER_DELETION: Final = 200
"""With names of 4 KiB, a request stays below 1 MiB."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MqttSessionPage:
    """The result of `MqttAdmin.sessions`."""

    sessions: tuple[MqttSession, ...] = ()
    """The sessions, ordered by name."""
    count: int = 0
    """The number of matching sessions on all pages, except those of unavailable shards."""
    next_after: str | None = None
    """The `after` of the next page, or `None` on the last one."""
    unavailable: Mapping[int, str] = field(default_factory=dict)
    """The shards whose sessions are missing, each with the reason."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RetainedPage:
    """The result of `MqttAdmin.retained`."""

    messages: tuple[RetainedMessage, ...] = ()
    """The messages, ordered by topic."""
    next_after: str | None = None
    """The `after` of the next page, or `None` on the last one."""


class MqttAdmin:
    """The admin calls for the sessions and retained messages of MQTT clients. Available as `Admin.mqtt`."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._calls = AdminCalls(context)

    async def sessions(
        self, *, prefix: str = "", state: SessionState | None = None, after: str | None = None, limit: int = 1_000
    ) -> MqttSessionPage:
        """Return a page of sessions and shared subscriptions. It names each shard that did not respond within 5 s.

        Args:
            prefix: Only those whose name starts with this.
            state: Only those that are `connected`, `disconnected` or `shared`.
            after: The `next_after` of the previous page.
            limit: The largest number of entries, up to 1,000. A page that is not the last can have fewer.
        """
        _check_limit(limit)
        if state is not None and state not in STATE_NUMBERS:
            raise InvalidRequest(f"state must be one of {', '.join(STATE_NUMBERS)}, not {state!r}")
        timeout_ms = self._calls.timeout_ms(None, _SHARD_TIMEOUT_MS)

        async def ask(index: int) -> pb.ListMqttSessionsResponse | LogClusterError:
            # Names are spread evenly, so a little more than its share from each shard usually fills the page.
            share = min(limit, limit * 5 // (4 * len(shards.shards)) + _SHARE_MARGIN)
            request = pb.ListMqttSessionsRequest(partition=index, prefix=prefix, after=after or "", limit=share)
            if state is not None:
                request.state = STATE_NUMBERS[state]
            try:
                response = await self._ask_leader(
                    "ListMqttSessions", request, index, known=shards, timeout_ms=timeout_ms
                )
            except LogClusterError as error:
                return error
            return response or CoordinatorNotAvailable("the broker does not know the shard yet")

        with _checking_text():
            shards = await self._find()
            results = await fan_out(ask, range(len(shards.shards)), limit=_SHARDS_AT_A_TIME)
        errors = {index: result for index, result in enumerate(results) if isinstance(result, LogClusterError)}
        if errors and len(errors) == len(results):
            raise min(errors.values(), key=is_transient)
        pages = [result for result in results if not isinstance(result, LogClusterError)]
        return merged(pages, limit, {index: error.message for index, error in errors.items()})

    async def describe_session(self, name: str) -> MqttSession:
        """Return a session with its subscriptions.

        Args:
            name: A client ID, or `$share/NAME/FILTER`.

        Raises:
            NotFound: There is no such session.
        """
        with _checking_text():
            request = pb.DescribeMqttSessionRequest(name=name)
            response = await self._ask_leader("DescribeMqttSession", request, name)
        if response is None:
            raise NotFound(f"there is no MQTT session {name!r}")
        return session_from_proto(response.session)

    async def delete_session(self, name: str) -> bool:
        """Delete a session with its subscriptions and queued messages. Its client is disconnected with reason 0x98.

        Args:
            name: A client ID, or `$share/NAME/FILTER`.

        Returns:
            Whether the session existed, or may have been deleted by an attempt whose response was lost.
        """
        doubt = Doubt("the session was deleted")
        with _checking_text():
            request = pb.DeleteMqttSessionRequest(name=name)
            response = await self._ask_leader("DeleteMqttSession", request, name, doubt=doubt)
        return response is not None and (response.existed or doubt.is_there)

    async def retained(
        self, topic_filter: str = "#", *, after: str | None = None, limit: int = 1_000, payload_bytes_max: int = 1_024
    ) -> RetainedPage:
        """Return a page of the retained messages that the caller may receive.

        Args:
            topic_filter: An MQTT topic filter. One that starts with a wildcard matches no topic that starts with `$`.
            after: The `next_after` of the previous page.
            limit: The largest number of messages, up to 1,000. A page that is not the last can have fewer.
            payload_bytes_max: Return only this many bytes of each payload.
        """
        _check_limit(limit)
        with _checking_text():
            request = pb.ListRetainedMessagesRequest(
                topic_filter=topic_filter,
                after=after or "",
                limit=limit,
                payload_bytes_max=min(max(payload_bytes_max, 0), 2**31 - 1),
            )
            response = await self._calls.ask(lambda stubs: stubs.mqtt.ListRetainedMessages, request)
        messages = tuple(map(retained_from_proto, response.messages))
        return RetainedPage(messages=messages, next_after=messages[-1].topic if response.has_more else None)

    async def delete_retained(self, topics: Iterable[str]) -> None:
        """Delete retained messages by publishing an empty one to each topic, which current subscribers receive.

        Args:
            topics: Topic names, without wildcards. After an error, some of the messages may have been deleted.
        """
        if isinstance(topics, str):
            raise InvalidRequest("topics must be a list of topic names, not one string")
        names = list(topics)
        with _checking_text():
            for start in range(0, len(names), _TOPICS_PER_DELETION):
                request = pb.DeleteRetainedMessagesRequest(topics=names[start : start + _TOPICS_PER_DELETION])
                await self._calls.ask(lambda stubs: stubs.mqtt.DeleteRetainedMessages, request)

    async def _find(self, name: str | None = None, timeout_ms: int | None = None) -> pb.FindMqttShardsResponse:
        request = pb.FindMqttShardsRequest(name=name)
        response: pb.FindMqttShardsResponse = await self._calls.ask(
            lambda stubs: stubs.mqtt.FindMqttShards, request, timeout_ms=timeout_ms
        )
        return response

    async def _ask_leader(
        self,
        method: str,
        request: object,
        target: int | str,
        *,
        known: pb.FindMqttShardsResponse | None = None,
        timeout_ms: int | None = None,
        doubt: Doubt | None = None,
    ) -> Any:
        """Send a request to the leader of a partition or of a name's shard. Return None if there is no such shard."""
        context, name = self._context, target if isinstance(target, str) else None

        async def attempt(left_ms: int) -> Any:
            nonlocal known
            found, known = known or await self._find(name, left_ms), None
            shard = next((one for one in found.shards if name is not None or one.partition == target), None)
            if shard is None:
                return None
            if not shard.HasField("leader_id"):
                raise CoordinatorNotAvailable("the shard has no leader")
            if shard.leader_id not in context.cache.brokers:
                await context.metadata.refresh()
            stub = context.connections.stubs(shard.leader_id).mqtt
            return await call(getattr(stub, method), request, timeout_ms=min(left_ms, ATTEMPT_MS))

        note = None if doubt is None else doubt.note
        return await self._calls.retry(attempt, timeout_ms=timeout_ms, on_failure=note, is_worth_it=is_transient)


def merged(pages: list[pb.ListMqttSessionsResponse], limit: int, unavailable: Mapping[int, str]) -> MqttSessionPage:
    """Join the pages of the shards. It stops where the first unfinished one does, so that no name is skipped."""
    found = sorted((one for page in pages for one in page.sessions), key=lambda one: one.name)
    end = min((page.sessions[-1].name for page in pages if page.has_more), default=None)
    kept = [one for one in found if end is None or one.name <= end][:limit]
    return MqttSessionPage(
        sessions=tuple(map(session_from_proto, kept)),
        count=sum(page.match_count for page in pages),
        next_after=kept[-1].name if end is not None or len(kept) < len(found) else None,
        unavailable=unavailable,
    )


def _check_limit(limit: int) -> None:
    if not 1 <= limit <= PAGE_ENTRIES_MAX:
        raise InvalidRequest(f"limit must be between 1 and {PAGE_ENTRIES_MAX}, not {limit}")


@contextmanager
def _checking_text() -> Iterator[None]:
    try:
        yield
    except UnicodeError as error:
        raise InvalidRequest("client IDs and topics must be valid UTF-8") from error
