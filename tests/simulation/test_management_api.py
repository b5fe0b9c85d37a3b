"""RabbitMQ's management API on a simulated cluster. The expected statuses and shapes are those of RabbitMQ 4.2."""

import asyncio
from contextlib import contextmanager
from unittest import mock

from support.allocations import allocating_less_than
from support.console import HttpVisitor
from support.sim.console import client_of, with_console

from logcluster.apps.console.management import statistics
from logcluster.broker.relay.consuming.attachment import DurableHolder
from logcluster.broker.requests import routing_messages
from logcluster.client.admin.routing import RoutingAdmin
from logcluster.model.errors import RequestTimedOut
from logcluster.model.rights import Acl, AclOperation, QuotaKey, ResourceType
from logcluster.model.routing.entries import QueueCounts

KEDA = "queues/%2F?page=1&use_regex=true&pagination=false&page_size=100&name="
ROOT, ALICE = ("root", "root-password"), ("alice", "alice-password")


class Api(HttpVisitor):
    async def expect(self, status, method, path, body=None, **options):
        response = await self.request(method, path, json=body, **options)
        assert response.status_code == status, (method, path, response.text)
        return response.json() if response.content else None

    async def read(self, path, status=200, **options):
        return await self.expect(status, "GET", path, **options)

    async def names(self, path):
        found = await self.read(path)
        return [row["name"] for row in (found["items"] if isinstance(found, dict) else found)]

    async def publish(self, key, payload="hi", status=200, exchange="amq.default", **fields):
        body = {"routing_key": key, "payload": payload, "payload_encoding": "string", "properties": {}, **fields}
        return await self.expect(status, "POST", f"exchanges/%2F/{exchange}/publish", body)

    async def take(self, name, ackmode="ack_requeue_true", status=200, **fields):
        body = {"count": 10, "ackmode": ackmode, "encoding": "auto", **fields}
        return await self.expect(status, "POST", f"queues/%2F/{name}/get", body)


def scenario(brokers=1):
    return with_console(lambda transport: Api("http://localhost/api/", transport=transport, auth=ROOT), brokers=brokers)


@contextmanager
def counting():
    names, count = [], RoutingAdmin.count

    def spy(routing, queues):
        names.extend(queue.name for queue in queues)
        return count(routing, queues)

    with mock.patch.object(RoutingAdmin, "count", spy):
        yield names


@scenario()
async def test_declarations_have_rabbitmqs_statuses(cluster, api):
    policy = {"pattern": "^a", "definition": {"max-length": 3}, "priority": "2"}
    await api.expect(404, "PUT", "queues/v/q")
    await api.expect(201, "PUT", "vhosts/v")
    for path, body, invalid in [
        ("queues/v/a%2F+b", {"durable": "true", "arguments": []}, {"durable": False}),
        ("exchanges/v/x", {"type": "topic"}, {"type": "nonsense"}),
        ("policies/v/p", policy, {**policy, "definition": {"nonsense": 1}}),
        ("operator-policies/v/p", policy, {}),
        ("vhosts/w", {}, {"default_queue_type": "stream"}),
    ]:
        assert await api.read(path, 404) == {"error": "Object Not Found", "reason": "Not Found"}
        for status, method in [
            (201, "PUT"),
            (204, "PUT"),
            (200, "GET"),
            (204, "DELETE"),
            (404, "DELETE"),
            (201, "PUT"),
        ]:
            await api.expect(status, method, path, body)
        assert (await api.expect(400, "PUT", path, invalid))["error"] == "bad_request"
        await api.expect(400, "PUT", path, [1])
    assert await api.read("queues?columns=name,policy,operator_policy,effective_policy_definition") == [
        {"name": "a/+b", "policy": "p", "operator_policy": "p", "effective_policy_definition": {"max-length": 3}}
    ]
    assert "max-length=3" in (await api.get("http://localhost/amqp-queues/v/a%2F+b")).text
    for kind in ("quorum", "classic"):
        await api.expect(204, "PUT", "vhosts/w", {"default_queue_type": kind})
        await api.expect(201, "PUT", f"queues/w/{kind}", {"durable": True})
        assert (
            (await api.read(f"queues/w/{kind}"))["type"] == (await api.read("vhosts/w"))["default_queue_type"] == kind
        )
        await api.expect(204, "POST", "definitions/w", {"queues": [{"name": f"imported-{kind}"}]})
        assert (await api.read(f"queues/w/imported-{kind}"))["type"] == kind
        assert await api.read("policies/w") == []
    await api.expect(401, "PUT", "queues/v/amq.q")
    await api.expect(401, "DELETE", "exchanges/v/amq.direct")
    await api.expect(405, "DELETE", "queues/v/")
    await api.read("queues/v/%FF", 400)
    await api.read("channels", 404)


@scenario()
async def test_each_binding_is_found_at_its_location(cluster, api):
    await cluster.declare("q")
    base = "bindings/%2F/e/amq.topic/q/"
    bodies = [{"routing_key": key, "arguments": table} for key in ("", "a.#/~ é") for table in ({}, {"a": 1}, {"a": 2})]
    locations = [(await api.post(base + "q", json=body)).headers["location"] for body in bodies]
    assert locations[::3] == ["q/~", "q/a.%2523%252F%257E%2B%25C3%25A9"]
    assert len(await api.read("exchanges/%2F/amq.topic/bindings/source")) == 6
    for body, location in zip(bodies, locations, strict=True):
        assert await api.read(base + location + "?columns=routing_key,arguments") == body
        await api.expect(204, "DELETE", base + location)
        await api.read(base + location, 404)
    assert await api.read("queues/%2F/q/bindings?columns=source,routing_key") == [{"source": "", "routing_key": "q"}]


@scenario()
async def test_definitions_move_between_hosts_completely_or_not_at_all(cluster, api):
    await cluster.declare("q", max_length=4)
    await api.expect(201, "POST", "bindings/%2F/e/amq.topic/q/q")
    await api.expect(201, "PUT", "policies/%2F/p", {"pattern": "q", "definition": {"message-ttl": 5}})
    await api.expect(201, "PUT", "operator-policies/%2F/o", {"pattern": "q", "definition": {"max-length": 2}})
    await api.expect(201, "PUT", "vhosts/v")
    exported = await api.read("definitions/%2F")
    await api.expect(400, "POST", "definitions/v", {**exported, "parameters": [{"component": "shovel", "name": "s"}]})
    assert await api.read("queues/v") == []
    await api.expect(204, "POST", "definitions/v", exported)
    assert await api.read("definitions/v") == {**exported, "original_vhost_name": "v"}
    await api.expect(204, "POST", "definitions", whole := await api.read("definitions"))
    skipped = await api.expect(200, "POST", "definitions", {**whole, "users": [{"name": "guest"}]})
    assert [one["kind"] for one in skipped["not_imported"]] == ["user"]


@scenario()
async def test_messages_are_published_inspected_and_removed(cluster, api):
    await cluster.declare("dead", delivery_limit=1)
    await cluster.declare("q", dead_letter_exchange="", dead_letter_routing_key="dead")
    await cluster.declare("full", max_length=0, overflow="reject-publish")
    properties = {"delivery_mode": 2, "timestamp": 5, "app_id": "é", "headers": {"a": [1, {"b": 1.5}]}}
    assert await api.publish("q", "/w==", payload_encoding="base64", properties=properties) == {"routed": True}
    assert await api.publish("nowhere") == {"routed": False}
    await api.publish("q", "second", exchange="")
    await api.publish("full", status=400)
    await api.publish("q", exchange="missing", status=404)
    await api.publish("k" * 256, status=400)
    for invalid in ({"user_id": "bob"}, {"priority": 256}, {"headers": {"a": "x" * 140_000}}, {"expiration": "soon"}):
        await api.publish("q", properties=invalid, status=400)
    await api.take("q", "ack_requeue_false", truncate="x", status=400)
    first, second = await api.take("q", truncate=3)
    assert (first["payload"], first["payload_encoding"], first["properties"]) == ("/w==", "base64", properties)
    assert (second["payload"], second["payload_bytes"], second["redelivered"]) == ("sec", 6, False)
    with mock.patch.object(routing_messages, "GET_BYTES", 1):
        assert await api.take("q", "ack_requeue_false") == [{**first, "redelivered": True}]
    await api.take("q", "reject_requeue_false")
    await asyncio.sleep(2)
    assert await api.take("q") == []
    for _ in range(4):
        assert [one["payload"] for one in await api.take("dead")] == ["second"], "looking uses up no delivery"
    await api.expect(400, "DELETE", "queues/%2F/dead?if-empty=true")
    await api.expect(204, "DELETE", "queues/%2F/dead/contents")
    assert (await api.read("overview"))["queue_totals"]["messages"] == 0


@scenario()
async def test_a_message_waits_in_a_delayed_exchange(cluster, api):
    await cluster.declare("q")
    exchange = {"type": "x-delayed-message", "arguments": {"x-delayed-type": "fanout"}}
    await api.expect(201, "PUT", "exchanges/%2F/later", exchange)
    await api.expect(201, "POST", "bindings/%2F/e/later/q/q")
    await api.publish("", exchange="later", properties={"headers": {"x-delay": 8_000}})
    assert await api.read("queues?columns=name,messages") == [{"name": "q", "messages": 0}]
    await asyncio.sleep(12)
    assert len(await api.take("q")) == 1


@scenario(brokers=3)
async def test_a_slow_or_failed_get_loses_nothing_and_a_publish_is_sent_once(cluster, api):
    queue = await cluster.declare("q")
    publish, get = routing_messages.MessageRequests.publish, DurableHolder.get

    async def publish_without_response(*arguments):
        await publish(*arguments)
        await asyncio.Event().wait()

    async def get_slowly(holder):
        await asyncio.sleep(20)
        return await get(holder)

    with mock.patch.object(routing_messages.MessageRequests, "publish", publish_without_response):
        await api.publish("q", status=503)
    assert await cluster.log_of(queue) == [b"hi"]
    with mock.patch.object(DurableHolder, "get", get_slowly):
        await api.take("q", "ack_requeue_false", status=503)
    with mock.patch.object(DurableHolder, "flush", side_effect=RequestTimedOut()):
        assert [one["redelivered"] for one in await api.take("q", "ack_requeue_false")] == [False]
    assert not any(node.node.context.pools["amqp_messages"].used_bytes for node in cluster.nodes.values())


@scenario()
async def test_even_the_first_request_has_rates(cluster, api):
    queue = await cluster.declare("q")
    await cluster.declare("private", owner_id=0)
    await cluster.store(0, queue, range(50))
    consumer, inbox = await cluster.consume(0, queue)

    async def work():
        while True:
            cluster.publish(0, queue, range(2))
            cluster.call(0, consumer.settle, [inbox.deliveries.pop()], "ack")
            await asyncio.sleep(0.05)

    async def rates():
        found = (await api.read("queues/%2F/q"))["message_stats"]
        return [round(found[f"{name}_details"]["rate"], -1) for name in ("publish", "deliver_get", "ack")]

    await cluster.wait(lambda: len(inbox.deliveries) == 50)
    task = asyncio.create_task(work())
    await asyncio.sleep(1)
    assert await rates() == [40, 40, 20]
    await asyncio.sleep(6)
    assert await rates() == [40, 40, 20]
    task.cancel()
    for _ in range(2):
        await asyncio.sleep(6)
        last = await rates()
    assert last == [0, 0, 0]
    assert await api.read("queues?columns=messages,messages_ready,consumers,exclusive") == [
        {"messages": 0, "messages_ready": 0, "consumers": 0, "exclusive": True},
        {"messages": len(inbox.deliveries), "messages_ready": 0, "consumers": 1, "exclusive": False},
    ]


def test_rates_start_again_when_the_totals_do_not_continue():
    def sample(at_ms, broker_id, count):
        return statistics.Sample(at_ms, broker_id, {"publish": 9, "ack": count})

    reading = statistics.Reading(*[sample(10, 0, 5)] * 3)
    assert reading.after(sample(1_010, 0, 7)).rate("ack") == 2
    assert reading.after(sample(5, 0, 4)) == reading
    for other in (sample(1_010, 1, 7), sample(1_010, 0, 4), sample(999_000, 0, 7)):
        assert not reading.after(other).has_rates


@scenario()
async def test_lists_count_only_what_they_show_and_share_their_samples(cluster, api):
    for count, name in enumerate(["job-c", "job-b", "job-a", "other"], start=1):
        await cluster.store(0, await cluster.declare(name), range(count))
    with counting() as counted:
        assert await api.names("queues?disable_stats=true") == await api.names("queues?columns=name")
        page = await api.read("queues?page=2&page_size=2&name=JOB&columns=messages")
    assert counted == ["job-c"]
    assert page.pop("items") == [{"messages": 1}]
    assert page == {"page": 2, "page_size": 2, "page_count": 2, "item_count": 1, "filtered_count": 3, "total_count": 4}
    assert await api.names(KEDA + "^job-[ab]$") == ["job-a", "job-b"]
    assert await api.names("queues?page=1&name=.") == []
    assert await api.names("queues?page=1&page_size=2&sort=messages&sort_reverse=true") == ["other", "job-a"]
    for query in ("page=0", "page=2", "page=1&page_size=501", "page=1&use_regex=true&name=("):
        await api.read(f"queues?{query}", 400)
    await asyncio.sleep(10)
    with mock.patch.multiple(statistics, REUSE_MS_PER_QUEUE=2_000, CONCURRENT_QUEUES_MAX=2), counting() as counted:
        await asyncio.gather(*(api.read("queues") for _ in range(5)))
        assert len(counted) == 4
        await api.expect(204, "DELETE", "queues/%2F/other/contents")
        assert (await api.read("vhosts/%2F"))["messages"] == 6


@scenario(brokers=3)
async def test_a_failure_looks_neither_empty_nor_healthy(cluster, api):
    queue = await cluster.declare("q")
    await cluster.store(0, queue, range(3))
    counted = ["queues/%2F/q", KEDA + "q", "queues", "overview", "vhosts", "aliveness-test/%2F"]
    checks = [f"health/checks/{name}" for name in ("alarms", "is-in-service", "node-is-quorum-critical")]
    for path in counted + checks:
        await api.read(path)
    await api.read("health/checks/protocol-listener/grpc")
    await api.read("health/checks/port-listener/1", 503)
    await asyncio.sleep(1)
    for answer in (RequestTimedOut(), QueueCounts()):  # the second is that of a standby
        with mock.patch.object(RoutingAdmin, "count", return_value=[answer]):
            for path in counted:
                assert "queue 'q' cannot be counted" in (await api.read(path, 503))["reason"]
    for node in cluster.nodes.values():
        node.keep_down = True
    cluster.nodes[leader_id := cluster.leader_of(queue)].crash()
    await asyncio.sleep(20)
    assert (await api.read("overview"))["queue_totals"]["messages"] == 3
    assert [node["running"] for node in await api.read("nodes")] == [one != leader_id for one in range(3)]
    await api.read(checks[-1], 503)
    cluster.nodes[(leader_id + 1) % 3].crash()
    await asyncio.sleep(20)
    for failure in await asyncio.gather(*(api.read(path, 503) for path in counted + checks)):
        assert failure["status"] == "failed"


@scenario()
async def test_acls_and_quotas_apply_and_hidden_is_not_absent(cluster, api):
    world = cluster.world
    for name in ("mine", "secret"):
        await cluster.declare(name)
    await api.expect(201, "POST", "bindings/%2F/e/amq.topic/q/mine")
    async with client_of(cluster) as client:
        await client.admin.create_user(*ROOT)
    await asyncio.sleep(1)
    async with client_of(cluster, *ROOT) as client:
        await client.admin.create_user(*ALICE)
        await client.admin.create_acls([Acl.allow("User:alice", AclOperation.WRITE, ResourceType.TOPIC, "amqp.mine")])
        await client.admin.set_quotas({QuotaKey(user="alice"): {"producer_byte_rate": 10_000}})
    await asyncio.sleep(2)
    assert await api.names("queues") == ["mine", "secret"]
    api.auth = ALICE
    assert await api.names("queues") == await api.names(KEDA + "mine") == ["mine"]
    assert (await api.get("overview")).headers["logcluster-partial"] == "true"
    assert (await api.read("queues/%2F/mine"))["messages"] == 0
    hidden = ["queues/%2F/secret", "queues/%2F/absent", KEDA + "secret", "bindings/%2F/e/amq.topic/q/mine/~"]
    for path in (*hidden, "definitions", "connections", "policies/%2F/p"):
        assert (await api.read(path, 401))["error"] == "not_authorised"
    await api.take("mine", status=401)
    await api.publish("secret", status=401)
    await api.expect(401, "DELETE", "queues/%2F/mine/contents")
    started_ms = world.driver.clock.monotonic_ms()
    for _ in range(6):
        await api.publish("mine", "x" * 50_000, properties={"user_id": "alice"})
    assert world.driver.clock.monotonic_ms() - started_ms > 10_000


@scenario()
async def test_a_body_is_measured_before_it_is_parsed(cluster, api):
    wide, deep = b'{"arguments":{"a":[' + b"[]," * 1_100_000 + b"1]}}", b'{"arguments":' + b"[" * 5_000
    await api.expect(201, "PUT", "queues/%2F/small")
    for method, path in [("PUT", "queues/%2F/q"), ("POST", "definitions"), ("POST", "definitions/%2F")]:
        for body, excess in [(wide, "0 values"), (deep, "more than 100 levels of nesting")]:
            with allocating_less_than(4 * len(wide)):
                response = await api.request(method, path, content=body)
            assert (response.status_code, response.json()["reason"].endswith(excess)) == (400, True)
    refusal = await api.expect(400, "PUT", "queues/%2F/q", {"arguments": {"a": [0] * 9_000}})
    assert "the limit is 16384 bytes as JSON" in refusal["reason"]
    assert await api.names("queues") == ["small"]
    assert await api.publish("small", "[1," * 200_000) == {"routed": True}
