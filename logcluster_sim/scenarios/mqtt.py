"""Scenarios of MQTT devices whose broker is paused, connection is replaced, or session is restored (P1, P4, P11)."""

from __future__ import annotations

from functools import partial
from itertools import count
from typing import Final

from logcluster.apps.backup import create_backup, restore_backup
from logcluster.client.client import Client
from logcluster.model.internal_topics import MQTT_SESSIONS_TOPIC
from logcluster.protocols.mqtt.sessions.component import MqttSessions
from logcluster_sim.check.mqtt_book import Content
from logcluster_sim.scenarios.scenario import Scenario
from logcluster_sim.scenarios.stage import OffScript, Stage, StageOptions
from logcluster_sim.standby.store import MemoryStore
from logcluster_sim.workload.mqtt.link import Link
from logcluster_sim.workload.mqtt.packets import FAILURE, SESSION_EXPIRY, Codec, Kind, Packet
from logcluster_sim.world import World

LOG_TOPIC: Final = "mqtt"
PAUSE_MS: Final = 4_000
LAG_MS: Final = 300
_CODEC: Final = Codec(is_v5=True)
_OPTIONS: Final = StageOptions(serves_mqtt=True, settings={"mqtt.partitions": 1, "mqtt.replication_factor": 1})
"""With one replica, a slow link to another broker does not delay the commits of the shard."""


class _Connection:
    """A connection that keeps the packets that it receives, and acknowledges none by itself."""

    def __init__(self, stage: Stage, client_id: str, world: World | None = None) -> None:
        self.packets: list[Packet] = []
        self._stage, self._client_id, self._world = stage, client_id, world or stage.world
        self._process = self._world.process(f"client-{client_id}")

    async def open(self, node: int, will: Content | None = None, *, expiry_s: int = 0) -> _Connection:
        make = partial(Link, _CODEC, lambda what: self._stage.find("mqtt-protocol", what, "crash"))
        connecting = self._process.network.connect(make, self._world.nodes[node].mqtt_endpoint, ssl_context=None)
        self.link = await self._process.spawn(connecting, name="connect")
        self.link.on_packet = self.packets.append
        properties = {SESSION_EXPIRY: expiry_s} if expiry_s else {}
        hello = _CODEC.connect(
            self._client_id, is_clean=not expiry_s, keep_alive_s=0, properties=properties, will=will, will_delay_s=0
        )
        await self.ask(hello, Kind.CONNACK)
        return self

    def send(self, data: bytes) -> None:
        self._process.call(self.link.send, data)

    async def ask(self, data: bytes, response: Kind) -> None:
        """Send a packet and wait for its response, which must be the first of its kind."""
        self.send(data)
        await self._stage.wait_until(lambda: bool(self.received(response)), f"{response.name} arrives")
        if (reason := self.received(response)[0].reason) >= FAILURE:
            raise OffScript(f"{response.name} has the reason code {reason}")

    def received(self, kind: Kind) -> list[Packet]:
        return [packet for packet in self.packets if packet.kind is kind]


def _publish(topic: bytes, payload: bytes, qos: int) -> bytes:
    return _CODEC.publish(Content(0, topic, payload, qos, retain=False), 1, is_repeat=False)


async def _shard_leader(stage: Stage) -> int:
    """Create a log with one partition on each node, and the only shard. Returns the leader of the shard."""
    await stage.ask(lambda client: client.admin.create_topic(LOG_TOPIC, assignments=[[0], [1], [2]]))
    await _Connection(stage, "first").open(0)
    leader = stage.leader_of(MQTT_SESSIONS_TOPIC)
    assert leader is not None
    return leader


def _topic_on(stage: Stage, node_id: int) -> bytes:
    """Return an MQTT topic whose messages this node stores."""
    node = stage.machine(node_id).node
    assert node is not None
    route = node.components.require(MqttSessions).host.access.topics.route
    names = (b"topic-%d" % number for number in count())
    return next(name for name in names if (target := route(name).target) is not None and target.partition == node_id)


async def _subscriber_is_paused(stage: Stage) -> None:
    shard = await _shard_leader(stage)
    paused, topic = stage.others(shard, stage.controller())[0], _topic_on(stage, shard)
    reader, writer = await _Connection(stage, "reader").open(paused), await _Connection(stage, "writer").open(shard)
    await reader.ask(_CODEC.subscribe(1, topic, 1, 1), Kind.SUBACK)
    stage.machine(paused).pause()
    await stage.wait_until(lambda: stage.image.brokers[paused].is_fenced, "the paused broker is fenced")
    await stage.sleep(PAUSE_MS)
    await writer.ask(_publish(topic, b"queued", 1), Kind.PUBACK)
    stage.machine(paused).resume()
    await stage.wait_until(
        lambda: reader.link.is_over or bool(reader.received(Kind.PUBLISH)), "the subscriber hears from its broker"
    )
    stage.expect(bool(reader.received(Kind.PUBLISH)), "script-session-lost", "a pause cost a subscriber its messages")


async def _subscribes_right_after_retained(stage: Stage) -> None:
    shard = await _shard_leader(stage)
    reader, writer = await _Connection(stage, "reader").open(shard), await _Connection(stage, "writer").open(shard)
    await writer.ask(_CODEC.publish(Content(0, b"door", b"open", 1, retain=True), 1, is_repeat=False), Kind.PUBACK)
    await reader.ask(_CODEC.subscribe(1, b"door", 1, 1), Kind.SUBACK)
    await stage.sleep(LAG_MS)
    stage.expect(bool(reader.received(Kind.PUBLISH)), "mqtt-retained-stale", "the retained message was not found")


async def _successor_overtakes(stage: Stage) -> None:
    async def read(client: Client) -> list[bytes | None]:
        async with client.consumer(LOG_TOPIC, partitions=[far], start="earliest", until="end") as consumer:
            return [record.value async for record in consumer if record.key == topic]

    shard = await _shard_leader(stage)
    far, near = sorted(stage.others(shard), key=lambda node: node == stage.controller())
    topic, will = _topic_on(stage, far), Content(0, _topic_on(stage, shard), b"offline", 1, retain=False)
    old = await _Connection(stage, "device").open(shard, will)
    stage.slow_link(shard, far, LAG_MS)
    old.send(_publish(topic, b"old", 2))
    await stage.sleep(20)
    await (await _Connection(stage, "device").open(near)).ask(_publish(topic, b"new", 1), Kind.PUBACK)
    await stage.sleep(4 * LAG_MS)
    values = await stage.ask(read)
    stage.expect(values == [b"old", b"new"], "script-overtaken", f"the log has {values}")


async def _restored_before_acknowledgement(stage: Stage) -> None:
    shard, store = await _shard_leader(stage), MemoryStore()
    reader = await _Connection(stage, "reader").open(shard, expiry_s=3_600)
    await reader.ask(_CODEC.subscribe(1, b"door", 1, 1), Kind.SUBACK)
    for value in ("open", "shut"):
        await (await _Connection(stage, value).open(shard)).ask(_publish(b"door", value.encode(), 1), Kind.PUBACK)
    await stage.wait_until(lambda: len(reader.received(Kind.PUBLISH)) == 2, "both messages are sent")
    # Only an acknowledgement makes the shard store what it has sent.
    reader.send(_CODEC.acknowledgement(Kind.PUBACK, reader.received(Kind.PUBLISH)[1].packet_id))
    await stage.sleep(LAG_MS)
    await stage.ask(lambda client: create_backup(client, store))
    other = await stage.second_cluster()
    async with other.connect(stage.world.driver) as client:
        await restore_backup(client, store)
    reader = await _Connection(stage, "reader", other).open(0, expiry_s=3_600)
    await stage.sleep(4 * LAG_MS)
    stage.expect(bool(reader.received(Kind.PUBLISH)), "backup-message-lost", "the first message is not sent again")


SCENARIOS: Final = (
    Scenario(
        name="mqtt-restored-before-acknowledgement",
        title="A message that was sent and not acknowledged at the time of a backup is missing after the restore",
        source="docs/reference/backup.md",
        safeguard="a restored MQTT session gets the messages that its connection had not acknowledged",
        ablation="restore-mqtt-unacknowledged",
        expected=frozenset({"backup-message-lost"}),
        play=_restored_before_acknowledgement,
        options=_OPTIONS,
    ),
    Scenario(
        name="mqtt-subscriber-is-paused",
        title="A broker is paused for seconds, and its subscribers lose their sessions and their messages",
        source="a long garbage collection, or the migration of a virtual machine",
        safeguard="a session that would lose messages is kept for a grace period while its broker may be alive",
        ablation="mqtt-session-grace",
        expected=frozenset({"script-session-lost"}),
        play=_subscriber_is_paused,
        options=_OPTIONS,
    ),
    Scenario(
        name="mqtt-successor-overtakes",
        title="A QoS 2 message of a replaced connection is stored after the will and after the successor's message",
        source="MQTT 5, section 4.6",
        safeguard="a connection is accepted only when the staged messages of the last one are in all their partitions",
        ablation="mqtt-connect-awaits-staged",
        expected=frozenset({"script-overtaken"}),
        play=_successor_overtakes,
        options=_OPTIONS,
    ),
    Scenario(
        name="mqtt-retained-just-published",
        title="A new subscription misses a retained message that has not reached the state store",
        source="a client that subscribes just after another has published",
        safeguard="a search for retained messages includes those that have not reached the state store",
        ablation="mqtt-retained-before-store",
        expected=frozenset({"mqtt-retained-stale"}),
        play=_subscribes_right_after_retained,
        options=_OPTIONS,
    ),
)
