"""A simulated cluster, seen through the MQTT sessions of its brokers, without the listener."""

from __future__ import annotations

import asyncio

from logcluster.client.client import Client
from logcluster.core.mqtt import records
from logcluster.core.mqtt.messages import Publication, open_entry
from logcluster.core.mqtt.requests import NEVER_EXPIRES, SessionRequest, Subscription
from logcluster.model.caller import Caller
from logcluster.model.hashing import partition_of
from logcluster.model.internal_topics import MQTT_SESSIONS_TOPIC
from logcluster.model.rights import Acl, AclOperation, ResourceType
from logcluster.protocols.mqtt.sessions.component import MqttSessions
from logcluster.rpc.channels import ChannelPool
from logcluster.rpc.cluster_secret import make_secret_file
from logcluster.rpc.credentials import PasswordCredentials
from support.sim.relays import Relays

PASSWORD = "a long enough password"


class Device:
    """A connection that completes every handshake at once, unless `acknowledges` is off."""

    def __init__(self, cluster, broker_id):
        self.cluster, self.broker_id = cluster, broker_id
        self.session = self.error = None
        self.acknowledges = self.reads = True
        self.packets = []
        """The packet ID, the DUP flag and the opened entry of each PUBLISH."""
        self._last_packet_id = 0

    @property
    def payloads(self):
        return [entry.payload for _, _, entry in self.packets]

    def on_outgoing(self):
        asyncio.get_running_loop().call_soon(self.take)

    def take(self):
        while self.reads and self.session is not None and (packets := self.session.take(1 << 20)):
            for packet_id, is_repeat, entry in packets:
                if entry is None:
                    self.session.complete(packet_id)
                    continue
                self.packets.append((packet_id, is_repeat, open_entry(entry)))
                if self.acknowledges and packet_id:
                    self.session.acknowledge(packet_id)
                    self.session.receive(packet_id)

    def on_ended(self, error):
        self.error = error
        asyncio.get_running_loop().call_soon(self._close, True)

    def _close(self, publishes_will):
        session, self.session = self.session, None
        if session is not None:
            session.close(publishes_will=publishes_will)

    def call(self, function, *arguments):
        return self.cluster.call(self.broker_id, function, *arguments)

    async def close(self, *, publishes_will=False):
        self.call(self._close, publishes_will)
        await self.cluster.world.sleep_ms(50)

    async def subscribe(self, topic_filter, qos=1, **options):
        subscription = Subscription(topic_filter.encode(), qos, **options)
        return (await self.cluster.on(self.broker_id, self.session.subscribe([subscription])))[0]

    async def unsubscribe(self, topic_filter):
        return (await self.cluster.on(self.broker_id, self.session.unsubscribe([topic_filter.encode()])))[0]

    async def publish(self, topic, *payloads, qos=1, **options):
        """Publish in one turn, complete the handshakes, and return the errors."""

        async def publish_all():
            first, self._last_packet_id = self._last_packet_id + 1, self._last_packet_id + len(payloads)
            ids = range(first, self._last_packet_id + 1)
            sent = [
                self.session.publish(Publication(topic.encode(), payload, qos, **options), packet_id)
                for packet_id, payload in zip(ids, payloads, strict=True)
            ]
            errors = [await outcome for outcome in sent]
            if qos == 2:
                await asyncio.wait([self.session.release(packet_id) for packet_id in ids])
            return [error for error in errors if error is not None]

        return await self.cluster.on(self.broker_id, publish_all())

    async def wait_for(self, count):
        await self.cluster.wait(lambda: len(self.packets) >= count, timeout_ms=60_000)
        await self.cluster.world.sleep_ms(200)
        return self.payloads


class MqttCluster(Relays):
    """`settings` are those of the `mqtt` section, unless they name another."""

    def __init__(self, seed=1, brokers=3, **settings):
        settings = {"partitions": 2, **settings}
        super().__init__(
            seed,
            brokers=brokers,
            settings={key if "." in key else f"mqtt.{key}": value for key, value in settings.items()},
        )

    def component(self, broker_id):
        return self.nodes[broker_id].node.components.require(MqttSessions)

    async def connect(self, client_id, broker_id=0, *, user="alice", clean=False, expiry_s=NEVER_EXPIRES, **options):
        device = Device(self, broker_id)
        caller, request = Caller(user, "mqtt", "device", client_id), SessionRequest(clean, expiry_s, **options)
        device.session = await self.on(broker_id, self.component(broker_id).requests.connect(caller, request, device))
        device.call(device.on_outgoing)
        return device

    def shard_index(self, client_id, seen_by=0):
        topic = self.nodes[seen_by].node.context.image().topic_by_name(MQTT_SESSIONS_TOPIC)
        return partition_of(client_id, len(topic.partitions))

    def coordinator_of(self, client_id, seen_by=0):
        topic = self.nodes[seen_by].node.context.image().topic_by_name(MQTT_SESSIONS_TOPIC)
        return topic.partitions[self.shard_index(client_id, seen_by)].leader_id

    def log_leader_of(self, topic, seen_by=0):
        target = self.component(seen_by).host.access.topics.route(topic.encode()).target
        return self.nodes[seen_by].node.context.image().partition(target.topic_id, target.partition).leader_id

    def shards(self):
        hosts = [self.component(broker_id).host for broker_id, node in self.nodes.items() if node.node is not None]
        return [listeners.shard for host in hosts for listeners in host.served.values()]

    def session(self, client_id):
        found = (shard.sessions.by_client_id.get(client_id) for shard in self.shards())
        return next((session for session in found if session is not None), None)

    def stored_kinds(self):
        """Return the kinds of the records that the leaders' stores have."""
        kinds = set()
        for broker_id in self.nodes:
            runtime = self.component(broker_id).runtimes[MQTT_SESSIONS_TOPIC]
            for shard in runtime.shards:
                pairs = runtime.store.shard_store.scan(shard.partition.topic_id_partition)
                kinds |= {key.removeprefix(records.PREFIX)[:1] for key, _ in pairs}
        return kinds

    async def logged(self, topic="mqtt"):
        async with (
            self.world.connect(self.world.driver) as client,
            client.consumer(topic, start="earliest", until="end") as consumer,
        ):
            return [record async for record in consumer]


def scenario(**settings):
    """Run a coroutine function with a cluster, as a test."""

    def decorate(function):
        def test(monkeypatch):
            cluster = MqttCluster(**settings)
            cluster.monkeypatch = monkeypatch
            cluster.run(function)

        return test

    return decorate


class Users(MqttCluster):
    """One broker. The users `alice` and `bob` may use all MQTT topics, and `root` is a super user's client."""

    async def play(self, script):
        async with self.world.connect(process := self.world.driver) as client:
            await client.admin.create_user("root", PASSWORD)
        await self.world.sleep_ms(100)
        pool = ChannelPool(clock=process.clock, network=process.network, identity=PasswordCredentials("root", PASSWORD))
        options = {"sources": {"lane": pool}, "clock": process.clock, "generator": process.entropy.stream("root")}
        async with Client([self.nodes[0].client_endpoint], **options) as self.root:
            for name in ("alice", "bob"):
                await self.root.admin.create_user(name, PASSWORD)
                kinds = ResourceType.MQTT_TOPIC, ResourceType.GROUP
                await self.add_acls(*(Acl.allow(f"User:{name}", AclOperation.ALL, kind, "*") for kind in kinds))
            await script(self)

    async def add_acls(self, *acls):
        await self.root.admin.create_acls(acls)
        await self.world.sleep_ms(100)

    @property
    def pools(self):
        return self.nodes[0].node.context.pools

    @property
    def keeper(self):
        return self.component(0).host.keeper

    async def restart(self):
        await self.nodes[0].stop()
        self.nodes[0].start()
        await self.wait(lambda: self.nodes[0].is_active and self.shards() and self.keeper)

    async def sleeper(self, client_id, topic_filter, qos=1, **options):
        device = await self.connect(client_id, **options)
        assert await device.subscribe(topic_filter, qos) == qos
        await device.close()

    async def stored_retained(self):
        return [key[1:] for key, _ in await self.on(0, self.keeper.writer.page(records.RETAINED, b"\xff"))]


def with_users(pools=(), **settings):
    def decorate(script):
        def test(tmp_path, monkeypatch):
            make_secret_file(tmp_path / "secret")
            others = {f"pools.mqtt_{name}_bytes_max": size for name, size in dict(pools).items()}
            others["security.secret_file"] = str(tmp_path / "secret")
            cluster = Users(brokers=1, partitions=1, **others, **settings)
            cluster.monkeypatch = monkeypatch
            cluster.run(lambda cluster: cluster.play(script))

        return test

    return decorate
