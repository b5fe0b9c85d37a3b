"""A device: its session state, which survives its connections, and its side of every exchange (section 4.3)."""

from __future__ import annotations

import asyncio
import random
from collections import deque
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Literal

from logcluster_sim.check.mqtt_book import NEVER, Book, Delivery, Fate, Message, Session, Subscription
from logcluster_sim.process import Process
from logcluster_sim.workload.ledger import Ledger
from logcluster_sim.workload.mqtt import packets
from logcluster_sim.workload.mqtt.habits import FILTERS, TOPICS, WILL_TOPIC, Habits
from logcluster_sim.workload.mqtt.link import Link
from logcluster_sim.workload.mqtt.packets import Codec, Kind, Packet
from logcluster_sim.world import World

POLL_MS: Final = 25
CONNECT_TIMEOUT_MS: Final = 3_000
PING_INTERVAL_MS: Final = 700
STALL_MS_MAX: Final = 300
SUBSCRIBE_PACKET_ID: Final = 65_535
UNFINISHED_MAX: Final = 30
PAYLOAD_SIZES: Final = (8, 8, 8, 100, 1_000)
LONG_WILL_DELAY_S: Final = 10**9
"""Longer than any jump of a clock."""
FATES: Final[dict[int, Fate]] = {0: "published", LONG_WILL_DELAY_S: "discarded"}
"""Of a will by its delay, if the device resumes its session."""


@dataclass(slots=True)
class Shared:
    """What the devices of a run share.

    Attributes:
        phase: in "calm", devices finish their exchanges and keep their connections. In "leaving", they end their
            sessions.
    """

    world: World
    ledger: Ledger
    book: Book
    phase: Literal["busy", "calm", "leaving"] = "busy"


@dataclass(slots=True)
class _State:
    """The client's session state (section 4.1). All dictionaries are by packet ID, in the order of sending."""

    session: Session
    is_established: bool = False
    unacknowledged: dict[int, Message] = field(default_factory=dict)
    releasing: dict[int, None] = field(default_factory=dict)
    received: dict[int, bytes] = field(default_factory=dict)
    changing: Subscription | None = None


@dataclass(slots=True)
class _Connection:
    """What ends with a connection.

    Attributes:
        expected: the acknowledgements that the broker owes, by their kind, with the tick of the request.
        unanswered: the packet IDs of the deliveries that count against the device's receive maximum.
    """

    number: int
    link: Link
    end_ms: int
    will: Message | None = None
    will_delay_s: int = 0
    will_fate: Fate = "either"
    is_accepted: bool = False
    is_changing: bool = False
    send_max: int = 65_535
    expected: dict[Kind, deque[tuple[int, int]]] = field(default_factory=dict)
    unanswered: set[int] = field(default_factory=set)
    unsent: deque[int] = field(default_factory=deque)


class Device:
    """Connects to random brokers until the run ends. `run` is a task of the device's process."""

    def __init__(self, shared: Shared, name: str, habits: Habits) -> None:
        self.name = name
        self.habits = habits
        self.process: Process = shared.world.process(f"client-{name}")
        self.abandoned: list[Link] = []
        """The connections that it has left open."""
        self._shared = shared
        self._book = shared.book
        self._rng: random.Random = shared.world.stream(f"workload/mqtt/{name}")
        self._codec = Codec(habits.is_v5)
        self._state = _State(self._book.session(name, is_lasting=habits.is_persistent))
        self._connection: _Connection | None = None
        self._due_ms = {"publish": 0, "change": 0, "ping": 0}
        self._has_probed = not habits.publish_ms_max

    @property
    def unfinished(self) -> str | None:
        """What the device still waits for."""
        state, connection = self._state, self._connection
        if connection is None or not connection.is_accepted or connection.link.on_packet is None:
            return "is not connected" if self.habits.returns else None
        waiting = {
            "acknowledgements": list(state.unacknowledged),
            "PUBCOMP": list(state.releasing),
            "PUBREL": list(state.received),
            "its own acknowledgements": sorted(connection.unanswered),
            "a subscription": state.changing,
            "its last message": self._shared.phase != "busy" and not self._has_probed,
            "its connection to end": connection.link.is_stalled or not self.habits.returns,
        }
        return next((f"waits for {what}: {value}" for what, value in waiting.items() if value), None)

    @property
    def is_ready(self) -> bool:
        """Whether it has had a session, with all its permanent subscriptions."""
        granted = [one for one in self._state.session.subscriptions if one.granted < NEVER]
        return self._state.is_established and len(granted) >= len(self.habits.filters)

    async def run(self) -> None:
        shared, habits = self._shared, self.habits
        while shared.phase == "busy" or (habits.returns and shared.phase == "calm"):
            if (connection := await self._connect(is_clean=not habits.is_persistent)) is not None:
                await self._use(connection)
            await self._sleep(self._rng.randint(1, habits.sleep_ms_max if shared.phase == "busy" else 100))
        while habits.is_persistent and not habits.is_v5:  # only a clean session removes one of MQTT 3.1.1
            if (connection := await self._connect(is_clean=True)) is not None:
                await self._use(connection)
                return
            await self._sleep(100)

    async def _sleep(self, delay_ms: int) -> None:
        await self.process.clock.sleep_ms(delay_ms)

    def _count(self, name: str, outcome: str) -> None:
        self._shared.ledger.count(f"mqtt.{name}", outcome)

    def _report(self, name: str, detail: str) -> None:
        self._book.report(name, f"{self._state.session.client_id}: {detail}")

    # Connections.

    async def _connect(self, *, is_clean: bool) -> _Connection | None:
        world, rng, habits = self._shared.world, self._rng, self.habits
        make = partial(Link, self._codec, partial(self._report, "mqtt-protocol"))
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_MS / 1000):
                endpoint = rng.choice(list(world.nodes.values())).mqtt_endpoint
                link = await self.process.network.connect(make, endpoint, ssl_context=None)
        except OSError, TimeoutError:
            return None
        number = self._book.tick()
        if is_clean:
            client_id = self.name if habits.returns else f"{self.name}-{number}"
            self._state = _State(self._book.session(client_id, is_lasting=False))
        connection = self._connection = _Connection(number, link, world.now_ms + CONNECT_TIMEOUT_MS)
        if rng.random() < habits.will_probability:
            self._make_will(connection)
        link.on_packet = partial(self._on_packet, connection)
        link.send(
            self._codec.connect(
                self._state.session.client_id,
                is_clean=is_clean,
                keep_alive_s=habits.keep_alive_s,
                properties={packets.SESSION_EXPIRY: habits.expiry_s, packets.RECEIVE_MAXIMUM: habits.receive_max},
                will=None if connection.will is None else connection.will.content,
                will_delay_s=connection.will_delay_s,
            )
        )
        if rng.random() < 2 * habits.drop_probability and self._shared.phase == "busy":
            connection.end_ms = world.now_ms
        while not connection.is_accepted and link.on_packet is not None and world.now_ms <= connection.end_ms:
            await self._sleep(POLL_MS // 5)
        if connection.is_accepted:
            return connection
        if habits.returns and self._shared.phase == "busy" and link.on_packet is not None and rng.random() < 0.5:
            link.on_packet = None  # the broker goes on with this CONNECT, which may overtake the next one
            asyncio.get_running_loop().call_later(CONNECT_TIMEOUT_MS / 1000, link.abort)
        else:
            link.abort()
        return None

    def _make_will(self, connection: _Connection) -> None:
        rng = self._rng
        will = self._book.message(
            self._state.session, WILL_TOPIC, rng.randint(0, 2), retain=rng.random() < 0.2, size_bytes=8
        )
        will.fate, connection.will = "either", will
        connection.will_delay_s = rng.choice((0, 0, 1, LONG_WILL_DELAY_S)) if self.habits.is_v5 else 0

    async def _use(self, connection: _Connection) -> None:
        shared, link = self._shared, connection.link
        while link.on_packet is not None:
            is_limited = shared.phase == "busy" or link.is_stalled
            if shared.phase == "leaving":
                self._disconnect(connection, is_last=True)
            elif shared.phase == "calm" and not self.habits.returns:
                link.abort()
            elif is_limited and shared.world.now_ms >= connection.end_ms:
                self._drop(connection)
            else:
                self._work(connection)
                await self._sleep(POLL_MS)
        if connection.will is not None:
            connection.will.fate = connection.will_fate

    def _drop(self, connection: _Connection) -> None:
        """End the connection in one of the possible ways."""
        link = connection.link
        way = self._rng.choice(("abort", "close", "disconnect", *(("abandon", "stall") * self.habits.returns)))
        if link.is_stalled:
            way = "abandon"
        self._count("drop", way)
        if way == "abort":
            link.abort()
        elif way == "close":
            link.close()
        elif way == "disconnect":
            self._disconnect(connection, is_last=False)
        elif way == "stall":
            link.stall()
            connection.end_ms = self._shared.world.now_ms + self._rng.randint(0, STALL_MS_MAX)
        else:
            link.on_packet = None
            self.abandoned.append(link)

    def _disconnect(self, connection: _Connection, *, is_last: bool) -> None:
        if connection.will_fate != "discarded":
            connection.will_fate = "discarded" if is_last else "either"  # a fault may lose the packet
        connection.link.send(self._codec.disconnect(ends_session=is_last))
        if is_last:
            connection.link.on_packet = None  # the broker closes it, and so cannot miss the packet
        else:
            connection.link.close()

    def _survives(self, connection: _Connection) -> bool:
        """Sometimes end the connection at this step of an exchange, and return whether it is still in use."""
        is_at_risk = self._shared.phase == "busy" and not connection.link.is_stalled
        if connection.link.on_packet is not None and is_at_risk and self._rng.random() < self.habits.drop_probability:
            self._drop(connection)
        return connection.link.on_packet is not None

    def _on_connack(self, connection: _Connection, packet: Packet) -> None:
        self._count("connect", f"{packet.reason:#x}" if packet.reason else "ok")
        if packet.reason:
            connection.link.abort()
            return
        state, is_present = self._state, bool(packet.flags & 1)
        if is_present != state.session.is_lasting and (is_present or state.is_established):
            self._report("mqtt-session-present", f"CONNACK has Session Present = {is_present}")
        state.is_established = connection.is_accepted = True
        connection.end_ms = self._shared.world.now_ms + self._rng.randint(1, self.habits.connection_ms_max)
        connection.send_max = min((connection.send_max, *packet.values(packets.RECEIVE_MAXIMUM)))
        connection.will_fate = FATES.get(connection.will_delay_s if state.session.is_lasting else 0, "either")
        self.abandoned = [link for link in self.abandoned if not link.is_over]
        for link in self.abandoned:
            asyncio.get_running_loop().call_later(self._rng.choice((0, 0.02, 0.2)) * self._rng.random(), link.resume)
        for packet_id in state.releasing:
            self._request(connection, Kind.PUBCOMP, packet_id, self._codec.acknowledgement(Kind.PUBREL, packet_id))
        connection.unsent.extend(state.unacknowledged)
        self._send_unsent(connection)

    # Requests.

    def _is_due(self, what: str, pause_ms_min: int, pause_ms_max: int) -> bool:
        now_ms = self._shared.world.now_ms
        if now_ms < self._due_ms[what]:
            return False
        self._due_ms[what] = now_ms + self._rng.randint(pause_ms_min, pause_ms_max)
        return True

    def _work(self, connection: _Connection) -> None:
        habits, is_busy = self.habits, self._shared.phase == "busy"
        if habits.keep_alive_s == 1 and self._is_due("ping", PING_INTERVAL_MS, PING_INTERVAL_MS):
            connection.link.send(self._codec.ping())
        if not connection.is_changing:
            self._change_filters(connection)
        if is_busy and habits.publish_ms_max and self._is_due("publish", 1, habits.publish_ms_max):
            qos = self._rng.choice((0, 1, 2, 2, None))
            for _ in range(self._rng.randint(1, habits.burst_max)):
                self._publish(connection, self._rng.randint(0, 2) if qos is None else qos)
        elif not is_busy and not self._has_probed:
            self._has_probed = self._publish(connection, 2)

    def _request(self, connection: _Connection, answer: Kind, packet_id: int, data: bytes) -> None:
        connection.expected.setdefault(answer, deque()).append((packet_id, self._book.tick()))
        connection.link.send(data)

    def _publish(self, connection: _Connection, qos: int) -> bool:
        state, rng = self._state, self._rng
        used = {*state.unacknowledged, *state.releasing}
        if connection.link.on_packet is None or len(used) >= UNFINISHED_MAX or (connection.unsent and not qos):
            return False
        retain = rng.random() < 0.25
        size_bytes = 0 if retain and self.habits.is_v5 and rng.random() < 0.1 else rng.choice(PAYLOAD_SIZES)
        message = self._book.message(state.session, rng.choice(TOPICS), qos, retain=retain, size_bytes=size_bytes)
        if qos:
            packet_id = min(set(range(1, UNFINISHED_MAX + 1)) - used)  # reused as early as possible
            state.unacknowledged[packet_id] = message
            connection.unsent.append(packet_id)
            self._send_unsent(connection)
        else:
            message.connections.append(connection.number)
            connection.link.send(self._codec.publish(message.content, 0, is_repeat=False))
        return True

    def _send_unsent(self, connection: _Connection) -> None:
        state, unsent = self._state, connection.unsent
        while unsent and len(state.unacknowledged) + len(state.releasing) - len(unsent) < connection.send_max:
            packet_id = unsent.popleft()
            message = state.unacknowledged[packet_id]
            data = self._codec.publish(message.content, packet_id, is_repeat=bool(message.connections))
            message.connections.append(connection.number)
            self._request(connection, Kind.PUBACK if message.content.qos == 1 else Kind.PUBREC, packet_id, data)
            if not self._survives(connection):
                return

    def _change_filters(self, connection: _Connection) -> None:
        """Make or repeat one request: first for the permanent filters, then for one that comes and goes."""
        state, habits, subscriptions = self._state, self.habits, self._state.session.subscriptions
        if state.changing is None:
            if len(subscriptions) < len(habits.filters):
                state.changing = Subscription(*habits.filters[len(subscriptions)])
            elif not (habits.changes_filters and self._shared.phase == "busy" and self._is_due("change", 1, 250)):
                return
            elif len(subscriptions) > len(habits.filters) and subscriptions[-1].left == NEVER:
                state.changing = subscriptions[-1]
                state.changing.leaving = self._book.tick()
            else:
                others = [one for one in FILTERS if one not in dict(habits.filters)]
                state.changing = Subscription(self._rng.choice(others), self._rng.choice((0, 1, 2, 2)))
        one, connection.is_changing = state.changing, True
        if one.leaving < NEVER:
            answer, data = Kind.UNSUBACK, self._codec.unsubscribe(SUBSCRIBE_PACKET_ID, one.topic_filter)
        else:
            if not one.identifiers:
                subscriptions.append(one)
            one.identifiers.append(self._book.tick())
            answer = Kind.SUBACK
            data = self._codec.subscribe(SUBSCRIBE_PACKET_ID, one.topic_filter, one.qos, one.identifiers[-1])
        self._request(connection, answer, SUBSCRIBE_PACKET_ID, data)

    # Packets from the broker.

    def _on_packet(self, connection: _Connection, packet: Packet) -> None:
        kind = packet.kind
        if connection.is_accepted == (kind is Kind.CONNACK):
            self._report("mqtt-protocol", f"{packet} is out of place")
            connection.link.abort()
        elif kind is Kind.CONNACK:
            self._on_connack(connection, packet)
        elif kind is Kind.DISCONNECT:
            self._count("disconnected", f"{packet.reason:#x}")
            if packet.reason in (0x81, 0x82, 0x93):
                self._report("mqtt-protocol", f"it was accused of the violation {packet.reason:#x}")
            connection.link.abort()
        elif kind is Kind.PINGRESP or not self._survives(connection):
            return
        elif kind is Kind.PUBLISH:
            self._on_publish(connection, packet)
        elif kind is Kind.PUBREL:
            self._state.received.pop(packet.packet_id, None)
            self._answer(connection, Kind.PUBCOMP, packet.packet_id, None)
        else:
            self._on_answer(connection, packet)

    def _on_answer(self, connection: _Connection, packet: Packet) -> None:
        state, kind, packet_id = self._state, packet.kind, packet.packet_id
        expected = connection.expected.get(kind)
        if not expected or expected[0][0] != packet_id:
            self._report("mqtt-protocol", f"{packet} arrived while it expected {expected}")
            connection.link.abort()
            return
        _, asked = expected.popleft()
        is_refused = packet.reason >= packets.FAILURE
        self._count(kind.name.lower(), f"{packet.reason:#x}" if is_refused else "ok")
        if connection.will is not None and kind is not Kind.PUBACK and not is_refused:
            connection.will.alive = max(connection.will.alive, asked)
        if kind in (Kind.SUBACK, Kind.UNSUBACK):
            connection.is_changing = False
            if state.changing is not None and not is_refused:
                setattr(state.changing, "granted" if kind is Kind.SUBACK else "left", self._book.tick())
                state.changing = None
        elif kind is Kind.PUBCOMP:
            del state.releasing[packet_id]
        else:
            message = state.unacknowledged.pop(packet_id)
            message.is_refused, message.acknowledged = is_refused, NEVER if is_refused else self._book.tick()
            if kind is Kind.PUBREC and not is_refused:
                state.releasing[packet_id] = None
                if self._survives(connection):
                    self._request(
                        connection, Kind.PUBCOMP, packet_id, self._codec.acknowledgement(Kind.PUBREL, packet_id)
                    )
        if self._survives(connection):
            self._send_unsent(connection)

    def _on_publish(self, connection: _Connection, packet: Packet) -> None:
        state, packet_id = self._state, packet.packet_id
        number = int(packet.payload) if packet.payload else None
        if number is not None and self._book.messages[number].content[1:3] != (packet.topic, packet.payload):
            self._report("mqtt-stray", f"{packet} differs from what was published")
        if packet.qos:
            if packet_id in connection.unanswered:
                self._report("mqtt-repeated", f"packet ID {packet_id} is in use on this connection (message {number})")
            connection.unanswered.add(packet_id)
            if len(connection.unanswered) > self.habits.receive_max:
                self._report("mqtt-beyond-receive-maximum", f"{len(connection.unanswered)} deliveries are open")
        is_known = packet.qos == 2 and packet_id in state.received
        self._count("delivery", "known" if is_known else "retained" if packet.flags & 1 else f"qos{packet.qos}")
        if is_known and state.received[packet_id] != packet.payload:
            self._report("mqtt-lost", f"message {number} has packet ID {packet_id}, which was not released")
        if number is not None and not is_known:
            flags = bool(packet.flags & 1), bool(packet.flags & 8)
            identifiers = packet.values(packets.SUBSCRIPTION_ID)
            delivery = Delivery(number, self._book.tick(), connection.number, packet.qos, *flags, identifiers)
            state.session.deliveries.append(delivery)
        if packet.qos == 2:
            state.received[packet_id] = packet.payload
        if packet.qos:
            self._answer(connection, Kind.PUBACK if packet.qos == 1 else Kind.PUBREC, packet_id, number)

    def _answer(self, connection: _Connection, kind: Kind, packet_id: int, number: int | None) -> None:
        """Acknowledge now or later. Random delays put acknowledgements out of order, as manual ones are."""

        def send() -> None:
            if self._survives(connection):
                connection.link.send(self._codec.acknowledgement(kind, packet_id))
                if number is not None:
                    self._state.session.handled.add(number)
                if kind is not Kind.PUBREC:
                    connection.unanswered.discard(packet_id)
                self._survives(connection)

        if self.habits.acknowledge_ms_max and self._shared.phase == "busy":
            asyncio.get_running_loop().call_later(self._rng.randint(0, self.habits.acknowledge_ms_max) / 1000, send)
        else:
            send()
