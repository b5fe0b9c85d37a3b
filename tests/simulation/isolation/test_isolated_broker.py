"""A broker that clients can reach, but the other brokers cannot, sends its clients away. Others keep theirs."""

import asyncio
import random

import pytest
from kafka.protocol.metadata import FindCoordinatorRequest, MetadataRequest
from support.sim.relays import Relays

from logcluster.model.errors import LogClusterError
from logcluster.model.internal_topics import GROUP_TOPIC
from logcluster_sim.workload.kafka.cluster import AGES, NO_ID, Cluster

KAFKA_API_VERSIONS = bytes.fromhex("0000000a 0012 0000 00000001 0000")
MQTT_CONNECT = b"\x10\x0d\x00\x04MQTT\x04\x02\x00\x00\x00\x01d"


def run(script, **options):
    async def main(cluster):
        async with cluster.world.connect(cluster.world.driver) as client:
            await script(cluster, client)
            cluster.world.heal_all()

    settings = {"groups.partitions": 1, "groups.initial_rebalance_delay_ms": 0}
    Relays(**{"brokers": 3, "settings": settings, **options}).run(main)


def cut(cluster, broker_id, others=None):
    for other in cluster.nodes.keys() - {broker_id} if others is None else others:
        cluster.world.cut(f"node-{broker_id}", f"node-{other}")
        cluster.world.cut(f"node-{other}", f"node-{broker_id}")


def watch_of(cluster, broker_id):
    return cluster.nodes[broker_id].node.context.isolation


def coordinator_of_groups(cluster, seen_by=0):
    return cluster.nodes[seen_by].node.context.image().topic_by_name(GROUP_TOPIC).partitions[0].leader_id


class Socket(asyncio.BufferedProtocol):
    def __init__(self):
        self.is_closed, self.space = False, bytearray(4096)

    def get_buffer(self, sizehint):
        return memoryview(self.space)

    def connection_made(self, transport):
        self.transport = transport

    def buffer_updated(self, nbytes):
        self.is_closed |= b"cut off" in self.space[:nbytes]  # AMQP's connection.close

    def eof_received(self):
        self.is_closed = True

    def connection_lost(self, exc):
        self.is_closed = True


def test_an_idle_member_finds_the_new_coordinator_before_its_session_ends():
    async def script(cluster, client):
        await client.admin.create_topic("t", partitions=1)
        async with client.consumer("t", group="g", start="earliest") as member, client.producer() as producer:
            reading = asyncio.create_task(member.read(1, timeout_ms=100_000))
            await asyncio.sleep(3)
            cut(cluster, coordinator_of_groups(cluster))
            await asyncio.sleep(25)
            await producer.send("t", b"new")
            assert len(await reading) == 1
            await member.commit()

    run(script)


def test_kafka_clients_are_sent_to_a_broker_that_knows_better():
    async def script(cluster, client):
        await client.admin.create_topic("t", partitions=1)
        async with client.consumer("t", group="g"):
            await asyncio.sleep(2)
            isolated = coordinator_of_groups(cluster)
        await client.admin.create_topic("shared", assignments=[[isolated, *cluster.nodes.keys() - {isolated}]])
        await client.admin.create_topic("alone", assignments=[[isolated]])
        endpoint, age = cluster.nodes[isolated].kafka_endpoint, next(reversed(AGES))
        kafka = Cluster(
            cluster.world.driver, [endpoint], client_id="c", age=age, rng=random.Random(1), on_fault=pytest.fail
        )
        connection = await kafka.connection(endpoint)

        async def names_itself():
            topics = [MetadataRequest.MetadataRequestTopic(topic_id=NO_ID, name=name) for name in ("shared", "alone")]
            metadata = await kafka.ask(connection, MetadataRequest(topics=topics, allow_auto_topic_creation=False))
            found = await kafka.ask(connection, FindCoordinatorRequest(key="g", key_type=0, coordinator_keys=["g"]))
            named = [*(topic.partitions[0].leader_id for topic in metadata.topics), found.coordinators[0].node_id]
            return [broker_id == isolated for broker_id in (*named, metadata.controller_id)]

        assert await names_itself() == [True, True, True, True]
        cut(cluster, isolated)
        await asyncio.sleep(10)
        assert connection.is_over
        connection = await kafka.connection(endpoint)  # accepted, because of the topic "alone"
        assert await names_itself() == [False, True, False, False]
        kafka.close()

    run(script, serves_kafka=True)


def test_a_leader_that_is_cut_off_stops_acknowledging_by_itself():
    async def script(cluster, client):
        await client.admin.create_topic("t", assignments=[[1, 2, 0]])
        async with client.producer(acks=1, idempotent=False) as producer:
            await producer.send("t", b"before")
            cut(cluster, 1)
            await asyncio.sleep(4)
            await producer.send("t", b"during")
        cluster.world.heal_all()
        await asyncio.sleep(3)
        async with client.consumer("t", start="earliest", until="latest") as consumer:
            assert b"during" in [record.value async for record in consumer]

    run(script)


def test_a_write_that_cannot_be_committed_fails_long_before_its_timeout():
    async def script(cluster, client):
        await client.admin.create_topic("t", assignments=[[1, 2, 0]])
        async with client.producer(idempotent=False, delivery_timeout_ms=60_000) as producer:
            await producer.send("t", b"before")
            cut(cluster, 1)
            began_ms = cluster.world.now_ms
            await producer.send("t", b"during")
            assert cluster.world.now_ms - began_ms < 8_000

    run(script)


@pytest.mark.parametrize(
    ("protocol", "greeting"), [("amqp", b"AMQP\x00\x00\x09\x01"), ("mqtt", MQTT_CONNECT), ("kafka", KAFKA_API_VERSIONS)]
)
def test_an_isolated_broker_closes_connections_until_it_is_back(protocol, greeting):
    async def script(cluster, client):
        async def connect(broker_id):
            endpoint = getattr(cluster.nodes[broker_id], f"{protocol}_endpoint")
            socket = await cluster.world.driver.network.connect(Socket, endpoint, ssl_context=None)
            socket.transport.write(greeting)
            await asyncio.sleep(0.2)
            return socket

        await connect(0)
        await asyncio.sleep(5)  # the first MQTT session creates internal topics
        on_isolated, on_healthy = await connect(1), await connect(2)
        cut(cluster, 1)
        await asyncio.sleep(9)
        assert (on_isolated.is_closed, on_healthy.is_closed) == (True, False)
        refused = await connect(1)
        assert refused.is_closed and not any(refused.space)
        cluster.world.heal_all()
        await asyncio.sleep(5)
        accepted = await connect(1)
        await asyncio.sleep(2)
        assert any(accepted.space) and not accepted.is_closed

    run(script, **{f"serves_{protocol}": True})


def test_a_broker_that_is_cut_off_from_the_controller_alone_learns_it_from_the_others():
    async def script(cluster, client):
        controller_id = (await client.admin.describe_cluster()).controller_id
        cut_off, other = sorted(cluster.nodes.keys() - {controller_id})
        cut(cluster, cut_off, [controller_id])
        await asyncio.sleep(10)
        assert watch_of(cluster, cut_off).is_isolated() and other in watch_of(cluster, cut_off).successors
        assert not watch_of(cluster, other).is_isolated()

    run(script)


def test_the_survivor_of_a_majority_that_is_down_keeps_its_clients_and_its_producers_warn(caplog):
    async def script(cluster, client):
        await client.admin.create_topic("t", assignments=[[1, 2]])
        async with client.producer(delivery_timeout_ms=15_000) as producer:
            await producer.send("t", b"before")
            for broker_id in (1, 2):
                cluster.nodes[broker_id].keep_down = True
                cluster.nodes[broker_id].crash()
            with pytest.raises(LogClusterError):
                await producer.send("t", b"during")
        assert not watch_of(cluster, 0).is_isolated() and not watch_of(cluster, 0).successors

    run(script)
    assert caplog.text.count("cannot write to t-0 for 10 s, retrying") == 1


def test_brokers_keep_their_clients_while_a_controller_that_hangs_is_replaced():
    async def script(cluster, client):
        controller_id = (await client.admin.describe_cluster()).controller_id
        cluster.nodes[controller_id].pause()
        others = [watch_of(cluster, broker_id) for broker_id in cluster.nodes.keys() - {controller_id}]
        for _ in range(200):
            await asyncio.sleep(0.1)
            assert not any(watch.successors for watch in others)
        cluster.nodes[controller_id].resume()

    run(script, settings={"quorum.election_timeout_ms": 4_000})
