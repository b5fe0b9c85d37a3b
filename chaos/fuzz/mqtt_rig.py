"""The MQTT listener between a transport in memory and sessions that only record their calls. Unit tests use it too."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Any, Final

from chaos.fuzz.wire import MemoryWire
from logcluster.broker.authentication.authenticator import Authenticator
from logcluster.broker.authentication.identity import TokenVerifier
from logcluster.broker.authentication.logins import ClientLogins
from logcluster.broker.requests.pools import Pools
from logcluster.broker.requests.quotas import Quotas
from logcluster.config.sections import MqttSection
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.core.mqtt.codec import packets as p
from logcluster.core.mqtt.codec.fields import locate
from logcluster.core.mqtt.messages import Publication
from logcluster.core.mqtt.reasons import MqttError, Reason
from logcluster.core.mqtt.requests import SessionRequest, Subscription
from logcluster.core.mqtt.topics import check_name, split_share
from logcluster.model.caller import ANONYMOUS, Caller
from logcluster.model.errors import AuthenticationFailed, LogClusterError
from logcluster.protocols.connections.listener import NodeServices
from logcluster.protocols.mqtt.core.decoding import decode
from logcluster.protocols.mqtt.core.encoding import encode
from logcluster.protocols.mqtt.core.outgoing import Source, Window
from logcluster.protocols.mqtt.listener.connection import MqttConnection
from logcluster.protocols.mqtt.listener.listener import CHECK_INTERVAL_MS, MqttListener
from logcluster.protocols.mqtt.ports import Outcome, Outgoing, Receiver
from logcluster.rpc.certificates import Certificates
from logcluster.rpc.lane.rounds import Rounds
from logcluster.rpc.request_budget import RequestBudget
from logcluster.runtime.clock import SystemClock
from logcluster.runtime.disk import InlineDisk

FORBIDDEN: Final = b"forbidden"
QUIET_TURNS: Final = 4


def decode_all(data: bytes, version: int) -> list[Any]:
    """Decode a stream of whole packets."""
    packets, position = [], 0
    while position < len(data):
        start, end = locate(data, position)
        assert end <= len(data), "the last packet is incomplete"
        packets.append(decode(data[position], data, start, end, version))
        position = end
    return packets


class FakeSession:
    """Records its calls, and checks the listener's side of the contract of `ClientSession`."""

    def __init__(self, owner: FakeSessions, caller: Caller, request: SessionRequest, receiver: Receiver) -> None:
        self.caller, self.request, self.receiver = caller, request, receiver
        self.is_present, self.is_cut_off = not request.clean_start, False
        self.expiry_s = min(request.expiry_s, owner.expiry_s_max)
        self.calls: list[tuple[Any, ...]] = []
        self.window = Window(Source(lambda: None), 1)
        self.limits: list[str] = []
        self.alias_bytes, self.delivers_early, self.is_paused = 0, False, False
        self.published: list[Publication] = []
        self.outgoing: list[Outgoing] = []
        self.closed: tuple[bool, int | None] | None = None
        self._owner = owner
        self._pending: dict[Outcome, bool] = {}
        self._is_subscribing = False

    def _expect(self, condition: bool, rule: str) -> None:
        if not condition or self.closed is not None:
            self._owner.breaches.append(rule)

    def _is_settled(self) -> bool:
        return not self._is_subscribing and all(outcome.done() for outcome in self._pending)

    def publish(self, publication: Publication, packet_id: int) -> Outcome:
        self._pending = {outcome: was for outcome, was in self._pending.items() if not outcome.done()}
        is_exactly_once = publication.qos == 2
        self._expect(not self._is_subscribing, "publish during subscribe")
        check_name(publication.topic)
        if publication.topic == FORBIDDEN:
            raise MqttError(Reason.NOT_AUTHORIZED, "it is forbidden")
        self.published.append(publication)
        outcome = self._owner.outcome(publication.topic)
        was_exactly_once = self._pending.setdefault(outcome, is_exactly_once)  # each topic has its own outcome
        self._expect(was_exactly_once == is_exactly_once, "QoS 2 mixed with a lower QoS on one topic")
        return outcome

    def report_limit(self, limit: str) -> None:
        self.limits.append(limit)

    def add_alias_bytes(self, size_bytes: int) -> None:
        self.alias_bytes += size_bytes

    def publish_delay_ms(self, *, is_exactly_once: bool = False) -> int:
        return self._owner.delay_ms

    def release(self, packet_id: int) -> Outcome:
        self.calls.append(("release", packet_id))
        return self._owner.outcome(b"release")

    async def _change(self, *call: Any) -> None:
        self._expect(self._is_settled(), "subscribe before earlier outcomes")
        self.calls.append(call)
        self._is_subscribing = True
        await self._owner.gate.wait()
        self._is_subscribing = False

    async def subscribe(self, subscriptions: Sequence[Subscription]) -> list[int | MqttError]:
        await self._change("subscribe", *subscriptions)
        results: list[int | MqttError] = []
        for one in subscriptions:
            try:
                split_share(one.topic_filter)
                results.append(one.qos)
            except MqttError as error:
                results.append(error)
        return results

    async def unsubscribe(self, topic_filters: Sequence[bytes]) -> list[int]:
        await self._change("unsubscribe", *topic_filters)
        return [Reason.NO_SUBSCRIPTION_EXISTED] * len(topic_filters)

    def offer(self, *outgoing: Outgoing) -> None:
        self.outgoing += outgoing
        self.receiver.on_outgoing()

    def set_paused(self, is_paused: bool) -> None:
        self._expect(True, "set_paused after close")
        self.is_paused = is_paused

    def next_size_bytes(self) -> int:
        return len(self.outgoing[0][2] or b"") if self.outgoing else 0

    def take(self, size_bytes_max: int) -> list[Outgoing]:
        self._expect(True, "take after close")
        count = 0
        while count < len(self.outgoing) and size_bytes_max > 0:
            size_bytes_max -= len(self.outgoing[count][2] or b"")
            count += 1
        taken, self.outgoing = self.outgoing[:count], self.outgoing[count:]
        return taken

    def acknowledge(self, packet_id: int) -> None:
        self.calls.append(("acknowledge", packet_id))

    def receive(self, packet_id: int) -> bool:
        self.calls.append(("receive", packet_id))
        if packet_id < 100:
            self.offer((packet_id, False, None))
        return packet_id < 100

    def complete(self, packet_id: int) -> None:
        self.calls.append(("complete", packet_id))

    def discard(self, packet_id: int) -> None:
        self.calls.append(("discard", packet_id))

    def close(
        self, *, publishes_will: bool, expiry_s: int | None = None, is_settled: bool = True, is_outage: bool = False
    ) -> None:
        self._expect(is_settled or self._owner.is_stopping, "close with unknown outcomes")
        self._expect(self._is_settled() or not is_settled or self._is_subscribing, "unknown outcomes are concealed")
        self._expect(self._is_settled() or self._owner.is_stopping, "close before earlier outcomes, or twice")
        self.closed, self.is_outage = (publishes_will, expiry_s), is_outage


class FakeSessions:
    """The messages of one topic share an outcome until `finish`. Coroutines wait while `gate` is clear."""

    def __init__(self) -> None:
        self.opened: list[FakeSession] = []
        self.breaches: list[str] = []
        self.gate = asyncio.Event()
        self.gate.set()
        self.refusal: Exception | None = None
        self.delay_ms = 0
        self.expiry_s_max = 2**32 - 1
        self.is_stopping = False
        self.outcomes: dict[bytes, Outcome] = {}

    async def connect(self, caller: Caller, request: SessionRequest, receiver: Receiver) -> FakeSession:
        await self.gate.wait()
        if self.refusal is not None:
            raise self.refusal
        self.opened.append(FakeSession(self, caller, request, receiver))
        return self.opened[-1]

    def outcome(self, topic: bytes) -> Outcome:
        if topic not in self.outcomes:
            self.outcomes[topic] = asyncio.get_running_loop().create_future()
        return self.outcomes[topic]

    def finish(self, topic: bytes | None = None, error: LogClusterError | MqttError | None = None) -> None:
        for one in list(self.outcomes) if topic is None else [topic]:
            self.outcomes.pop(one).set_result(error)


class Wire(MemoryWire[MqttConnection]):
    """An MQTT client's end of a connection."""

    def __init__(self, rig: Rig, version: int) -> None:
        super().__init__(MqttConnection(rig.listener, is_external=False))
        self.version = version
        self._rig = rig

    def put(self, *packets: p.Packet | bytes, then_eof: bool = False) -> None:
        data = b"".join(one if isinstance(one, bytes) else encode(one, self.version) for one in packets)
        self.put_bytes(data, then_eof=then_eof)

    async def send(self, *packets: p.Packet | bytes, then_eof: bool = False) -> list[Any]:
        """Send packets, and return those that have arrived when nothing moves any more."""
        self.put(*packets, then_eof=then_eof)
        await self._rig.settle()
        data, self.output = bytes(self.output), bytearray()
        return decode_all(data, self.version)


class Rig:
    """A listener whose deadlines advance only with `pass_ms`."""

    def __init__(self, settings: MqttSection, budget: RequestBudget, tokens: TokenVerifier | None) -> None:
        clock = SystemClock()
        self.sessions, self.rights = FakeSessions(), RightsImage()
        self.chunk_bytes = 1 << 20
        self.wires: list[Wire] = []
        self.authenticator = Authenticator(
            rights=lambda: self.rights, clock=clock, worker=InlineDisk(), random_id=lambda: bytes(16), tokens=tokens
        )
        services = NodeServices(
            logins=ClientLogins(
                self.authenticator,
                Certificates(),
                clock=clock,
                check_access=self._check_access,
                has_users=lambda: not self.rights.is_open,
            ),
            clock=clock,
            quotas=Quotas(clock=clock),
            pools=Pools(clock, has_shares=lambda: not self.rights.is_open),
            budget=budget,
            connections_max=settings.connections_max,
        )
        self.context = self.listener = MqttListener(
            MqttConnection, services, self.sessions, settings, lambda: len(self.wires).to_bytes(16)
        )
        self.authenticator.on_change(self.listener.on_rights_changed)
        self.listener._rounds = Rounds(CHECK_INTERVAL_MS, lambda _connection: None)

    def _check_access(self, caller: Caller) -> None:
        if caller.principal == ANONYMOUS and not self.rights.is_open:
            raise AuthenticationFailed("the cluster has users")

    def wire(self, version: int = p.V5) -> Wire:
        self.wires.append(Wire(self, version))
        return self.wires[-1]

    async def open(self, version: int = p.V5, connect: p.Connect | None = None) -> tuple[Wire, FakeSession]:
        wire = self.wire(version)
        (connack,) = await wire.send(connect or p.Connect("device"))
        assert connack.reason == 0, connack
        return wire, self.sessions.opened[-1]

    async def turn(self) -> bool:
        """Run one turn of the event loop, and return whether a connection had work."""
        has_work = [wire.read_once(self.chunk_bytes) or wire.connection.is_due for wire in self.wires]
        await asyncio.sleep(0)
        return any(has_work)

    async def settle(self) -> None:
        quiet = 0
        while quiet < QUIET_TURNS:
            quiet = 0 if await self.turn() else quiet + 1

    async def until(self, condition: Callable[[], object]) -> None:
        """Wait for something that needs a timer."""
        while not condition():
            await self.turn()
            await asyncio.sleep(0.001)
        await self.settle()

    async def pass_ms(self, duration_ms: int) -> None:
        for _ in range(duration_ms // CHECK_INTERVAL_MS):
            for connection in self.listener:
                connection.check()
            await self.settle()


@asynccontextmanager
async def mqtt_rig(
    budget: RequestBudget | None = None, tokens: TokenVerifier | None = None, **settings: Any
) -> AsyncIterator[Rig]:
    """At the end, it checks that the contract was kept, and that no session or memory is left."""
    rig = Rig(MqttSection(**settings), budget or RequestBudget(), tokens)
    try:
        yield rig
    finally:
        rig.sessions.is_stopping = True
        await rig.listener.stop(0)
        await rig.settle()
    assert not rig.sessions.breaches, rig.sessions.breaches
    assert not rig.context.incidents, "the listener has met an unexpected error"
    assert all(session.closed is not None for session in rig.sessions.opened), "a session was left open"
    budget = rig.context.budget
    assert not (budget.size_bytes or budget.waiting_count or budget.unauthenticated.size_bytes), "memory was kept"
