"""The console's forms for AMQP entries, policies and connections, on a simulated cluster."""

import asyncio
import html
import re
from dataclasses import replace
from functools import partial
from unittest import mock
from urllib.parse import quote, urlencode

import httpx
from support.console import MARKUP, HttpVisitor, text_of
from support.sim.console import client_of, with_console

from logcluster.apps.console.pages.queue_policy import SECTIONS
from logcluster.client.admin.routing import ConnectionListing, RoutingAdmin
from logcluster.client.client import Client
from logcluster.core.catalog.policies import default_type_policy
from logcluster.core.metadata.group_config import GROUP_CONFIG_KEYS
from logcluster.model.errors import RequestTimedOut
from logcluster.model.rights import Acl, AclOperation, ResourceType
from logcluster.model.routing.entries import Binding, ConnectionDescription, Exchange, NamedQueue, Policy
from logcluster.schemas import RegistryAccessDenied, SchemaRegistry

ODD = "é/../ a+b?#" + MARKUP


class Visitor(HttpVisitor):
    async def confirm(self, page, status=200, **fields):
        """Submit the last POST form of a page with its hidden fields, and return the next page."""
        page = page if isinstance(page, httpx.Response) else await self.get(page)
        action, form = re.findall(r'<form method="post" action="([^"]*)"(.*?)</form>', page.text, re.DOTALL)[-1]
        hidden = re.findall(r'<input type="hidden" name="([^"]*)" value="([^"]*)"', form)
        response = await self.post(html.unescape(action), data={k: html.unescape(v) for k, v in hidden} | fields)
        assert response.status_code == status, text_of(response)
        assert "<script>alert" not in response.text
        return response


def links(page, label):
    return [html.unescape(found) for found in re.findall(rf'href="([^"]*)">{label}</a>', page.text)]


def at(path, **query):
    return f"{path}?{urlencode(query)}"


def scenario(script=None, **options):
    if script is None:
        return partial(scenario, **options)

    async def with_client(cluster, visitor):
        async with client_of(cluster) as client:
            await script(cluster, visitor, client.admin)

    return with_console(lambda transport: Visitor("http://localhost", transport=transport), **options)(with_client)


@scenario
async def test_declarations_keep_their_input_until_they_succeed(cluster, visitor, admin):
    fields = {"name": ODD, "vhost": "a/b", "type": "topic", "internal": "1", "arguments": "alternate-exchange=rest"}
    page = await visitor.confirm("/declare-exchange", 400, **fields)
    assert "Virtual host 'a/b' does not exist" in text_of(page)
    assert "alternate-exchange=rest</textarea>" in page.text
    assert f'value="{ODD}"' in html.unescape(page.text)
    await visitor.confirm("/create-virtual-host", name="a/b")
    assert "line 2 is not KEY=VALUE" in text_of(await visitor.confirm(page, 400, **fields | {"arguments": "a=1\r\nb"}))
    assert "exchange 'rest' does not exist" in text_of(await visitor.confirm(page, **fields))
    assert "already exists" in text_of(await visitor.confirm(page, **fields))
    await visitor.confirm(page, 400, **fields | {"type": "direct"})

    await admin.routing.set_policy(default_type_policy("a/b", "quorum"))
    await visitor.confirm("/declare-queue", 400, name="amq.mine")
    assert "Declared queue" in text_of(
        await visitor.confirm("/declare-queue", name=ODD, vhost="a/b", arguments="x-max-length = 5")
    )
    found = await admin.routing.definitions("a/b")
    arguments = {"alternate-exchange": "rest"}
    assert found.exchanges == (
        Exchange(virtual_host="a/b", name=ODD, type="topic", is_internal=True, arguments=arguments),
    )
    assert [(one.name, one.is_durable, one.arguments) for one in found.queues] == [
        (ODD, True, {"x-max-length": 5, "x-queue-type": "quorum"})
    ]

    (deletion,) = links(await visitor.get("/virtual-hosts"), "Delete…")
    assert "It has 1 queue, 1 exchange and 1 policy" in text_of(await visitor.confirm(deletion, 400, name="a"))
    await visitor.confirm(deletion, name="a/b")
    assert "a/b" not in (await admin.routing.definitions()).virtual_hosts


@scenario
async def test_deleting_an_exchange_names_its_senders_and_notices_a_first_binding(cluster, visitor, admin):
    await admin.routing.declare_exchange(Exchange(name="dead"))
    await admin.routing.declare_queue(NamedQueue(name="jobs", arguments={"x-dead-letter-exchange": "dead"}))
    assert links(await visitor.get("/exchanges/%2F/amq.topic"), "Delete…") == []
    page = await visitor.get(*links(await visitor.get("/exchanges/%2F/dead"), "Delete…"))
    assert "From queue jobs" in text_of(page)
    await admin.routing.bind(Binding(source="dead", destination="jobs"))
    page = await visitor.confirm(page, 400)
    assert "removes 1 binding" in text_of(page)
    await visitor.confirm(page)
    assert (await admin.routing.definitions()).exchanges == ()
    assert (await visitor.get("/exchanges/%2F/dead/delete")).status_code == 404


@scenario
async def test_unbinding_removes_only_the_chosen_binding(cluster, visitor, admin):
    await admin.routing.declare_exchange(Exchange(name=ODD, type="headers", is_auto_delete=True))
    for name in ("a\nb", "ab"):
        await admin.routing.declare_queue(NamedQueue(name=name))
    form = at("/bind", vhost="/", queue="a\nb")
    await visitor.confirm(form, 400, source="absent", destination="ab")
    for arguments in ("n=1", 'n="1"'):  # a browser drops the line break from the field
        await visitor.confirm(form, source=ODD, destination="ab", routing_key=" k ", arguments=arguments)
    binding = Binding(source=ODD, destination="a\nb", routing_key=" k ", arguments={"n": 1})
    addresses = links(await visitor.get(f"/exchanges/%2F/{quote(ODD, safe='')}"), "Unbind…")
    pages = {'n="1"' in text_of(page := await visitor.get(address)): page for address in addresses}
    assert len(pages) == 2
    await visitor.confirm(pages[True])
    assert (await admin.routing.definitions()).bindings == (binding,)
    await visitor.confirm(pages[True], 404)
    assert "deleted with its last binding" in text_of(await visitor.get(pages[False].url))
    assert (await visitor.confirm(pages[False])).url.path == "/exchanges"
    await visitor.confirm("/bind", source="amq.topic", destination="amq.fanout", to="exchange")
    assert [one.destination_type for one in (await admin.routing.definitions()).bindings] == ["exchange"]


@scenario
async def test_publishing_says_what_has_become_of_the_message(cluster, visitor, admin):
    await admin.routing.declare_queue(NamedQueue(name="jobs"))
    fields = {"routing_key": "jobs", "body": "é\r\nb", "headers": "n=1\r\nwho=a=b", "content_type": "text/plain"}
    fields |= {"priority": "3", "expiration": "600,000", "timestamp": "2026-01-01T00:00:00Z", "message_id": "m"}
    page = await visitor.confirm("/publish", **fields | {"routing_key": "job"})
    assert "was not routed" in text_of(page)
    assert "who=a=b</textarea>" in page.text
    for wrong in ({"exchange": "x"}, {"priority": "256"}, {"body_format": "base64"}):
        assert "may have the message" not in text_of(await visitor.confirm("/publish", 400, **fields | wrong))
    assert "It was routed" in text_of(await visitor.confirm("/publish", **fields))
    (message,) = await admin.routing.get("jobs", count=9)
    assert message.body == "é\nb".encode()
    assert message.properties == {
        "content_type": "text/plain",
        "headers": {"n": 1, "who": "a=b"},
        "delivery_mode": 2,
        "priority": 3,
        "expiration": "600000",
        "message_id": "m",
        "timestamp": 1_767_225_600,
    }
    with mock.patch.object(RoutingAdmin, "publish", side_effect=RequestTimedOut("no response")):
        assert "may have the message" in text_of(await visitor.confirm("/publish", 503, **fields))
    late = Exchange(name="late", type="x-delayed-message", arguments={"x-delayed-type": "fanout"})
    await admin.routing.declare_exchange(late)
    await admin.routing.bind(Binding(source="late", destination="jobs"))
    assert "its delay is over" in text_of(await visitor.confirm("/publish", exchange="late", headers="x-delay=9000"))
    assert "It was routed" in text_of(await visitor.confirm("/publish", exchange="late"))


@scenario
async def test_a_policy_changes_only_as_previewed(cluster, visitor, admin):
    async def limits():
        return {one.name: one.options.length_max for one in (await admin.routing.definitions()).queues}

    for name in ("job-a", "job-b", "mail"):
        await admin.routing.declare_queue(NamedQueue(name=name))
    await admin.routing.set_policy(Policy(name="first", pattern="-b$", priority=9, definition={"max-length": 1}))
    creation = partial(at, "/create-policy", preview=1, name=ODD, pattern="^job", definition="max-length=5")
    for status, wrong in [(400, {"pattern": "("}), (400, {"definition": "length=5"}), (409, {"name": "first"})]:
        page = await visitor.get(creation(**wrong))
        assert (page.status_code, 'name="previewed"' in page.text) == (status, False)
    page = await visitor.get(creation())
    assert "job-a" in text_of(page)
    assert "job-b" not in text_of(page)
    assert await limits() == {"job-a": None, "job-b": 1, "mail": None}
    page = await visitor.confirm(page)
    assert "job-a Queue In effect max-length=5 job-b Queue Overridden by first" in text_of(page)
    assert "^job max-length=5 0 1 queue" in text_of(await visitor.get("/policies"))

    (editing,), (deletion,) = links(page, "Edit"), links(page, "Delete…")
    assert "max-length=5</textarea>" in (await visitor.get(editing)).text
    previews = [
        await visitor.get(at(editing, preview=1, pattern="^mail", definition="max-length=7")),
        await visitor.get(deletion),
    ]
    await admin.routing.set_policy(Policy(name=ODD, pattern="^job", definition={"max-length": 6}))
    fresh, _ = [await visitor.confirm(page, 409) for page in previews]
    assert await limits() == {"job-a": 6, "job-b": 1, "mail": None}
    await visitor.confirm(fresh)
    assert await limits() == {"job-a": None, "job-b": 1, "mail": 7}

    cap = await visitor.confirm(creation(operator=1, pattern="", definition='{"max-length": 2}'))
    await visitor.confirm(deletion)
    assert await limits() == {"job-a": 2, "job-b": 1, "mail": 2}
    await visitor.confirm(*links(cap, "Delete…"))
    assert [one.name for one in (await admin.routing.definitions()).policies] == ["first"]


@scenario
async def test_a_queue_policy_stores_only_the_edited_fields(cluster, visitor, admin):
    async def overrides():
        return {key: one.value for key, one in (await admin.describe_group_config(ODD)).items() if not one.is_default}

    assert {key for labels in SECTIONS.values() for key in labels} == set(GROUP_CONFIG_KEYS) - {"queue.paused"}
    await admin.alter_group_config(ODD, {"queue.delivery.count.limit": 3, "queue.retry.backoff.ms": 5_000})
    page = await visitor.get(f"/queues/{quote(ODD, safe='')}/policy")
    await admin.alter_group_config(ODD, {"queue.delivery.count.limit": 4})
    fields = {"queue.delivery.count.limit": "3", "queue.retry.backoff.ms": "", "queue.retry.delays.ms": "1s, 250ms,2m"}
    page = await visitor.confirm(page, 400, **fields | {"queue.retry.jitter": "7"})
    assert re.search(r'name="queue.retry.jitter"[^>]* aria-invalid="true" value="7"', page.text)
    await visitor.confirm(page, **fields)
    assert await overrides() == {"queue.delivery.count.limit": "4", "queue.retry.delays.ms": "1000,250,120000"}


@scenario
async def test_an_amqp_queue_leads_from_its_retry_policy_to_an_amqp_policy(cluster, visitor, admin):
    queue = await admin.routing.declare_queue(NamedQueue(name="a.b (é)"))
    await admin.routing.declare_queue(NamedQueue(name="axb (é)"))
    (creation,) = links(await visitor.get(f"/queues/{queue.topic}/policy"), "Create a policy for it")
    await visitor.confirm(f"{creation}&preview=1&definition=max-length%3D1")
    assert [one.name for one in (await admin.routing.definitions()).queues if one.policy] == [queue.name]
    assert links(await visitor.get(f"/queues/{queue.topic}/policy"), "Edit its policy")


@scenario
async def test_a_connection_that_has_reused_an_id_is_not_closed(cluster, visitor, admin):
    counts = dict.fromkeys(("channel_count", "unacknowledged_count", "published_count", "delivered_count"), 0)
    texts = dict.fromkeys(("protocol", "virtual_host", "principal", "address", "name"), ODD)
    first = ConnectionDescription(
        broker_id=0, connection_id=1, port=1, connected_ms=5, is_encrypted=False, is_blocked=False, **counts, **texts
    )
    with (
        mock.patch.object(RoutingAdmin, "connections") as connections,
        mock.patch.object(RoutingAdmin, "close_connection") as close,
    ):
        connections.return_value = listing = ConnectionListing(connections=(first,), unreachable={})
        page = await visitor.get(*links(await visitor.get("/connections"), "Close…"))
        connections.return_value = replace(listing, connections=(replace(first, connected_ms=6),))
        assert "already closed" in text_of(await visitor.confirm(page, 404))
        connections.return_value = ConnectionListing(connections=(), unreachable={0: "no response"})
        assert "are unknown" in text_of(await visitor.confirm(page, 503))
        close.assert_not_called()
        connections.return_value = listing
        await visitor.confirm(page, reason="upgrade")
        close.assert_called_once_with(0, 1, reason="upgrade")


@scenario
async def test_forms_act_as_the_user_and_tell_hidden_from_absent(cluster, visitor, admin):
    await admin.routing.declare_exchange(Exchange(name="mine"))
    await admin.routing.declare_queue(NamedQueue(name="secret"))
    await admin.routing.bind(Binding(source="mine", destination="secret"))
    await admin.routing.set_policy(Policy(name="p", pattern="^secret", definition={"max-length": 1}))
    (unbinding,) = links(await visitor.get("/exchanges/%2F/mine"), "Unbind…")
    await admin.create_user("root", "root-password")
    await asyncio.sleep(1)
    async with client_of(cluster, "root", "root-password") as root:
        await root.admin.create_user("ann", "ann-password")
        await root.admin.create_acls([Acl.allow("User:ann", AclOperation.WRITE, ResourceType.TOPIC, "amqp.mine")])
    await asyncio.sleep(2)
    await visitor.log_in("ann", "ann-password")
    page = await visitor.get("/exchanges/%2F/mine")
    assert [len(links(page, label)) for label in ("Publish…", "Bind…", "Delete…")] == [1, 0, 0]
    assert "secret" not in (await visitor.get("/publish")).text
    assert "It was routed" in text_of(await visitor.confirm("/publish", exchange="mine"))
    assert "kept</textarea>" in (await visitor.confirm("/publish", 403, routing_key="secret", body="kept")).text
    await visitor.confirm("/declare-queue", 403, name="other")
    assert "including hidden ones" in text_of(await visitor.confirm("/exchanges/%2F/mine/delete", 403))
    await visitor.confirm(at("/create-policy", preview=1, name="q", definition="max-length=0"), 403)
    assert "No policies that you may see" in text_of(await visitor.get("/policies"))
    for path in ("/policies/%2F/p", unbinding):
        assert "you may not see it" in text_of(await visitor.get(path))
    assert (await visitor.get("/queues/workers/policy")).status_code == 403


@scenario(is_read_only=True)
async def test_a_read_only_console_offers_no_change(cluster, visitor, admin):
    await admin.routing.declare_exchange(Exchange(name="x"))
    await admin.routing.bind(Binding(source="x", destination="amq.topic", destination_type="exchange"))
    await admin.routing.set_policy(Policy(name="p", pattern="", definition={"max-length": 1}))
    for path in ("/exchanges", "/exchanges/%2F/x", "/policies", "/policies/%2F/p", "/virtual-hosts"):
        page = await visitor.get(path)
        assert (page.status_code, '<a class="button' in page.text) == (200, False), path
    assert "No schema registry is configured" in text_of(await visitor.get("/schemas"))
    assert "--registry-url" in text_of(await visitor.get("/schemas/orders-value"))


@scenario
async def test_a_refusal_of_the_registry_is_not_shown_as_an_empty_list(cluster, visitor, admin):
    with (
        mock.patch.object(Client, "registry_url", mock.PropertyMock(return_value="http://127.0.0.1"), create=True),
        mock.patch.object(SchemaRegistry, "_call", side_effect=RegistryAccessDenied("denied")),
    ):
        assert "You do not have permission to see the schemas" in text_of(await visitor.get("/schemas"))
        assert (await visitor.get("/schemas/orders-value")).status_code == 403


@scenario
async def test_the_topic_of_a_queue_names_it_and_offers_only_what_can_be_changed(cluster, visitor, admin):
    topic = (await admin.routing.declare_queue(NamedQueue(name="audit log/EU"))).topic
    for path in (f"/topics/{topic}", f"/topics/{topic}/delete", f"/topics/{topic}/settings"):
        page = await visitor.get(path)
        assert "AMQP queue audit log/EU" in text_of(page), path
    offered = [len(links(page, label)) for label in ("Add partitions", "cleanup.policy", "min.insync.replicas")]
    assert offered == [0, 0, 1]
    await admin.create_topic("_schemas", partitions=1)
    assert "registry stops working" in text_of(await visitor.get("/topics/_schemas/add-partitions"))
