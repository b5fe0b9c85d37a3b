"""The operations of MQTT clients, with their ACLs, quotas and limits. `protocols/mqtt/ports.py` describes them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence, Set
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Final

from logcluster.broker.cluster_clock import time_gap
from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.broker.metadata.pauses import late_request
from logcluster.broker.relay.carriers import LogPartition
from logcluster.broker.relay.publishing import Publisher
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.quotas import Quotas
from logcluster.broker.requests.storage_quotas import StorageQuotas
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX
from logcluster.core.metadata.standby_topics import check_writable
from logcluster.core.mqtt.messages import USER_PROPERTIES_MAX, Publication, entry_topic, record_headers
from logcluster.core.mqtt.reasons import MqttError, Reason, mqtt_error
from logcluster.core.mqtt.records import LogMessage
from logcluster.core.mqtt.requests import SEND_ON_SUBSCRIBE, SEND_TO_BRIDGE, SessionRequest, Subscription, belongs_to
from logcluster.core.mqtt.topics import SHARE_PREFIX, is_bridge_state, matches, split_share
from logcluster.model.authors import decode_author
from logcluster.model.caller import Caller
from logcluster.model.errors import LogClusterError
from logcluster.model.limits import KIB
from logcluster.model.routing.messages import Message
from logcluster.protocols.mqtt.core.budgets import SUBSCRIPTION_BYTES, check_room, message_bytes
from logcluster.protocols.mqtt.core.outgoing import Window
from logcluster.protocols.mqtt.core.session import SHARE_ID_PREFIX
from logcluster.protocols.mqtt.ports import Outcome, Outgoing, Receiver
from logcluster.protocols.mqtt.sessions import link_messages as wire
from logcluster.protocols.mqtt.sessions.bridges import Reconciliation
from logcluster.protocols.mqtt.sessions.connection import SessionAttachment
from logcluster.protocols.mqtt.sessions.environment import MqttEnvironment
from logcluster.protocols.mqtt.sessions.links import Links
from logcluster.protocols.mqtt.sessions.log_topics import LogTopics, Route
from logcluster.protocols.mqtt.sessions.publishing import FencedPublisher
from logcluster.protocols.mqtt.sessions.retained_usage import RetainedUsage
from logcluster.runtime.scope import TaskScope

CONNECT_TIMEOUT_MS: Final = 15_000
STAGED_BYTES_MAX: Final = 1024 * KIB
"""A connection with this many bytes of unacknowledged QoS 2 messages is not read."""
BACKLOG_DELAY_MS: Final = 20
DENIAL_CHECK_MS: Final = 1_000
FILTERS_PER_REQUEST: Final = 100
SHARED_QOS_MAX: Final = 1
SMALL_REQUEST_BYTES: Final = 4 * KIB
SMALL_ALIASES_BYTES: Final = 2 * KIB
"""Up to these sizes, a connection's filters and topic aliases are not charged to a pool."""


def may_publish_will(access: Access, author: str, client_id: str, topic: bytes) -> bool:
    """Authorize a will again when it is due, which can be long after CONNECT and on another broker."""
    return access.author_denial(author, Operation.PUBLISH_MQTT, topic.decode(), "will", client_id) is None


def is_deleted(access: Access, metadata: MetadataLoader, author: str) -> bool:
    """Whether the user of a session is gone. A broker whose metadata lags may not have heard of a new user yet."""
    if not access.is_deleted(author):
        return False
    return (decode_author(author).created_index or 0) <= metadata.image.offset


@dataclass(frozen=True, slots=True, kw_only=True)
class MqttRequests:
    """Implements `Sessions`."""

    environment: MqttEnvironment
    topics: LogTopics
    links: Links
    publisher: FencedPublisher
    relay: Publisher
    """For the messages that belong to no connection."""
    access: Access
    quotas: Quotas
    storage: StorageQuotas
    retained: RetainedUsage
    reconcile: Callable[[SessionAttachment], Reconciliation]
    scope: TaskScope

    async def connect(self, caller: Caller, request: SessionRequest, receiver: Receiver) -> MqttSession:
        """See `Sessions.connect`."""
        client_id = caller.client_id
        if client_id.startswith(SHARE_ID_PREFIX):
            raise MqttError(Reason.CLIENT_IDENTIFIER_NOT_VALID, f"a client ID must not start with {SHARE_ID_PREFIX}")
        if self.environment.settings().client_ids_match_users and not belongs_to(client_id, caller.principal):
            raise MqttError(
                Reason.CLIENT_IDENTIFIER_NOT_VALID, "the client ID must be the user name, or start with it and a colon"
            )
        request = request._replace(expiry_s=min(request.expiry_s, self.environment.settings().session_expiry_s_max))
        attachment, pauses = None, self.environment.pauses
        is_late, may_have_waited = pauses.watch(), pauses.is_recovering()
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_MS / 1000):
                await self.topics.ensure()
                will = None if request.will is None else self._will(caller, request.will.publication)
                producer = await self.publisher.identity()
                if may_have_waited or is_late():  # it would replace the session that its client has opened since
                    raise late_request()
                attachment = SessionAttachment(self.links, client_id, caller.principal, request.receive_max)
                is_upgraded = self.environment.metadata.image.feature_level >= FEATURE_LEVEL_MAX
                author = self.access.author_of(caller) if will is not None or is_upgraded else ""
                is_present = await attachment.connect(request, will, author, producer)
            if attachment.error is not None:
                raise attachment.error
        except BaseException as error:
            if attachment is not None:
                attachment.close(
                    publishes_will=isinstance(error, asyncio.CancelledError), expiry_s=None, is_outage=True
                )
                if isinstance(error, MqttError) and error.reason == Reason.NOT_AUTHORIZED:
                    self.access.audit_refusal(caller, "take_mqtt_session", client_id)
            if isinstance(error, TimeoutError):
                raise MqttError(Reason.SERVER_UNAVAILABLE, "the session could not be stored in time") from None
            if isinstance(error, LogClusterError):
                raise MqttError(Reason.SERVER_UNAVAILABLE, error.message) from error
            raise
        attachment.receiver = receiver
        kind = BridgeSession if request.is_bridge and not self.scope.is_closed else MqttSession
        return kind(self, caller, attachment, is_present=is_present, expiry_s=request.expiry_s)

    def _will(self, caller: Caller, publication: Publication) -> LogMessage | None:
        topic = publication.topic
        if is_bridge_state(topic) and not self.access.may(caller, Operation.PUBLISH_MQTT, topic.decode()):
            return None  # bridges have this will by default, and an ACL on `#` does not cover it
        return self.log_message(self.authorize(caller, publication, is_will=True).target, publication, caller)

    def authorize(self, caller: Caller, publication: Publication, *, is_will: bool = False) -> Route:
        """Return the route of a message that the caller may publish.

        Raises:
            MqttError: it may not.
        """
        route = self.topics.routes.get(publication.topic) or self.topics.route(publication.topic)
        try:
            self.access.check(caller, Operation.PUBLISH_MQTT, route.name)
        except LogClusterError as error:
            raise mqtt_error(error) from error
        if publication.properties is not None and len(publication.properties.user) > USER_PROPERTIES_MAX:
            raise MqttError(Reason.QUOTA_EXCEEDED, f"a message has at most {USER_PROPERTIES_MAX} user properties")
        if publication.retain and publication.payload:
            self.retained.check(caller.principal, publication.size_bytes, is_will=is_will)
        return route

    def log_message(self, target: LogPartition, publication: Publication, caller: Caller) -> LogMessage:
        headers = record_headers(publication, caller.client_id.encode(), caller.principal)
        return LogMessage(target.topic, target.partition, publication.topic, publication.payload, headers)

    def on_topics_changed(self) -> None:
        """Create the topics that the connected clients need."""
        if self.links.attachment_count:
            self.create_topics()

    def create_topics(self) -> None:
        """Create the missing log topics in the background, unless MQTT has never been used."""
        if self.topics.is_in_use and not self.topics.is_complete and not self.scope.is_closed:
            self.scope.spawn(self.topics.create_missing(), name="create-topics")


class _Denial:
    """What waits for a client's permission, apart from `Window.denied`.

    Attributes:
        rules: those by which it was denied.
        memberships: the shared subscriptions that the client has left for now.
        has_permitted: whether the client may read any of its other subscriptions, if that is known.
    """

    __slots__ = ("has_permitted", "memberships", "rules", "timer")

    def __init__(self, rules: object, timer: asyncio.TimerHandle) -> None:
        self.rules, self.timer = rules, timer
        self.memberships: dict[bytes, Subscription] = {}
        self.has_permitted: bool | None = None


class MqttSession:
    """Implements `ClientSession` and `ReadRights`."""

    __slots__ = (
        "_alias_bytes", "_attachment", "_caller", "_client_id", "_congested", "_delivery_timer", "_denial", "_pool",
        "_publish_at_ms", "_requests", "_unconfirmed", "expiry_s", "is_present",
    )  # fmt: skip

    def __init__(
        self, requests: MqttRequests, caller: Caller, attachment: SessionAttachment, *, is_present: bool, expiry_s: int
    ) -> None:
        self.is_present, self.expiry_s = is_present, expiry_s
        self._requests, self._caller, self._attachment = requests, caller, attachment
        self._client_id = caller.client_id.encode()
        self._congested: LogPartition | None = None
        self._pool = requests.environment.pools["mqtt_requests"]
        self._unconfirmed = requests.environment.pools["unconfirmed_messages"]
        self._publish_at_ms = self._alias_bytes = 0
        self._delivery_timer: asyncio.TimerHandle | None = None
        self._denial: _Denial | None = None
        for topic_filter in list(attachment.members):
            self._check_membership(topic_filter)
        # The caller's debt carries over, so that reconnecting does not escape a quota.
        self._published(0)
        self._delivered(0)

    # Limits

    def report_limit(self, limit: str) -> None:
        self._requests.environment.pools.report(limit, self._caller.principal)

    def add_alias_bytes(self, size_bytes: int) -> None:
        total_bytes, pool = self._alias_bytes + size_bytes, self._requests.environment.pools["mqtt_sessions"]
        charged_bytes = max(total_bytes, SMALL_ALIASES_BYTES) - max(self._alias_bytes, SMALL_ALIASES_BYTES)
        check_room(pool, self._caller.principal, charged_bytes)
        pool.add(self._caller.principal, charged_bytes)
        self._alias_bytes = total_bytes

    @contextmanager
    def _holding(self, topic_filters: Iterable[bytes]) -> Iterator[None]:
        """Charge for a request. A refusal closes the connection, because clients do not repeat a failed SUBSCRIBE."""
        size_bytes = max(sum(SUBSCRIPTION_BYTES + 2 * len(one) for one in topic_filters) - SMALL_REQUEST_BYTES, 0)
        check_room(self._pool, self._caller.principal, size_bytes)
        self._pool.add(self._caller.principal, size_bytes)
        try:
            yield
        finally:
            self._pool.add(self._caller.principal, -size_bytes)

    # Publishing

    @property
    def is_cut_off(self) -> bool:
        return self._attachment.is_cut_off

    def publish(self, publication: Publication, packet_id: int) -> Outcome:
        requests = self._requests
        target = requests.authorize(self._caller, publication).target
        if requests.storage.has_exhausted_prefixes:
            try:
                requests.storage.check(target.topic)
            except LogClusterError as error:
                raise mqtt_error(error) from error
        if requests.quotas.is_on:
            self._published(publication.size_bytes)
        if publication.qos == 2:
            try:  # the session would keep the message, and the client would wait for as long as the topic is read-only
                check_writable(requests.environment.metadata.image.topic_by_name(target.topic))
            except LogClusterError as error:
                raise mqtt_error(error) from error
            staged = requests.log_message(target, publication, self._caller)
            return self._attachment.publish(packet_id, staged, message_bytes(staged), self._pool)
        publisher = requests.publisher
        headers = record_headers(publication, self._client_id, self._caller.principal)
        message = tuple.__new__(Message, (publication.topic, publication.payload, headers))
        outcome = publisher.publish(self._attachment, target, message, self._caller.principal)
        if publisher.is_congested(self._attachment, target):
            self._congested = target
        return outcome

    def _published(self, size_bytes: int) -> None:
        if wait_ms := self._requests.quotas.produced(self._caller, size_bytes):
            self._publish_at_ms = self._requests.environment.clock.monotonic_ms() + wait_ms

    def publish_delay_ms(self, *, is_exactly_once: bool = False) -> int:
        requests = self._requests
        if is_exactly_once:
            if self._has_qos2_backlog():
                return BACKLOG_DELAY_MS
        elif (pool := self._unconfirmed).used_bytes > pool.bytes_max // 8:
            # Many connections can fill the pool with one message each. It would then refuse the next one.
            size_bytes = min(2 * requests.environment.settings().packet_bytes_max, pool.bytes_max // 8)
            if not pool.fits(self._caller.principal, size_bytes):
                return BACKLOG_DELAY_MS
        if self._publish_at_ms:
            if (wait_ms := self._publish_at_ms - requests.environment.clock.monotonic_ms()) > 0:
                return wait_ms
            self._publish_at_ms = 0
        if self._congested is not None:
            if requests.publisher.is_congested(self._attachment, self._congested):
                return BACKLOG_DELAY_MS
            self._congested = None
        topics = requests.topics
        if topics.is_creating or topics.is_moving or self._attachment.staged_bytes >= STAGED_BYTES_MAX:
            return BACKLOG_DELAY_MS
        return 0

    def _has_qos2_backlog(self) -> bool:
        """QoS 2 messages can wait, so they leave half of the user's share to its subscriptions."""
        pool, user = self._pool, self._caller.principal
        return not pool.fits(user, pool.bytes_max // 4 if pool.held_by(user) else 1)

    def release(self, packet_id: int) -> Outcome:
        return self._attachment.release(packet_id)

    # Subscribing

    @property
    def delivers_early(self) -> bool:
        return self._attachment.delivers_early

    async def subscribe(self, subscriptions: Sequence[Subscription]) -> list[int | MqttError]:
        with self._holding(one.topic_filter for one in subscriptions):
            results = await self._subscribe(subscriptions)
        self._attachment.delivers_early = False
        self._retry_denied()
        return results

    async def _subscribe(self, subscriptions: Sequence[Subscription]) -> list[int | MqttError]:
        results: list[int | MqttError] = []
        for start in range(0, len(subscriptions), FILTERS_PER_REQUEST):
            checked = [self._checked(one) for one in subscriptions[start : start + FILTERS_PER_REQUEST]]
            valid = [one for one in checked if not isinstance(one, MqttError)]
            attachment = self._attachment
            codes: Iterator[int] = iter(())
            if valid:
                known = set(attachment.topic_filters)  # the messages of new ones can arrive before the response
                added = (one.topic_filter for one in valid if not one.topic_filter.startswith(SHARE_PREFIX))
                attachment.topic_filters = tuple(dict.fromkeys((*attachment.topic_filters, *added)))
                response = await attachment.call(wire.Subscribe(attachment.handle, attachment.next_number(), valid))
                codes = iter(response.codes)
                pairs = zip(valid, response.codes, strict=True)
                self._forget({one.topic_filter for one, code in pairs if code == Reason.QUOTA_EXCEEDED} - known)
            else:
                await self._requests.environment.clock.sleep_ms(0)
            for one in checked:
                results.append(one if isinstance(one, MqttError) else await self._finish(one, next(codes)))
        return results

    def _checked(self, subscription: Subscription) -> Subscription | MqttError:
        try:
            is_shared = self._authorize_filter(subscription.topic_filter)
        except (MqttError, LogClusterError) as error:
            if isinstance(error, MqttError) and error.limit is not None:
                self.report_limit(error.limit)
            return mqtt_error(error)
        return subscription._replace(qos=min(subscription.qos, SHARED_QOS_MAX)) if is_shared else subscription

    def _authorize_filter(self, text: bytes) -> bool:
        """Return whether the subscription is shared."""
        access = self._requests.access
        name, topic_filter = split_share(text)
        access.check(self._caller, Operation.SUBSCRIBE_MQTT, topic_filter.decode())
        if name is not None:  # a member takes messages away from the others
            access.check(self._caller, Operation.SHARE_MQTT, topic_filter.decode())
            access.check(self._caller, Operation.READ_GROUP, name.decode())
        return name is not None

    def _check_membership(self, topic_filter: bytes) -> None:
        """Leave a shared subscription while the client may not read it, so that the others get its messages."""
        try:
            self._authorize_filter(topic_filter)
        except LogClusterError:
            subscription = self._attachment.members[topic_filter].source.subscription
            assert subscription is not None
            self._denied().memberships[topic_filter] = subscription
            self._attachment.leave(topic_filter)

    def _forget(self, topic_filters: Set[bytes]) -> None:
        attachment = self._attachment
        attachment.topic_filters = tuple(one for one in attachment.topic_filters if one not in topic_filters)
        for topic_filter in topic_filters if self._denial is not None else ():
            self._denied().memberships.pop(topic_filter, None)

    async def _finish(self, subscription: Subscription, code: int) -> int | MqttError:
        if code == Reason.QUOTA_EXCEEDED:
            return MqttError(
                Reason.QUOTA_EXCEEDED, "the session or its user has reached a limit; see `limit_reached` in the log"
            )
        if subscription.topic_filter.startswith(SHARE_ID_PREFIX.encode()) and self._attachment.receiver is not None:
            error = await asyncio.shield(self._attachment.join(subscription).joined)
            if error is not None:
                await self._unsubscribe([subscription.topic_filter])
                return error
        return code

    async def unsubscribe(self, topic_filters: Sequence[bytes]) -> list[int]:
        with self._holding(topic_filters):
            return await self._unsubscribe(topic_filters)

    async def _unsubscribe(self, topic_filters: Sequence[bytes]) -> list[int]:
        attachment = self._attachment
        codes: list[int] = []
        for start in range(0, len(topic_filters), FILTERS_PER_REQUEST):
            some = list(topic_filters[start : start + FILTERS_PER_REQUEST])
            codes += (await attachment.call(wire.Unsubscribe(attachment.handle, attachment.next_number(), some))).codes
            for topic_filter in some:
                attachment.leave(topic_filter)
            self._forget(set(some))
        self._retry_denied()
        return codes

    # Receiving

    @property
    def window(self) -> Window:
        return self._attachment.window

    def set_paused(self, is_paused: bool) -> None:
        self._attachment.set_paused(is_paused)

    def next_size_bytes(self) -> int:
        return self._attachment.window.next_size_bytes()

    def take(self, size_bytes_max: int) -> list[Outgoing]:
        requests, attachment = self._requests, self._attachment
        if self._delivery_timer is not None or not attachment.window.has_outgoing or attachment.error is not None:
            return []
        if self._denial is not None and self._denial.rules is not requests.access.rules:
            self._retry_denied()
        is_checked = not requests.access.sees_all(self._caller)
        if is_checked:
            for topic_filter in list(attachment.members):
                self._check_membership(topic_filter)
        clock = requests.environment.clock
        packets = attachment.window.take(size_bytes_max, clock.now_ms(), self if is_checked else None, time_gap(clock))
        if attachment.window.denied is not None:
            self._report_denied()
        if requests.quotas.is_on and packets:
            self._delivered(sum(len(entry) for _, _, entry in packets if entry is not None))
        return packets

    def _delivered(self, size_bytes: int) -> None:
        if wait_ms := self._requests.quotas.fetched(self._caller, size_bytes):
            self._delivery_timer = asyncio.get_running_loop().call_later(wait_ms / 1000, self._end_throttle)

    def may_receive(self, entry: bytes) -> bool:
        return self._requests.access.may(self._caller, Operation.RECEIVE_MQTT, entry_topic(entry).decode())

    def is_suspended(self, entry: bytes) -> bool:
        """An ACL that denies only a part of a permitted subscription is a filter, whose messages are not kept."""
        topic = entry_topic(entry)
        matching = [one for one in self._attachment.topic_filters if matches(one, topic)]
        return bool(matching) and not any(map(self._may_subscribe, matching))

    def _may_subscribe(self, topic_filter: bytes) -> bool:
        return self._requests.access.may(self._caller, Operation.SUBSCRIBE_MQTT, topic_filter.decode())

    def _denied(self) -> _Denial:
        if self._denial is None:
            timer = asyncio.get_running_loop().call_later(DENIAL_CHECK_MS / 1000, self._check_denial)
            self._denial = _Denial(self._requests.access.rules, timer)
        return self._denial

    def _report_denied(self) -> None:
        attachment, denial = self._attachment, self._denied()
        if denial.has_permitted is None:
            denial.has_permitted = any(map(self._may_subscribe, attachment.topic_filters))
        if denial.has_permitted:
            attachment.window.denied_count = len(attachment.window.denied or ())
            attachment.link.want_report(attachment.handle)

    def _check_denial(self) -> None:
        denial = self._denied()
        if denial.rules is not self._requests.access.rules:
            self._retry_denied()
            return
        denial.timer = asyncio.get_running_loop().call_later(DENIAL_CHECK_MS / 1000, self._check_denial)
        if self._attachment.window.denied is not None:
            self._report_denied()

    def _retry_denied(self) -> None:
        """Judge again what waits for a permission, because the ACLs or the subscriptions have changed."""
        denial, self._denial, attachment = self._denial, None, self._attachment
        if denial is None:
            return
        denial.timer.cancel()
        if attachment.has_ended:
            return
        attachment.window.retry_denied()
        for topic_filter, subscription in denial.memberships.items():
            if topic_filter not in attachment.members:
                attachment.join(subscription)
                self._check_membership(topic_filter)
        attachment.notify()

    def _end_throttle(self) -> None:
        self._delivery_timer = None
        self._attachment.notify()

    def acknowledge(self, packet_id: int) -> None:
        self._attachment.window.acknowledge(packet_id)
        self._attachment.notify()

    def receive(self, packet_id: int) -> bool:
        # A PUBREL for a message that is yet to be sent again would make the client take that for a new one.
        return self._attachment.window.receive(packet_id) or self.is_present

    def complete(self, packet_id: int) -> None:
        self._attachment.window.complete(packet_id)
        self._attachment.notify()

    def discard(self, packet_id: int) -> None:
        self._attachment.window.discard(packet_id)
        self._attachment.notify()

    def close(
        self, *, publishes_will: bool, expiry_s: int | None = None, is_settled: bool = True, is_outage: bool = False
    ) -> None:
        self._attachment.is_in_doubt |= not is_settled
        self.add_alias_bytes(-self._alias_bytes)
        if self._delivery_timer is not None:
            self._delivery_timer.cancel()
        if self._denial is not None:
            self._denial.timer.cancel()
        if expiry_s is not None:
            expiry_s = min(expiry_s, self._requests.environment.settings().session_expiry_s_max)
        self._attachment.close(publishes_will=publishes_will, expiry_s=expiry_s, is_outage=is_outage)


class BridgeSession(MqttSession):
    """The session of a bridge, which begins with a `Reconciliation`."""

    __slots__ = ("_has_published", "_holds_deliveries", "_is_subscribing", "_outcomes", "_reconciliation")

    def __init__(
        self, requests: MqttRequests, caller: Caller, attachment: SessionAttachment, *, is_present: bool, expiry_s: int
    ) -> None:
        super().__init__(requests, caller, attachment, is_present=is_present, expiry_s=expiry_s)
        reconciliation = requests.reconcile(attachment)
        self._reconciliation: Reconciliation | None = reconciliation
        self._holds_deliveries = is_present  # the inbox must keep its changes until they have been read
        self._has_published = self._is_subscribing = False
        self._outcomes: list[Outcome] = []
        requests.scope.spawn(self._reconcile(reconciliation), name="bridge")

    async def _reconcile(self, reconciliation: Reconciliation) -> None:
        try:
            await reconciliation.wait_for_end(self._is_held_up)
            outcomes, self._reconciliation, self._outcomes = self._outcomes, None, []
            self._resume_deliveries()
            if outcomes:
                await asyncio.wait(outcomes)
            for topic in reconciliation.replay.overruled:  # subscribers must end up with the value that has won
                await self._repeat(await reconciliation.winning_value(topic))
            await reconciliation.send_missing()
        except MqttError as error:
            self._attachment.on_end(error)
        finally:
            reconciliation.close()

    async def _repeat(self, publication: Publication) -> None:
        if not self._attachment.has_ended:
            with suppress(MqttError):  # the bridge may have lost its permission
                await asyncio.shield(super().publish(publication, 0))

    def _is_held_up(self) -> bool:
        """Whether the cluster may have kept the bridge from publishing since the last call."""
        has_published, self._has_published = self._has_published, False
        self._outcomes = [outcome for outcome in self._outcomes if not outcome.done()]
        is_waiting = self._outcomes or self.publish_delay_ms() or self.publish_delay_ms(is_exactly_once=True)
        return self._is_subscribing or (bool(is_waiting) and not has_published)

    def _resume_deliveries(self) -> None:
        self._holds_deliveries = False
        self._attachment.notify()

    def _watched(self, outcome: Outcome) -> Outcome:
        if self._reconciliation is not None and outcome not in self._outcomes[-1:]:
            self._outcomes.append(outcome)
        return outcome

    def publish(self, publication: Publication, packet_id: int) -> Outcome:
        if self._reconciliation is None:
            return super().publish(publication, packet_id)
        self._has_published = True
        if (judged := self._reconciliation.replay.judge(publication, packet_id)) is not None:
            return self._watched(super().publish(judged, packet_id))
        self._requests.authorize(self._caller, publication._replace(retain=False))
        outcome: Outcome = asyncio.get_running_loop().create_future()
        outcome.set_result(None)
        return outcome

    def release(self, packet_id: int) -> Outcome:
        return self._watched(super().release(packet_id))

    def _is_bridged(self, topic_filter: bytes) -> bool:
        try:
            return not self._authorize_filter(topic_filter)
        except MqttError, LogClusterError:
            return False

    async def _subscribe(self, subscriptions: Sequence[Subscription]) -> list[int | MqttError]:
        if (reconciliation := self._reconciliation) is None:
            return await super()._subscribe(subscriptions)
        self._is_subscribing, marked = True, list(subscriptions)
        for index, one in enumerate(subscriptions):
            has_options = one.no_local and one.retain_as_published and one.retain_handling == SEND_ON_SUBSCRIBE
            if has_options and self._is_bridged(one.topic_filter):
                await reconciliation.read_values(one.topic_filter)
                marked[index] = one._replace(retain_handling=SEND_TO_BRIDGE)
        results = await super()._subscribe(marked)
        if self.is_present:
            granted = (one for one, result in zip(marked, results, strict=True) if isinstance(result, int))
            await reconciliation.read_changes([one for one in granted if one.retain_handling == SEND_TO_BRIDGE])
        self._is_subscribing = False
        self._resume_deliveries()
        return results

    async def _unsubscribe(self, topic_filters: Sequence[bytes]) -> list[int]:
        """mosquitto unsubscribes from the filters that it only publishes."""
        self._is_subscribing = True
        if (reconciliation := self._reconciliation) is not None:
            for topic_filter in filter(self._is_bridged, topic_filters):
                reconciliation.forget(topic_filter)
                await reconciliation.read_values(topic_filter)
        codes = await super()._unsubscribe(topic_filters)
        self._is_subscribing = False
        return codes

    def take(self, size_bytes_max: int) -> list[Outgoing]:
        if self._holds_deliveries and not self.delivers_early:
            return []
        packets = super().take(size_bytes_max)
        if self._reconciliation is not None and self.is_present:
            self._reconciliation.note_deliveries(packets)
        return packets
