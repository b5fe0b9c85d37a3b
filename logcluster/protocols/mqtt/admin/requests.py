"""The requests of operators about MQTT sessions and retained messages, with their permissions and audit events."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import aclosing
from typing import Final

from logcluster.broker.metadata.pauses import late_request
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.audit import audited
from logcluster.core.mqtt.descriptions import PAGE_ENTRIES_MAX, MqttSession, RetainedMessage, SessionState
from logcluster.core.mqtt.messages import Publication, record_headers
from logcluster.core.mqtt.reasons import MqttError
from logcluster.core.mqtt.topics import check_filter, name_problem
from logcluster.model.abbreviation import abbreviated
from logcluster.model.caller import Caller
from logcluster.model.errors import InvalidRequest, RequestTimedOut, UnknownTopicOrPartition
from logcluster.model.routing.messages import Message
from logcluster.protocols.mqtt.admin.administration import (
    ENTRY_OVERHEAD_BYTES,
    PAGE_BYTES,
    MqttAdministration,
    SessionPage,
)
from logcluster.protocols.mqtt.core.forwarding import HEADER_OVERHEAD_BYTES
from logcluster.protocols.mqtt.sessions.requests import MqttRequests

TOPIC_COST: Final = 60
"""Of authorizing or publishing one deletion, in units of the loop's budget."""


class MqttAdminRequests:
    """Every method raises what `Access.check` and the method of `MqttAdministration` raise."""

    def __init__(self, administration: MqttAdministration, clients: MqttRequests, *, access: Access) -> None:
        self._administration = administration
        self._clients = clients
        self._access = access

    def leaders(self, caller: Caller, name: str | None) -> dict[int, int | None]:
        """Return the leader of each session shard, or of the one for a name."""
        self._access.check(caller, Operation.CONNECT)
        return self._administration.leaders(name)

    async def sessions(
        self, caller: Caller, index: int, *, prefix: str, state: SessionState | None, after: str, limit: int
    ) -> SessionPage:
        """Return a page of one shard's sessions."""
        self._access.check(caller, Operation.DESCRIBE_CLUSTER)
        return await self._administration.sessions(index, prefix=prefix, state=state, after=after, limit=_limit(limit))

    async def describe(self, caller: Caller, name: str) -> MqttSession:
        """Return a session with its subscriptions."""
        self._access.check(caller, Operation.DESCRIBE_CLUSTER)
        return await self._administration.describe(name)

    async def delete(self, caller: Caller, name: str) -> bool:
        """Delete a session, and return whether it existed. Cancellation: it may be deleted."""
        self._access.check(caller, Operation.ALTER_CLUSTER)
        with audited(caller, "delete_mqtt_session", abbreviated(name, 1_000)):
            return await self._administration.delete(name)

    async def retained(
        self, caller: Caller, topic_filter: str, *, after: str, limit: int, payload_bytes_max: int
    ) -> tuple[list[RetainedMessage], bool]:
        """Return a page of the messages that the caller may receive, and whether there are more."""
        self._access.check(caller, Operation.CONNECT)
        limit, receiver = _limit(limit), _without_client_id(caller)
        try:
            check_filter(wanted := topic_filter.encode() or b"#")
        except MqttError as error:
            raise InvalidRequest(error.message) from error
        page: list[RetainedMessage] = []
        size_bytes = 0
        async with aclosing(self._administration.retained(wanted, after.encode(), max(payload_bytes_max, 0))) as found:
            async for message in found:
                if not self._access.may(receiver, Operation.RECEIVE_MQTT, message.topic):
                    continue
                if len(page) == limit or size_bytes >= PAGE_BYTES:
                    return page, True
                page.append(message)
                size_bytes += len(message.topic.encode()) + len(message.payload) + ENTRY_OVERHEAD_BYTES
                size_bytes += sum(
                    len(name) + len(value or b"") + HEADER_OVERHEAD_BYTES for name, value in message.headers
                )
        return page, False

    async def delete_retained(self, caller: Caller, topics: Sequence[str]) -> None:
        """Publish an empty retained message to each topic. Cancellation: some may be published."""
        self._access.check(caller, Operation.CONNECT)
        if len(topics) > PAGE_ENTRIES_MAX:
            raise InvalidRequest(f"{len(topics)} topics exceed the limit of {PAGE_ENTRIES_MAX} per request")
        pauses = self._clients.environment.pauses
        if pauses.is_recovering():
            raise late_request()
        is_late = pauses.watch()
        for topic in topics:
            await self._clients.environment.turns.begin(TOPIC_COST)
            if (problem := name_problem(topic.encode())) is not None:
                raise InvalidRequest(f"the topic name {abbreviated(topic)!r} {problem}")
            self._access.check(_without_client_id(caller), Operation.PUBLISH_MQTT, topic)
        if topics and self._administration.has_retained:
            with audited(caller, "delete_retained", *topics):
                await self._publish_empty(caller, [topic.encode() for topic in topics], is_late)

    async def _publish_empty(self, caller: Caller, topics: list[bytes], is_late: Callable[[], bool]) -> None:
        clients = self._clients
        if clients.quotas.is_on:
            await clients.environment.clock.sleep_ms(clients.quotas.produced(caller, sum(map(len, topics))))
        await clients.topics.create_missing()
        outcomes = []
        for topic in topics:
            await clients.environment.turns.begin(TOPIC_COST)
            if is_late():
                raise late_request(RequestTimedOut)  # the earlier topics may have been published
            try:
                target = clients.topics.route(topic).target
            except MqttError as error:
                raise UnknownTopicOrPartition(error.message) from error
            clients.storage.check(target.topic)
            headers = record_headers(Publication(topic, b"", qos=1, retain=True), b"")
            outcomes.append(clients.relay.publish(target, Message(topic, b"", headers), caller.principal))
        for outcome in dict.fromkeys(outcomes):
            if (refusal := await asyncio.shield(outcome)) is not None:
                raise refusal


def _without_client_id(caller: Caller) -> Caller:
    """Any caller can claim any client ID here, even that of another user's session, so it must grant nothing."""
    return caller._replace(client_id="")


def _limit(limit: int) -> int:
    if not 0 <= limit <= PAGE_ENTRIES_MAX:
        raise InvalidRequest(f"limit must be at most {PAGE_ENTRIES_MAX}, not {limit}")
    return limit or PAGE_ENTRIES_MAX
