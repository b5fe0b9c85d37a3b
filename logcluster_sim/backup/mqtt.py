"""The MQTT messages that a restored cluster owes: to its log, to persistent sessions and to shared subscriptions."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from functools import partial
from typing import Final, NamedTuple

from logcluster.core.mqtt.topics import matches, split_share
from logcluster_sim.backup.waiting import until_none_missing
from logcluster_sim.check.mqtt_book import NEVER, Book, Message, Session, Subscription
from logcluster_sim.process import Process
from logcluster_sim.workload.actor import CLIENT_OPTIONS
from logcluster_sim.workload.mqtt import packets
from logcluster_sim.workload.mqtt.habits import LOG_TOPICS, NEVER_EXPIRES
from logcluster_sim.workload.mqtt.link import Link
from logcluster_sim.workload.mqtt.packets import Codec, Kind, Packet
from logcluster_sim.workload.mqtt.workload import read_topic
from logcluster_sim.world import World

LOG: Final = "the log"
RECONNECT_MS: Final = 200
_CODEC: Final = Codec(is_v5=True)


class _Debt(NamedTuple):
    """`receiver` is `LOG`, a client ID, or the filter of a shared subscription."""

    receiver: str
    message: Message


class MqttMessages:
    """Implements `Messages`."""

    name = "mqtt"

    def __init__(self, book: Book) -> None:
        self._book = book
        self._confirmed: list[Message] = []
        self._owed: list[_Debt] = []

    def begin(self) -> None:
        self._confirmed = [message for message in self._book.messages.values() if message.acknowledged < NEVER]

    def end(self) -> None:
        handled: defaultdict[str, set[int]] = defaultdict(set)
        for receiver, session, _ in self._subscriptions():
            handled[receiver] |= session.handled
        deliveries = (
            _Debt(receiver, message)
            for receiver, session, subscription in self._subscriptions()
            if session.is_lasting and subscription.qos and subscription.leaving == NEVER
            for message in self._confirmed
            if message.sent > subscription.granted
            and message.content.payload
            and message.content.number not in handled[receiver]
            and matches(split_share(subscription.topic_filter)[1], message.content.topic)
        )
        self._owed = [*(_Debt(LOG, message) for message in self._confirmed), *dict.fromkeys(deliveries)]

    def _subscriptions(self) -> Iterator[tuple[str, Session, Subscription]]:
        for session in self._book.sessions:
            for one in session.subscriptions:
                is_shared = split_share(one.topic_filter)[0] is not None
                yield one.topic_filter.decode() if is_shared else session.client_id, session, one

    async def check(self, restored: World) -> tuple[int, list[str]]:
        found: defaultdict[str, set[int]] = defaultdict(set)
        async with restored.connect(restored.driver, options=CLIENT_OPTIONS) as client:
            for topic in sorted((await client.admin.list_topics()).keys() & LOG_TOPICS):
                found[LOG].update(await read_topic(client, topic))
        process = restored.process("client-restored-devices")
        lasting = {session.client_id: receiver for receiver, session, _ in self._subscriptions() if session.is_lasting}
        for client_id, receiver in lasting.items():
            process.spawn(self._resume(restored, process, client_id, found[receiver]), name=client_id)

        def missing() -> list[str]:
            return [f"{one} for {name}" for name, one in self._owed if one.content.number not in found[name]]

        lost = await until_none_missing(restored, missing)
        process.kill()
        return len(self._owed), lost

    async def _resume(self, restored: World, process: Process, client_id: str, found: set[int]) -> None:
        """Connect without subscribing, and acknowledge everything."""
        make = partial(Link, _CODEC, partial(self._book.report, "mqtt-protocol"))
        properties = {packets.SESSION_EXPIRY: NEVER_EXPIRES}
        while True:
            link = await process.network.connect(make, restored.nodes[0].mqtt_endpoint, ssl_context=None)
            link.on_packet = partial(_answer, link, found)
            link.send(
                _CODEC.connect(
                    client_id, is_clean=False, keep_alive_s=0, properties=properties, will=None, will_delay_s=0
                )
            )
            while not link.is_over:
                await process.clock.sleep_ms(RECONNECT_MS)


def _answer(link: Link, found: set[int], packet: Packet) -> None:
    if packet.kind is Kind.PUBLISH:
        if packet.payload:
            found.add(int(packet.payload))
        if packet.qos:
            link.send(_CODEC.acknowledgement(Kind.PUBACK if packet.qos == 1 else Kind.PUBREC, packet.packet_id))
    elif packet.kind is Kind.PUBREL:
        link.send(_CODEC.acknowledgement(Kind.PUBCOMP, packet.packet_id))
