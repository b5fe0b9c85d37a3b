"""The packets between CONNACK and the end of a connection, and their order.

PUBLISH, PUBREL, SUBSCRIBE, UNSUBSCRIBE and DISCONNECT are applied in the order of arrival. While one of them has to
wait, those behind it are held, and pings and the acknowledgements of deliveries overtake them.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Final, Protocol

from logcluster.core.mqtt.codec import packets as p
from logcluster.core.mqtt.codec.fields import locate, violation
from logcluster.core.mqtt.codec.packets import PUBACK, PUBCOMP, PUBLISH, PUBREC, PUBREL, V5
from logcluster.core.mqtt.codec.properties import Property
from logcluster.core.mqtt.messages import Publication
from logcluster.core.mqtt.reasons import MqttError, Reason, mqtt_error
from logcluster.core.mqtt.topics import TOPIC_BYTES_MAX, TOPIC_LIMIT, is_bridge_state
from logcluster.model.caller import Caller
from logcluster.model.errors import LogClusterError
from logcluster.model.limits import KIB, MIB
from logcluster.protocols.mqtt.core.decoding import decode, decode_ack, decode_publication
from logcluster.protocols.mqtt.core.encoding import PINGRESP_PACKET, SHORT_ACK, encode, encode_ack, encode_entry
from logcluster.protocols.mqtt.listener.intake import Intake
from logcluster.protocols.mqtt.listener.link import Link
from logcluster.protocols.mqtt.listener.listener import MqttListener
from logcluster.protocols.mqtt.listener.parking import Parking
from logcluster.protocols.mqtt.listener.scheduler import SHARE_COST_MAX, Served
from logcluster.protocols.mqtt.listener.terms import TOPIC_ALIASES_MAX, Terms
from logcluster.protocols.mqtt.ports import ClientSession, Outcome

HELD_BYTES_MAX: Final = 64 * KIB
HELD_OVERHEAD_BYTES: Final = 48
ALIAS_OVERHEAD_BYTES: Final = 72
RUNS_MAX: Final = 1_024
TRACKED_TOPICS_MAX: Final = 1_024
TAKE_BYTES: Final = 16 * KIB
OUTPUT_BYTES_MAX: Final = 64 * KIB
"""Of deliveries in one turn. The last one may exceed it."""
PAUSE_BYTES: Final = 256 * KIB
"""With this much unsent output, the shards are asked to send nothing more."""
UNSENT_BYTES_MAX: Final = 8 * MIB
"""What they have already sent is still written up to this, because only written output can be spooled."""
PUBLISH_COST: Final = 20
PACKET_COST: Final = 6
TASK_COST: Final = 200

_ORDERED: Final = frozenset((PUBLISH, PUBREL, p.SUBSCRIBE, p.UNSUBSCRIBE, p.DISCONNECT))
_ACK_BYTES: Final = (0, p.FIRST_BYTES[PUBACK], p.FIRST_BYTES[PUBREC])
_PUBCOMP_BYTE: Final = p.FIRST_BYTES[PUBCOMP]
_pack_ack: Final = SHORT_ACK.pack


class Host(Served, Protocol):
    """The connection, as its conversation sees it."""

    def wake(self) -> None: ...

    def on_outgoing(self) -> None: ...

    def may_deliver(self, size_bytes: int, *, may_queue: bool = False) -> bool: ...

    def end(self, error: MqttError | None) -> None:
        """Close the connection. This calls `Conversation.stop`."""


class _Run:
    """Consecutive packets that share an outcome, and the acknowledgements to send if it is a success."""

    __slots__ = ("acks", "outcome", "qos0_count", "release_count")

    def __init__(self, outcome: Outcome) -> None:
        self.outcome = outcome
        self.acks: list[bytes] = []
        self.qos0_count = self.release_count = 0


class Conversation:
    """Connects a client to its session.

    Attributes:
        runs: the outcomes that have not been handled, oldest first.
        held: whole packets that wait for their turn.
        has_outgoing: the session may have something to send.
        is_listening: False after DISCONNECT has arrived, or after `stop`.
        is_paused: the session has been told that the client does not read.
    """

    __slots__ = (
        "_aliases", "_caller", "_context", "_expiry_s", "_held_bytes", "_host", "_is_acking", "_is_exactly_once",
        "_is_subscribing", "_link", "_parking", "_publishes_will", "_session", "_terms", "_timer", "_topics",
        "_unacknowledged", "_waiting", "has_outgoing", "held", "is_listening", "is_paused", "runs",
    )  # fmt: skip

    def __init__(
        self, host: Host, context: MqttListener, link: Link, session: ClientSession, caller: Caller, terms: Terms
    ) -> None:
        self._host = host
        self._context = context
        self._link = link
        self._session = session
        self._caller = caller
        self._terms = terms
        self.runs: list[_Run] = []
        self.held: deque[bytes] | None = None
        self.has_outgoing = self.is_listening = self._is_acking = self._publishes_will = True
        self.is_paused = self._is_exactly_once = self._is_subscribing = False
        self._held_bytes = self._unacknowledged = 0
        self._aliases: dict[int, bytes] | None = None
        self._topics: dict[int, bool] | None = None
        """Once the client mixes QoS levels: the hashes of the topics since `runs` was empty, and which used QoS 2."""
        self._timer: asyncio.TimerHandle | None = None
        self._parking: Parking | None = None
        self._waiting: object = None
        self._expiry_s: int | None = None

    # Input

    def read(self, intake: Intake) -> int:
        """Process a share of the complete packets, and return the cost.

        Raises:
            MqttError: the connection must be closed.
        """
        if self._held_bytes >= HELD_BYTES_MAX or not self.is_listening:
            return 0
        data = intake.data = bytes(intake.data)
        size, size_max = len(data), self._terms.packet_bytes_max
        position = cost = 0
        intake.needed_bytes = 1
        while position < size and self.is_listening and self._held_bytes < HELD_BYTES_MAX:
            if cost >= SHARE_COST_MAX:
                self._host.wake()
                break
            start, end = locate(data, position)
            if end - position > size_max:
                message = f"a packet of {end - position} bytes exceeds mqtt.packet_bytes_max ({size_max})"
                raise MqttError(Reason.PACKET_TOO_LARGE, message, "mqtt.packet_bytes_max")
            if end > size:
                intake.needed_bytes = end - position
                break
            first = data[position]
            if first >> 4 not in _ORDERED:
                cost += self._on_unordered(first, data, start, end)
            elif self.held is None and (spent := self._apply(first, data, start, end)):
                cost += spent
            else:
                cost += self._hold(data[position:end])
            position = end
        intake.data = data[position:] if self.is_listening else b""
        return cost

    def _hold(self, packet: bytes) -> int:
        if self.held is None:
            self.held = deque()
        self.held.append(packet)
        self._held_bytes += len(packet) + HELD_OVERHEAD_BYTES
        if packet[0] >> 4 == p.DISCONNECT:
            self.is_listening = False
        return PACKET_COST

    def resume(self) -> int:
        """Apply a share of the held packets, as far as they need not wait. Returns and raises as `read`."""
        cost = 0
        while held := self.held:
            if cost >= SHARE_COST_MAX:
                self._host.wake()
                return cost
            packet = held[0]
            if not (spent := self._apply(packet[0], packet, *locate(packet, 0))):
                return cost
            cost += spent
            self._held_bytes -= len(held.popleft()) + HELD_OVERHEAD_BYTES
        self.held = None
        return cost

    def _on_unordered(self, first: int, data: bytes, start: int, end: int) -> int:
        kind, session, version = first >> 4, self._session, self._terms.version
        if PUBACK <= kind <= PUBCOMP:
            packet_id, reason = decode_ack(first, data, start, end, version)
            if kind == PUBACK:
                session.acknowledge(packet_id)
            elif kind == PUBCOMP:
                session.complete(packet_id)
            elif reason >= p.FAILURE:
                session.discard(packet_id)
            elif not session.receive(packet_id):
                self._link.out.append(encode(p.Ack(PUBREL, packet_id, Reason.PACKET_IDENTIFIER_NOT_FOUND), version))
        elif kind in (0, p.PINGREQ):
            decode(first, data, start, end, version)
            self._link.out.append(PINGRESP_PACKET)
        else:
            raise violation("a second CONNECT" if kind == p.CONNECT else f"unexpected packet of type {kind}")
        return PACKET_COST + end - start

    def _apply(self, first: int, data: bytes, start: int, end: int) -> int:
        """Apply a packet and return the cost, or return 0 if it has to wait."""
        if self._is_subscribing:
            return 0
        kind, terms = first >> 4, self._terms
        if kind == PUBLISH:
            return self._publish(first, data, start, end)
        if kind == PUBREL:
            if self._unacknowledged >= terms.receive_max:
                return 0
            packet_id, _ = decode_ack(first, data, start, end, terms.version)
            run = self._run_of(self._session.release(packet_id))
            run.acks.append(_pack_ack(_PUBCOMP_BYTE, 2, packet_id))
            run.release_count += 1
            self._unacknowledged += 1
            return PUBLISH_COST + end - start
        if self.runs and kind != p.DISCONNECT:
            return 0
        packet = decode(first, data, start, end, terms.version)
        if isinstance(packet, p.Subscribe | p.Unsubscribe):
            self._is_subscribing = True
            self._context.scope.spawn(self._change_subscriptions(packet), name="subscribe")
        elif isinstance(packet, p.Notice):
            self._on_disconnect(packet)
        return TASK_COST + end - start

    def _publish(self, first: int, data: bytes, start: int, end: int) -> int:
        is_exactly_once, runs, terms = first & 4 != 0, self.runs, self._terms
        if runs and (self._unacknowledged >= terms.receive_max or len(runs) >= RUNS_MAX):
            return 0
        if self._timer is not None:
            return 0
        if delay_ms := self._session.publish_delay_ms(is_exactly_once=is_exactly_once):
            self._timer = asyncio.get_running_loop().call_later(delay_ms / 1000, self._end_delay)
            return 0
        publication, packet_id, alias = decode_publication(first, data, start, end, terms.version)
        if alias:
            publication = self._with_alias(publication, alias)
        is_mixed = self._topics is not None or is_exactly_once is not self._is_exactly_once
        if is_mixed and not self._keeps_order(publication.topic, is_exactly_once=is_exactly_once):
            return 0
        self._context.totals.published += 1
        try:
            outcome = self._session.publish(publication, packet_id)
        except MqttError as error:
            # A bridge does not wait for the acknowledgement of its state, and works without that topic.
            is_optional = terms.version != V5 and is_bridge_state(publication.topic)
            self._refuse(0 if is_optional else publication.qos, packet_id, error)
        else:
            run = runs[-1] if runs and runs[-1].outcome is outcome else self._run_of(outcome)
            if packet_id:
                run.acks.append(_pack_ack(_ACK_BYTES[publication.qos], 2, packet_id))
                self._unacknowledged += 1
            else:
                run.qos0_count += 1
        cost = PUBLISH_COST + (end - start >> 8)
        return cost if publication.properties is None else cost + PUBLISH_COST * (1 + len(publication.properties.user))

    def _keeps_order(self, topic: bytes, *, is_exactly_once: bool) -> bool:
        """QoS 2 takes another way to the log, so a topic changes ways only after the earlier outcomes."""
        if (topics := self._topics) is None:
            if self.runs:
                return False
            topics = self._topics = {}
        if len(topics) >= TRACKED_TOPICS_MAX or topics.setdefault(hash(topic), is_exactly_once) is not is_exactly_once:
            return False
        self._is_exactly_once = is_exactly_once
        return True

    def _end_delay(self) -> None:
        self._timer = None
        self._host.wake()

    def _with_alias(self, publication: Publication, alias: int) -> Publication:
        if alias > TOPIC_ALIASES_MAX:
            raise MqttError(
                Reason.TOPIC_ALIAS_INVALID, f"topic alias {alias} exceeds {TOPIC_ALIASES_MAX}", "mqtt_topic_aliases"
            )
        if len(publication.topic) > TOPIC_BYTES_MAX:
            raise MqttError(
                Reason.TOPIC_NAME_INVALID, f"the topic name is longer than {TOPIC_BYTES_MAX} bytes", TOPIC_LIMIT
            )
        if self._aliases is None:
            self._aliases = {}
        if publication.topic:
            old = self._aliases.get(alias)
            if growth := len(publication.topic) + (ALIAS_OVERHEAD_BYTES if old is None else -len(old)):
                self._session.add_alias_bytes(growth)
            self._aliases[alias] = publication.topic
            return publication
        if alias not in self._aliases:
            raise violation(f"topic alias {alias} has not been set")
        return publication._replace(topic=self._aliases[alias])

    def _refuse(self, qos: int, packet_id: int, error: MqttError) -> None:
        if qos and self._terms.version != V5:
            self._context.totals.refused += 1
            raise error
        if error.limit is not None:
            self._session.report_limit(error.limit)
        if not qos:
            self._context.count_dropped(self._caller, 1, error)
        else:  # the negative acknowledgement waits for those before it
            outcome: Outcome = asyncio.get_running_loop().create_future()
            outcome.set_result(error.with_traceback(None))
            self._run_of(outcome).acks.append(_pack_ack(_ACK_BYTES[qos], 2, packet_id))
            self._unacknowledged += 1

    def _on_disconnect(self, packet: p.Notice) -> None:
        expiry_s = packet.properties.get(Property.SESSION_EXPIRY)
        if expiry_s and not self._terms.expiry_s:
            raise violation("DISCONNECT sets a session expiry interval, but that of CONNECT was 0")
        self._publishes_will, self._expiry_s = packet.reason != Reason.SUCCESS, expiry_s
        self._host.end(None)

    async def _change_subscriptions(self, packet: p.Subscribe | p.Unsubscribe) -> None:
        session, terms = self._session, self._terms
        try:
            if isinstance(packet, p.Subscribe):
                results = await session.subscribe(terms.subscriptions(packet))
                response = terms.filter_ack(p.SUBACK, packet.packet_id, results)
            else:
                reasons = await session.unsubscribe(packet.topic_filters)
                response = terms.filter_ack(p.UNSUBACK, packet.packet_id, reasons)
            self._link.out.append(response)
        except Exception as error:  # noqa: BLE001 - other connections go on
            self._host.end(self._context.reportable(error))
        self._is_subscribing = False
        self._host.wake()

    # Outcomes

    def _run_of(self, outcome: Outcome) -> _Run:
        if not self.runs or self.runs[-1].outcome is not outcome:
            self.runs.append(_Run(outcome))
            self._context.scheduler.wake_after(outcome, self._host)
        return self.runs[-1]

    def settle(self) -> int:
        """Send the acknowledgements whose outcomes, and all earlier ones, are known. Return the cost."""
        runs, cost = self.runs, 0
        while runs and runs[0].outcome.done():
            run = runs.pop(0)
            self._unacknowledged -= len(run.acks)
            cost += 2
            if (error := run.outcome.result()) is not None:
                cost += PUBLISH_COST * len(run.acks)
                self._on_failure(run, error)
            elif self._is_acking and not self._session.is_cut_off:
                self._link.out += run.acks
                self._context.totals.acknowledged += len(run.acks) - run.release_count
        if not runs:
            self._topics = None
        return cost

    def _on_failure(self, run: _Run, cause: LogClusterError | MqttError) -> None:
        error = mqtt_error(cause)
        if isinstance(cause, LogClusterError) and not cause.definite:
            error = MqttError(Reason.SERVER_UNAVAILABLE, cause.message)
        if run.qos0_count:
            self._context.count_dropped(self._caller, run.qos0_count, error)
        self._context.totals.refused += len(run.acks) - run.release_count
        for ack in run.acks if self._is_acking else ():
            first, _, packet_id = SHORT_ACK.unpack(ack)
            kind = first >> 4
            if error.reason not in p.REASONS[kind] or (self._terms.version != V5 and kind != PUBCOMP):
                # The client will resend this packet. Later acknowledgements would be out of order.
                self._is_acking = False
                self._host.end(error)
                return
            self._link.out.append(self._terms.negative_ack(kind, packet_id, error))

    # Output

    def check(self) -> None:
        """Park the waiting messages if none has been sent since the last call."""
        window, spool, host = self._session.window, self._context.services.spool, self._host
        before, self._waiting = self._waiting, (head := window.head) and head[:2]
        if head and before == self._waiting and spool is not None and self.is_listening and window.parkable():
            self._parking = self._parking or Parking(
                window, spool, self._caller.principal,
                scope=self._context.scope, on_restored=host.on_outgoing, on_failed=host.end,
            )  # fmt: skip
            self._parking.wake(parks=True)

    def regulate(self) -> None:
        """Pause the session while the client is far behind, and resume it once the socket has room."""
        link = self._link
        if (is_paused := link.is_full and (self.is_paused or link.unsent_bytes() >= PAUSE_BYTES)) != self.is_paused:
            self.is_paused = is_paused
            self._session.set_paused(is_paused)

    def deliver(self) -> int:
        """Send a share of what the session has, and return the cost."""
        # SUBACK precedes the subscription's messages if it can.
        if (self._is_subscribing and not self._session.delivers_early) or not self.is_listening:
            return 0
        session, link, out, totals = self._session, self._link, self._link.out, self._context.totals
        version, size_max = self._terms.version, self._terms.send_bytes_max
        wall_ms = self._context.clock.now_ms() if version == V5 else 0
        may_queue = link.is_full and link.unsent_bytes() < UNSENT_BYTES_MAX
        cost = size = 0
        while cost < SHARE_COST_MAX and size < OUTPUT_BYTES_MAX:
            if (not size or link.is_narrow) and not self._host.may_deliver(
                session.next_size_bytes(), may_queue=may_queue
            ):
                self.has_outgoing = True
                return cost
            self.has_outgoing = False
            if not (taken := session.take(TAKE_BYTES)):
                if self._parking is not None and session.window.wanted_file:
                    self._parking.wake()
                return cost
            cost += PACKET_COST * len(taken)
            for packet_id, dup, entry in taken:
                if entry is None:
                    out.append(encode_ack(PUBREL, packet_id))
                    continue
                packet = encode_entry(entry, packet_id, dup, version, wall_ms)
                size += len(packet)
                if len(packet) <= size_max:
                    out.append(packet)
                    link.delivery_bytes += len(packet)
                    totals.delivered += 1
                else:
                    totals.oversized += 1
                    session.report_limit("mqtt_client_packet_size")
                    if packet_id:
                        session.discard(packet_id)
        self.has_outgoing = True
        self._host.wake()
        return cost

    # Ending

    @property
    def is_settled(self) -> bool:
        """Whether everything that was applied has its result."""
        return not self.runs and not self._is_subscribing

    def stop(self) -> None:
        """Apply no more packets. Outcomes are still acknowledged."""
        self.is_listening, self.held = False, None
        if self._parking is not None:
            self._parking.close()
        if self._timer is not None:
            self._timer.cancel()

    def close(self, error: MqttError | None) -> None:
        """Close the session. Call this once, after `stop`."""
        if error is not None and error.limit is not None:
            self._session.report_limit(error.limit)
        self._session.close(
            publishes_will=self._publishes_will,
            expiry_s=self._expiry_s,
            is_settled=not self.runs,
            is_outage=error is not None and error.reason == Reason.SERVER_UNAVAILABLE,
        )
