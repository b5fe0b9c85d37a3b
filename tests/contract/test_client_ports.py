"""What every client port promises. Each intended difference between the ports is stated where it is tested.

gRPC cannot run in the simulator; `test_grpc_port.py` has its clauses.
"""

import asyncio
import gc
import re
import weakref
from contextlib import closing

import pytest
from echo_carriers import Carrier, EchoRequest, echo_pb2_grpc
from grpc import StatusCode
from grpc.aio import AioRpcError
from support.sim.port_broker import KAFKA_IDLE_S, SLOTS, clause
from support.sim.port_clients import DENIED, PASSWORD, RETRY, SERVED

from logcluster.broker.authentication.authenticator import Authenticator
from logcluster.core.metadata.records import RemoveUserRecord
from logcluster.core.mqtt.codec import packets
from logcluster.core.mqtt.codec.properties import Property
from logcluster.core.mqtt.requests import Subscription
from logcluster.model.errors import BrokerNotAvailable, Overloaded
from logcluster.model.ids import Endpoint
from logcluster.model.limits import MIB
from logcluster.protocols.connections.spool import Spool
from logcluster.protocols.mqtt.core.encoding import encode
from logcluster.protocols.sqs.listener.signatures import AccessKeySignatures
from logcluster.rpc.grpc_carrier import build_grpc_server
from logcluster.rpc.lane.network import LaneOptions
from logcluster.rpc.lane.server_connection import ServerConnection
from logcluster_sim.loopback import LoopbackTransport

WITH_LOGIN = ("kafka", "amqp", "mqtt", "lane")


@pytest.fixture(autouse=True)
def _small_lane_buffers(monkeypatch):
    # The constant itself cannot be patched in the compiled build.
    def set_small_limits(transport, high=None, low=None):
        set_limits(transport, 16_384 if isinstance(transport._protocol, ServerConnection) else high, low)

    set_limits = LoopbackTransport.set_write_buffer_limits
    monkeypatch.setattr(LoopbackTransport, "set_write_buffer_limits", set_small_limits)


def raising(error):
    def fail(*_arguments, **_options):
        raise error("try again later")

    return fail


async def lane_server(broker):
    return (await broker.session("bob")).transport.other._protocol.server


def unsent_bytes(client):
    return client.transport.other.get_write_buffer_size()


# Slots


@clause()
async def test_one_user_gets_most_slots_and_a_full_port_refuses_only_new_clients(broker):
    fleet = [await broker.session("ann") for _ in range(SLOTS - 1)]
    assert await broker.attempt("ann") == RETRY
    assert broker.context.pools.refusals.total() > 0
    fleet.append(await broker.session("bob"))
    assert await broker.attempt("bob") == RETRY
    assert {await client.ping() for client in fleet} == {SERVED}
    for client in fleet[:2]:
        client.transport.close()
    await asyncio.sleep(1)
    await broker.session("ann")


@clause()
async def test_unauthenticated_sockets_give_way_to_users(broker):
    ann = await broker.session("ann")
    silent = [await broker.connect() for _ in range(2 * SLOTS)]
    await broker.session("bob")
    await asyncio.sleep(0.1)  # a close may arrive after the response on another connection
    closed_count = 1 if broker.port == "lane" else SLOTS + 2  # on the lane they wait without a slot, and may be nodes
    assert [client.is_closed for client in silent] == [True] * closed_count + [False] * (2 * SLOTS - closed_count)
    assert await ann.ping() == SERVED


@clause(("amqp", "mqtt"))  # a fleet's passwords wait in line on these ports
async def test_a_client_keeps_its_slot_while_its_password_is_verified(broker):
    await broker.session("bob")
    broker.node.disk_latency_ms = (200, 200)
    login = asyncio.create_task(broker.attempt("ann"))
    await asyncio.sleep(0.05)
    for _ in range(SLOTS):
        await broker.connect()
    assert await login == SERVED


# Deadlines and memory


@clause()
async def test_a_silent_client_is_closed(broker):
    timeout_s = {"kafka": KAFKA_IDLE_S, "lane": 5}.get(broker.port, 10)  # Kafka needs no handshake
    client = await broker.connect()
    await asyncio.sleep(timeout_s - 2)
    assert not client.is_closed
    await broker.until(lambda: client.is_closed)


@clause()
async def test_memory_before_the_login_is_bounded(broker):
    pool = broker.context.request_budget.unauthenticated
    pool._size_bytes_max = 35_000
    clients = [await broker.connect() for _ in range(6)]
    for client in clients:
        client.send(client.partial_login)
    await asyncio.sleep(0.5)
    assert sum(client.is_closed for client in clients) == 3
    await broker.session("ann")


@clause()
async def test_a_client_that_never_reads_is_not_read_and_then_closed(broker):
    client, other = await broker.session("ann"), await broker.session("ann")
    client.transport.pause_reading()
    client.send(client.flood * 40)
    await asyncio.sleep(5)
    assert client.transport.get_write_buffer_size() > 0
    assert 0 < unsent_bytes(client) <= broker.buffers.held_by("ann") < 3 * MIB
    assert await other.ping() == SERVED
    if broker.port == "lane":  # an application may block its event loop, so it stays while its user has room
        broker.buffers.add("ann", broker.buffers.share_bytes)
    await broker.until(lambda: client.is_closed, {"kafka": KAFKA_IDLE_S + 15, "sqs": 10}.get(broker.port, 75))


@clause()
async def test_the_stalled_connections_of_a_user_share_one_bound(broker):
    await check_shared_bound(broker, "flood")


@clause(("kafka", "amqp", "mqtt", "sqs"))  # the lane counts frames from 48 KiB: see `test_incomplete_requests.py`
async def test_the_stalled_requests_of_a_user_share_one_bound(broker):
    await check_shared_bound(broker, "partial_request")


async def check_shared_bound(broker, stalled):
    async def stall(user):
        client = await broker.session(user)
        client.transport.pause_reading()
        client.send(getattr(client, stalled))
        return client

    bob, idle = await stall("bob"), await broker.session("ann")
    await broker.until(lambda: broker.buffers.used_bytes)
    broker.buffers.bytes_max = 5 * broker.buffers.used_bytes
    clients = [await stall("ann") for _ in range(4)]
    await asyncio.sleep(5)
    assert sum(client.transport.other.is_closing() for client in clients) >= 2
    assert 0 < broker.buffers.held_by("ann") <= broker.buffers.share_bytes
    assert broker.context.pools.refusals[broker.buffers.limit] >= 2
    assert (bob.transport.other.is_closing(), await idle.ping()) == (False, SERVED)


@clause()
async def test_a_user_far_above_its_share_cannot_fill_another_socket(broker):
    client = await broker.session("ann")
    broker.buffers.add("ann", broker.buffers.bytes_max + 1)
    client.transport.pause_reading()
    client.send(client.flood * 8)
    await broker.until(lambda: client.is_closed, 1)


@pytest.mark.parametrize("size", [700_000, 7])
@clause(("amqp", "mqtt"))  # `test_kafka_request_memory.py` has Kafka's fetches; the other ports do not push
async def test_deliveries_wait_while_their_user_has_no_room(broker, size):
    ann, bob = await broker.session("ann"), await broker.session("bob")
    publish_to_ann, publish_to_bob = await ann.subscribe("a", size), await bob.subscribe("b", size)
    broker.context.pools["delivery_spool"].add("ann", 1 << 40)
    broker.buffers.add("ann", 2 * broker.buffers.share_bytes - 15 * size)
    bob.send(publish_to_ann + publish_to_bob)
    await asyncio.sleep(5)
    assert (b"payload" in ann.received, b"payload" in bob.received) == (False, True)
    assert broker.context.pools.refusals[broker.buffers.limit]
    broker.buffers.add("ann", -size - 10_000)
    await broker.until(lambda: b"payload" in ann.received, 3)


@clause(("amqp", "mqtt"))
async def test_a_slow_publisher_stays_while_busy_consumers_hold_the_share(broker):
    ann = await broker.session("ann")
    broker.buffers.add("ann", broker.buffers.share_bytes)
    ann.send(ann.partial_request)
    await asyncio.sleep(8)
    assert not ann.is_closed


@pytest.mark.parametrize("stalls_input", [False, True])
@clause(("amqp", "mqtt"))
async def test_a_busy_consumer_keeps_its_deliveries_and_does_not_stop_small_ones(broker, stalls_input):
    busy, reading, bob = [await broker.session(user) for user in ("ann", "ann", "bob")]
    large, small = await busy.subscribe("a", 900_000), await reading.subscribe("b")
    broker.buffers.bytes_max = 1_000_000
    busy.transport.pause_reading()
    bob.send(large)
    await broker.until(lambda: not broker.buffers.fits("ann", 1))
    if stalls_input:
        busy.send(busy.partial_request)
    bob.send(small)
    await broker.until(lambda: b"payload" in reading.received, 1)
    await asyncio.sleep(20)
    busy.transport.resume_reading()
    await broker.until(lambda: b"payload" in busy.received)
    await asyncio.sleep(1)
    assert busy.is_closed == stalls_input


async def stall_on_spool(broker):
    """Return a consumer that is stuck in a message whose rest is in the spool, and the path of that file."""
    busy, bob = await broker.session("ann"), await broker.session("bob")
    message = await busy.subscribe("a", 900_000)
    broker.buffers.add("ann", broker.buffers.share_bytes)
    busy.transport.pause_reading()
    bob.send(message)
    await asyncio.sleep(1)
    return busy, f"{broker.context.config.data.dir}/spool/{broker.port}/0"


@clause(("amqp", "mqtt"))
async def test_any_number_of_stalled_consumers_hold_little_and_do_not_stop_a_reading_one(broker):
    pools, bob = broker.context.pools, await broker.session("bob")
    broker.buffers.bytes_max = pools["mqtt_deliveries"].bytes_max = pools["amqp_channels"].bytes_max = 1_000_000
    *stalled, reading = clients = [await broker.session("ann") for _ in range(7)]
    for name, client in zip("abcdefg", clients, strict=True):
        message = await client.subscribe(name, 700_000)
        if client is not reading:
            client.transport.pause_reading()
        bob.send(b"".join(message.replace(b"payload", b"<end %d>" % number) for number in range(3)))
    await broker.until(lambda: b"<end 2>" in reading.received)
    await asyncio.sleep(5)
    assert sum(map(unsent_bytes, stalled)) <= broker.buffers.used_bytes < 1_500_000
    assert (pools["mqtt_deliveries"].used_bytes, pools["amqp_channels"].used_bytes < 100_000) == (0, True)
    for client in stalled:
        client.transport.resume_reading()
    await broker.until(lambda: all(len(client.received) == len(reading.received) for client in stalled))
    assert {tuple(re.findall(rb"<end (.)>", client.received)) for client in clients} == {(b"0", b"1", b"2")}
    await broker.until(lambda: not broker.buffers.used_bytes and not pools["delivery_spool"].used_bytes)


@pytest.mark.parametrize("ending", ["reset", "revoked", "damaged"])
@clause(("amqp", "mqtt"))
async def test_spooled_output_is_sent_intact_or_not_at_all_and_then_deleted(broker, ending):
    (busy, path), filesystem = await stall_on_spool(broker), broker.context.filesystem
    assert filesystem.exists(path)
    if ending == "reset":
        busy.transport.abort()
    elif ending == "revoked":
        broker.apply(RemoveUserRecord(name="ann"))
        await asyncio.sleep(6)
    else:
        with closing(filesystem.open(path)) as file:
            file.write_at(5, b"damage")
    busy.transport.resume_reading()
    await broker.until(lambda: busy.is_closed and not filesystem.exists(path))
    assert (b"payload" in busy.received, b"damage" in busy.received) == (ending == "revoked", False)
    assert not broker.context.pools["delivery_spool"].used_bytes


@pytest.mark.parametrize("recovers", [False, True])
@clause(("amqp", "mqtt"))
async def test_output_stays_in_memory_while_the_spool_fails(broker, monkeypatch, recovers):
    with monkeypatch.context() as patch:
        patch.setattr(Spool, "_write", raising(OSError))
        busy, path = await stall_on_spool(broker)
    assert broker.buffers.used_bytes > broker.buffers.share_bytes + 500_000
    if recovers:
        await broker.until(lambda: broker.context.filesystem.exists(path), 15)
    busy.transport.resume_reading()
    await broker.until(lambda: b"payload" in busy.received)


@pytest.mark.parametrize("ending", ["acknowledged", "reset", "unreadable"])
@clause(("mqtt",))
async def test_messages_beyond_the_receive_maximum_wait_in_the_spool(broker, monkeypatch, ending):
    def send(client, packet):
        client.send(encode(packet, packets.V5))

    pools, bob, worker = broker.context.pools, await broker.session("bob"), await broker.connect()
    login = {"user_name": "ann", "password": PASSWORD.encode(), "properties": {Property.RECEIVE_MAXIMUM: 1}}
    send(worker, packets.Connect("worker", **login))
    send(worker, packets.Subscribe(1, [Subscription(name, 1) for name in (b"$share/g/a", b"$share/g/b", b"c")]))
    assert [(await worker.packet())[0] for _ in range(2)] == [0x20, 0x90]
    for name in (b"a", b"b", b"c"):
        send(bob, packets.Publish(name, name * 50_000, 1, name[0]))
        await asyncio.sleep(0.1)
    pools["mqtt_deliveries"].bytes_max = 100_000
    await broker.until(lambda: pools["delivery_spool"].used_bytes and not pools["mqtt_deliveries"].used_bytes)
    if ending == "unreadable":
        monkeypatch.setattr(Spool, "_read", raising(OSError))
    elif ending == "reset":
        worker.transport.abort()
    for name in (b"a", b"b", b"c")[: {"acknowledged": 3, "reset": 0, "unreadable": 1}[ending]]:
        packet = await worker.packet()
        assert packet.endswith(name * 50_000)
        worker.send(b"\x40\2" + packet[4:6])
    await broker.until(lambda: not pools["delivery_spool"].used_bytes)
    await asyncio.sleep(5)
    assert worker.is_closed == (ending != "acknowledged")


@clause(("amqp", "mqtt"))
async def test_deliveries_wait_for_a_slow_spool(broker, monkeypatch):
    write, may_write = Spool.write, asyncio.Event()

    async def write_later(*arguments):
        await may_write.wait()
        return await write(*arguments)

    monkeypatch.setattr(Spool, "write", write_later)
    monkeypatch.setattr("logcluster.protocols.connections.spool.PENDING_BYTES_MAX", 500_000)
    await stall_on_spool(broker)
    large, small = await broker.session("ann"), await broker.session("ann")
    small.send(await large.subscribe("b", 20_000) + await small.subscribe("c"))
    await asyncio.sleep(1)
    assert (b"payload" in large.received, b"payload" in small.received) == (False, True)
    may_write.set()
    await broker.until(lambda: b"payload" in large.received, 0.3)


@clause(("amqp",))
async def test_a_slow_reader_stays_although_its_user_has_no_room(broker):
    client = await broker.session("ann")
    broker.buffers.add("ann", broker.buffers.share_bytes)
    link = broker.world.network.link("node-0", "127.0.0.1")
    link.delay_ms_min = link.delay_ms_max = 500
    client.send(client.flood * 4)
    await broker.until(lambda: len(client.received) > 800_000)


# Refusals


@clause()
async def test_a_wrong_password_and_a_revoked_user_are_denied(broker):
    assert await broker.attempt("ann", "wrong") == DENIED
    ann, bob = await broker.session("ann"), await broker.session("bob")
    broker.apply(RemoveUserRecord(name="ann"))
    await asyncio.sleep(6)
    assert ann.is_closed == (broker.port != "sqs")  # SQS authenticates each request
    assert await ann.ping() != SERVED
    assert (await broker.attempt("ann"), await bob.ping()) == (DENIED, SERVED)


@clause(brokers=3, starts=False)
async def test_a_starting_broker_asks_for_a_retry(broker):
    broker.node.start()
    await asyncio.sleep(2)
    client = await broker.connect()
    await asyncio.sleep(0.1)
    assert client.is_closed == (broker.port in ("amqp", "mqtt"))  # Kafka answers ApiVersions, and SQS responds with 503
    assert await client.log_in("ann") == RETRY


@clause(brokers=3)
async def test_an_isolated_broker_sends_its_clients_away(broker):
    client = await broker.session("ann")
    broker.isolate()
    await asyncio.sleep(9)
    expected = SERVED if broker.port == "lane" else RETRY  # nodes and operators need it, and its clients follow leaders
    assert (await client.ping(), await broker.attempt("ann")) == (expected, expected)


@pytest.mark.parametrize("error", [BrokerNotAvailable, Overloaded])
@clause()
async def test_credentials_that_cannot_be_verified_now_are_not_denied(broker, monkeypatch, error):
    """These are also the errors for a token whose issuer is unreachable."""
    monkeypatch.setattr(Authenticator, "verify_password", raising(error))
    monkeypatch.setattr(AccessKeySignatures, "identify", raising(error))
    assert await broker.attempt("ann") == RETRY


@clause()
async def test_the_connection_rate_asks_for_a_retry(broker):
    owner = await lane_server(broker) if broker.port == "lane" else broker.context.quotas
    owner.connected = raising(Overloaded)
    assert await broker.attempt("ann") == RETRY


@pytest.mark.parametrize("event", ["isolation", "shutdown"])
@clause(WITH_LOGIN, brokers=3)
async def test_an_interrupted_login_is_not_denied(broker, monkeypatch, event):
    monkeypatch.setattr(Authenticator, "verify_password", lambda *_, **__: asyncio.Event().wait())
    login = asyncio.create_task(broker.attempt("ann"))
    await asyncio.sleep(0.1)
    if event == "isolation":
        broker.isolate()
    else:
        await broker.node.stop()
    assert await asyncio.wait_for(login, 90 if broker.port == "lane" else 9) == RETRY


@clause(("amqp", "mqtt", "lane"))  # Kafka clients have their own timeout
async def test_a_login_that_takes_too_long_is_not_denied(broker, monkeypatch):
    monkeypatch.setattr(Authenticator, "verify_password", lambda *_, **__: asyncio.Event().wait())
    assert await broker.attempt("ann") == RETRY


# The end


@clause()
async def test_a_shutdown_closes_every_connection_and_asks_for_a_retry(broker):
    client, silent = await broker.session("ann"), await broker.connect()
    listeners = [listener for component in broker.context.components for listener in component.listeners()]
    (listener,) = listeners or [await lane_server(broker)]
    await broker.node.process.spawn(listener.stop(1_000), name="stop")
    await broker.until(lambda: client.is_closed and silent.is_closed, 1)
    assert bool(client.received) == (broker.port in {"amqp", "mqtt", "lane"})  # the others cannot speak first
    assert await client.ping() == RETRY
    with pytest.raises(ConnectionRefusedError):
        await broker.connect()


@clause()
async def test_nothing_is_left_of_a_closed_connection(broker):
    clients = [await broker.connect()]
    clients[0].send(clients[0].partial_login)
    clients += [await broker.session("ann"), await broker.connect()]
    clients[1].transport.pause_reading()
    clients[1].send(clients[1].flood)
    await clients[2].log_in("ann", "wrong")
    await asyncio.sleep(3)
    connections = [weakref.ref(client.transport.other._protocol) for client in clients]
    while clients:
        clients.pop().transport.abort()
    await asyncio.sleep(15)
    process = broker.node.process
    process.tasks = [task for task in process.tasks if not task.done()]  # the simulator keeps them for a while
    gc.collect(0)  # the collector is off in a simulation, so all its objects are young
    assert not any(connection() for connection in connections)
    assert (broker.buffers.used_bytes, broker.context.request_budget.unauthenticated.size_bytes) == (0, 0)


@pytest.mark.parametrize("port", ["lane", "grpc"])
async def test_a_full_or_stopped_rpc_port_asks_for_a_retry(port):
    async def is_retriable(stub):
        with pytest.raises(AioRpcError) as raised:
            await stub.Unary(EchoRequest(), timeout=30)
        return raised.value.code() in {StatusCode.UNAVAILABLE, StatusCode.RESOURCE_EXHAUSTED}

    carrier = Carrier(port)
    try:
        if port == "lane":
            carrier.options = LaneOptions(connections_max=1)
            endpoint = await carrier.serve()
        else:
            carrier.servers.append(server := build_grpc_server(clock=carrier.clock, connections_max=1))
            echo_pb2_grpc.add_EchoServiceServicer_to_server(carrier.servicer, server)
            endpoint = Endpoint("127.0.0.1", await server.start("127.0.0.1", 0))
        first = carrier.stub(endpoint)
        await first.Unary(EchoRequest(), timeout=30)
        assert await is_retriable(carrier.stub(endpoint))
        await first.Unary(EchoRequest(), timeout=30)
        await carrier.servers[0].stop(1_000)
        assert await is_retriable(first)
    finally:
        await carrier.close()
