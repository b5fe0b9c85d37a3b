"""The REST API over a store in memory. After every write, the state is rebuilt from the compacted records."""

import asyncio
import json

import pytest
from support.allocations import allocating_less_than
from support.sim.registries import record, request

from logcluster.apps.schema_registry import app as application
from logcluster.apps.schema_registry.access import Caller, topic_of
from logcluster.apps.schema_registry.records import Origin, encode
from logcluster.apps.schema_registry.registration import ASSIGNED_IDS
from logcluster.apps.schema_registry.replay import Replay
from logcluster.apps.schema_registry.state import State
from logcluster.runtime.disk import InlineDisk

EXTENDED = {"confluent-accept-unknown-properties": "true"}


class MemoryStore:
    def __init__(self):
        self.state = State()
        self.compacted = dict([encode(Origin())])
        self.write_count = 0
        self.stale = None

    async def read(self, *, is_enough=None):
        return self.stale or self.state

    async def read_confirmed(self):
        return self.state

    async def write(self, decide):
        outcome = await decide(self.state)
        self.write_count += bool(outcome.records)
        for key, value in map(encode, outcome.records):
            self.compacted.pop(key, None)
            self.compacted[key] = value
        replay = Replay(b"", 0)
        for offset, (key, value) in enumerate(self.compacted.items()):
            replay.add(offset, key, value)
        before = repr(self.state)
        after = self.state.applied((Origin(), *outcome.records))
        assert repr(self.state) == before
        assert vars(replay.state()) == vars(after)
        self.state = after
        return after, outcome.response


class Limited(Caller):
    name = "ann"

    def __init__(self, *rights):
        self.rights = rights

    async def may(self, operation, subject):
        return f"{operation.name.lower()} {'cluster' if subject is None else topic_of(subject)}" in self.rights

    async def readable(self, subjects):
        return {subject for subject in subjects if f"describe {topic_of(subject)}" in self.rights}


class Rest:
    def __init__(self):
        self.store = MemoryStore()
        self.user = Caller()
        self.app = application.RegistryApp(None, self.store, self, InlineDisk(), frozenset({"localhost"}))

    async def caller(self, authorization, address):
        return self.user

    async def __call__(self, line, body=None, headers=None, **options):
        return await request(self.app, *line.split(), body, headers, **options)

    async def ok(self, line, body=None, headers=None):
        reply = await self(line, body, headers)
        assert reply.status == 200, reply
        return reply.value

    async def code(self, line, body=None, headers=None):
        reply = await self(line, body, headers)
        assert str(reply.code).startswith(str(reply.status))
        return reply.code

    async def add(self, subject, body):
        return (await self.ok(f"POST /subjects/{subject}/versions", body))["id"]


@pytest.fixture
def rest():
    return Rest()


def referring(subject="item", version=1):
    schema = {"type": "record", "name": "Cart", "fields": [{"name": "item", "type": "Item"}]}
    return {"schema": json.dumps(schema), "references": [{"name": "Item", "subject": subject, "version": version}]}


async def test_a_schema_has_one_id_and_is_written_once(rest):
    first = 87_398_083  # releases must agree on it
    assert await rest.ok("POST /subjects/a/versions", record("x")) == {"id": first}
    spaced = {"schema": json.dumps(json.loads(record("x")["schema"]), indent=4)}
    assert [await rest.add("a", spaced), rest.store.write_count] == [first, 1]
    assert await rest.add("b%2Fc", record("x")) == first
    second = await rest.add("a", record("x", "y?"))

    assert await rest.ok("GET /subjects") == ["a", "b/c"]
    assert await rest.ok(f"GET /schemas/ids/{first}/subjects") == ["a", "b/c"]
    assert await rest.ok(f"GET /schemas/ids/{second}/versions") == [{"subject": "a", "version": 2}]
    latest = await rest.ok("GET /subjects/a/versions/latest")
    assert (
        latest == await rest.ok("GET /subjects/a/versions/-1") == await rest.ok("POST /subjects/a", record("x", "y?"))
    )
    assert list(latest) == ["subject", "version", "id", "schema"]
    assert await rest.ok("GET /subjects/a/versions/2/schema") == json.loads(latest["schema"])
    assert (await rest.ok(f"GET /schemas/ids/{first}?fetchMaxId=true"))["maxId"] == max(first, second)
    guid = (await rest.ok("POST /subjects/a/versions", record("x", "y?"), EXTENDED))["guid"]
    assert await rest.ok(f"GET /schemas/guids/{guid}") == {"schema": latest["schema"]}


@pytest.mark.parametrize(
    ("line", "body", "code"),
    [
        ("GET /subjects/none/versions", None, 40401),
        ("GET /subjects/none/versions/1", None, 40401),
        ("POST /subjects/none", record("x"), 40401),
        ("DELETE /subjects/none", None, 40401),
        ("GET /subjects/a/versions/2", None, 40402),
        ("POST /compatibility/subjects/a/versions/2", record("x"), 40402),
        ("GET /schemas/ids/2", None, 40403),
        ("GET /schemas/ids/two", None, 40403),
        ("GET /schemas/guids/none", None, 40403),
        ("POST /subjects/a", record("y"), 40403),
        ("DELETE /subjects/a?permanent=true", None, 40405),
        ("DELETE /subjects/a/versions/1?permanent=True", None, 40407),
        ("GET /config/a", None, 40408),
        ("GET /mode/a", None, 40409),
        ("POST /subjects/a/versions", record("x", "y"), 409),
        ("POST /subjects/a/versions", {"schema": "{"}, 42201),
        ("POST /subjects/a/versions", {"schema": {"type": "int"}}, 42201),
        ("POST /subjects/a/versions", record("x", schemaType="XML"), 42201),
        ("POST /subjects/a/versions", record("x", references=[{"name": "n"}]), 42201),
        ("POST /subjects/a/versions", record("x", metadata=[1]), 42201),
        ("POST /subjects/a/versions", record("x", metadata={"a": "b" * 70_000}), 42201),
        ("POST /subjects/a/versions", record("x", ruleSet={"a": json.loads("[" * 20 + "]" * 20)}), 42201),
        ("POST /subjects/a/versions", record("x", id=2**31), 42201),
        ("POST /subjects/b/versions", referring("none"), 42201),
        ("GET /subjects/a/versions/0", None, 42202),
        ("GET /subjects/a/versions/first", None, 42202),
        ("PUT /config", {"compatibility": "SIDEWAYS"}, 42203),
        ("PUT /mode", {"mode": "EXPORT"}, 42204),
        ("PUT /mode/a", {"mode": "READONLY_OVERRIDE"}, 42204),
        ("PUT /mode", {"mode": "IMPORT"}, 42205),
        ("POST /subjects/b/versions", record("x", id=7), 42205),
        ("PUT /config", {"compatibility": "FULL", "defaultRuleSet": {"domainRules": []}}, 42205),
        ("POST /subjects/a/versions", record("x", schemaTagsToAdd=[{"tags": ["PII"]}]), 42205),
        ("GET /exporters", None, 42205),
        ("GET /contexts/.other/subjects", None, 42205),
        ("POST /subjects/:.other:a/versions", record("x"), 42208),
        ("POST /subjects/a%1Bb/versions", record("x"), 42208),
        (f"POST /subjects/{'a' * 256}/versions", record("x"), 42208),
        ("GET /associations/resources/-/orders", None, 404),
        ("PUT /subjects", None, 405),
        ("GET /subjects/%FF/versions", None, 400),
        ("GET /subjects?limit=many", None, 400),
        ("DELETE /subjects/a?permanent=yes", None, 400),
        ("POST /subjects/a/versions", b"[]", 400),
        pytest.param("POST /subjects/a/versions", b"[" * 100_000, 400, id="deep"),
        ("POST /subjects/a/versions", record("x", metadata={"a": "\ud83d"}), 400),
        ("POST /subjects/a/versions", record("x", metadata={"a": float("nan")}), 400),
    ],
)
async def test_a_refusal_has_its_number_and_changes_nothing(rest, line, body, code):
    await rest.add("a", record("x"))
    assert [await rest.code(line, body), rest.store.write_count] == [code, 1]


async def test_deletion_is_soft_first_and_never_frees_an_id(rest):
    first, second = await rest.add("a", record("x")), await rest.add("a", record("x", "y?"))
    await rest.add("b", record("x"))
    await rest.ok("PUT /config/a", {"compatibility": "NONE"})

    assert await rest.ok("DELETE /subjects/a/versions/latest") == 2
    assert await rest.code("DELETE /subjects/a/versions/2") == 40406
    assert await rest.code("GET /subjects/a/versions/2") == 40402
    assert await rest.code("GET /subjects/a/versions/2?deleted=true") == 200
    assert await rest.code(f"GET /schemas/ids/{second}") == 200
    assert await rest.ok("GET /subjects/a/versions?deleted_only=True") == [2]
    assert (await rest.ok("POST /subjects/a?deleted=true", record("x", "y?")))["version"] == 2
    assert await rest.add("a", record("x", "y?")) == second
    assert await rest.ok("DELETE /subjects/a") == [1, 3]
    assert [await rest.code("DELETE /subjects/a"), await rest.code("GET /config/a")] == [40404, 40408]
    assert [await rest.ok(f"GET /subjects?{one}=true") for one in ("no", "deleted", "deletedOnly")] == [
        ["b"],
        ["a", "b"],
        ["a"],
    ]
    assert await rest.ok("DELETE /subjects/a?permanent=true") == [1, 2, 3]
    assert [await rest.code(f"GET /schemas/ids/{one}") for one in (first, second)] == [200, 40403]
    assert b'\\"y\\"' not in b"".join(rest.store.compacted.values())
    assert await rest.add("a", record("x", "y?")) not in (first, second)
    assert await rest.ok("GET /subjects/a/versions") == [1]


async def test_a_referenced_version_outlives_the_schemas_that_need_it(rest):
    await rest.add("item", record("x", name="Item"))
    cart = await rest.add("cart", referring(version=-1))

    assert (await rest.ok(f"GET /schemas/ids/{cart}"))["references"] == referring()["references"]
    assert await rest.ok("GET /subjects/item/versions/1/referencedby") == [cart]
    assert await rest.code("DELETE /subjects/item") == await rest.code("DELETE /subjects/item/versions/1") == 42206
    await rest.ok("DELETE /subjects/cart")
    await rest.ok("DELETE /subjects/item")
    assert await rest.code("POST /subjects/other/versions", referring()) == 42201
    assert await rest.code("DELETE /subjects/item?permanent=true") == 42206
    await rest.ok("DELETE /subjects/cart?permanent=true")
    await rest.ok("DELETE /subjects/item?permanent=true")


async def test_the_level_of_the_subject_or_the_registry_applies(rest):
    await rest.add("a", record("x"))
    await rest.add("a", record("x", "y?"))
    new = record("x", "y")  # reads version 2, but not version 1

    assert await rest.ok("POST /compatibility/subjects/a/versions", new) == {"is_compatible": True}
    assert await rest.ok("POST /compatibility/subjects/none/versions/latest", new) == {"is_compatible": True}
    verbose = await rest.ok("POST /compatibility/subjects/a/versions/1?verbose=True", new)
    assert not verbose["is_compatible"] and "version 1" in verbose["messages"][0]
    assert await rest.ok("PUT /config", {"compatibility": "backward_transitive"}) == {
        "compatibility": "BACKWARD_TRANSITIVE"
    }
    assert await rest.ok("GET /config/a?defaultToGlobal=true") == {"compatibilityLevel": "BACKWARD_TRANSITIVE"}
    assert await rest.code("POST /subjects/a/versions", new) == 409
    await rest.ok("PUT /config/a", {"compatibility": "NONE"})
    await rest.add("a", record("z"))
    assert await rest.ok("DELETE /config/a") == {"compatibilityLevel": "NONE"}
    await rest.ok("DELETE /config")
    assert await rest.ok("GET /config") == {"compatibilityLevel": "BACKWARD"}


async def test_a_default_of_the_wrong_type_is_accepted_but_makes_no_field_optional(rest):
    def with_null_defaults(*names):
        fields = [{"name": name, "type": "string", "default": None} for name in names]
        return {"schema": json.dumps({"type": "record", "name": "Order", "fields": fields})}

    await rest.add("a", with_null_defaults("x"))
    assert await rest.code("POST /subjects/a/versions", with_null_defaults("x", "y")) == 409


async def test_normalizing_ignores_the_order_of_properties(rest):
    one, two = {"schema": '{"type":"int","a":1,"b":2}'}, {"schema": '{"type":"int","b":2,"a":1}'}
    first = (await rest.ok("POST /subjects/a/versions?normalize=true", two))["id"]
    assert (await rest.ok("POST /subjects/a?normalize=true", one))["id"] == first
    await rest.ok("PUT /config/a", {"normalize": True})
    assert await rest.add("a", two) == first != await rest.add("b", two)


async def test_metadata_and_rules_are_kept_and_inherited(rest):
    extras = {"metadata": {"properties": {"major": "1"}}, "ruleSet": {"domainRules": [{"name": "encrypt"}]}}
    first = await rest.add("a", record("x", **extras))

    assert await rest.add("a", record("x")) == first != await rest.add("b", record("x"))
    second = await rest.add("a", record("x", "y?"))
    assert extras.items() <= (await rest.ok(f"GET /schemas/ids/{second}")).items()
    await rest.add("a", record("x", "y?", metadata={"properties": {"major": "2"}}))
    assert (await rest.ok("GET /subjects/a/metadata?key=major&value=1"))["version"] == 2
    assert await rest.code("GET /subjects/a/metadata?key=major&value=3") == 40403


async def test_an_import_keeps_ids_versions_and_guids(rest):
    guid = "01234567-89ab-cdef-0123-456789abcdef"
    await rest.ok("PUT /mode", {"mode": "IMPORT"})

    for _ in range(2):
        assert await rest.add("a", record("x", id=100, version=5, guid=guid)) == 100
    assert await rest.add("a", record("incompatible", id=40, version=2)) == 40
    assert [await rest.ok("GET /subjects/a/versions"), rest.store.write_count] == [[2, 5], 3]
    assert await rest.code(f"GET /schemas/guids/{guid}") == 200
    assert await rest.code("POST /subjects/b/versions", record("y")) == 42205
    assert await rest.code("POST /subjects/b/versions", record("y", id=7, guid=guid)) == 42205
    assert await rest.code("POST /subjects/a/versions", record("y", id=7, version=5)) == 42207
    await rest.ok("DELETE /subjects/a")
    await rest.ok("DELETE /subjects/a?permanent=true")
    assert await rest.code("POST /subjects/b/versions", record("y", id=100)) == 42205
    assert await rest.add("b", record("x", id=100)) == 100
    await rest.ok("PUT /mode", {"mode": "READWRITE"})
    assert await rest.add("c", record("y")) in ASSIGNED_IDS


async def test_a_read_only_subject_still_answers_for_its_schemas(rest):
    known = await rest.add("a", record("x"))
    await rest.ok("PUT /mode/a", {"mode": "READONLY"})

    assert await rest.add("a", record("x")) == known
    assert await rest.code("POST /subjects/a/versions", record("x", "y?")) == 42205
    assert await rest.code("DELETE /subjects/a") == await rest.code("PUT /config/a", {"compatibility": "NONE"}) == 42205
    assert await rest.ok("DELETE /mode/a") == {"mode": "READONLY"}
    await rest.ok("PUT /mode/a", {"mode": "READWRITE"})
    await rest.ok("PUT /mode", {"mode": "READONLY_OVERRIDE"})
    assert await rest.code("DELETE /subjects/a") == 42205


async def test_lists_have_pages_and_prefixes(rest):
    for subject in ("a1", "a2", "a3", "b"):
        await rest.add(subject, record("x"))
    await rest.add("b", record("x", "y?"))

    assert await rest.ok("GET /subjects?subjectPrefix=a&offset=1&limit=-1") == ["a2", "a3"]
    assert await rest.ok("GET /subjects?subjectPrefix=:*:&offset=2&limit=1") == ["a3"]
    assert [one["version"] for one in await rest.ok("GET /schemas?subjectPrefix=b")] == [1, 2]
    assert [one["version"] for one in await rest.ok("GET /schemas?latestOnly=true&offset=2")] == [1, 2]


async def test_a_subject_follows_the_rights_of_its_topic(rest):
    own = await rest.add("orders-value", record("x", name="Item"))
    await rest.add("pay-key", record("x", name="Item"))
    hidden = await rest.add("pay-value", referring("orders-value"))
    guid = rest.store.state.schemas[hidden].guid
    rest.user = Limited("describe orders", "write orders", "alter_configs orders")

    assert await rest.ok("GET /subjects") == await rest.ok(f"GET /schemas/ids/{own}/subjects") == ["orders-value"]
    assert len(await rest.ok("GET /schemas")) == len(await rest.ok(f"GET /schemas/ids/{own}/versions")) == 1
    assert await rest.ok("GET /subjects/orders-value/versions/1/referencedby") == []
    await rest.add("orders-key", record("k"))
    await rest.ok("PUT /mode/orders-key", {"mode": "READWRITE"})
    for line, body in [
        *((f"GET /schemas/ids/{hidden}{end}", None) for end in ("", "/schema", "/subjects", "?subject=orders-value")),
        *((f"GET /subjects/pay-value/{end}", None) for end in ("versions", "versions/1", "metadata")),
        *((f"DELETE /{end}", None) for end in ("subjects/orders-key", "subjects/orders-key/versions/1", "config")),
        *((f"{method} /{kind}/pay-key", None) for method in ("GET", "DELETE") for kind in ("config", "mode")),
        (f"GET /schemas/guids/{guid}", None),
        ("GET /subjects/absent/versions", None),
        ("POST /subjects/pay-value", record("x")),
        ("POST /subjects/pay-value/versions", record("x")),
        ("POST /compatibility/subjects/pay-value/versions", record("x")),
        ("POST /subjects/orders/versions", referring("pay-key")),
        ("PUT /config", {"compatibility": "NONE"}),
        ("PUT /mode/orders", {"mode": "IMPORT"}),
    ]:
        reply = await rest(line, body)
        assert (reply.code, "pay-" in reply.message) == (40301, False), line


@pytest.mark.parametrize(
    ("headers", "code"),
    [
        ({"host": "rebound.example"}, 421),
        ({"origin": "http://localhost:8000"}, 40301),
        ({"sec-fetch-site": "cross-site"}, 40301),
        ({"content-type": "text/plain"}, 415),
        ({"content-type": "application/x-www-form-urlencoded"}, 415),
        ({"content-type": "application/vnd.schemaregistry.v1+json; charset=utf-8"}, 200),
    ],
)
async def test_a_page_of_another_site_cannot_write(rest, headers, code):
    assert await rest.code("POST /subjects/a/versions", record("x"), headers) == code
    assert rest.store.write_count == (code == 200)
    assert await rest.code("GET /healthz", None, headers) == 200


async def test_the_content_type_is_one_that_the_client_accepts(rest):
    assert (await rest("GET /subjects")).headers["content-type"] == application.CONTENT_TYPE
    assert (await rest("GET /x", None, {"accept": "application/json"})).headers["content-type"] == "application/json"


async def test_bodies_are_limited_in_size_sum_and_time(rest, monkeypatch):
    async def endless():
        return {"type": "http.request", "body": b" " * 1_000_000, "more_body": True}

    assert (await rest("POST /subjects/a", receive=endless)).code == 413
    monkeypatch.setattr(application, "BODIES_BYTES_MAX", 2_000_000)
    assert (await rest("POST /subjects/a", receive=endless)).code == 429
    await rest.add("a", record("x"))
    monkeypatch.setattr(application, "BODY_TIMEOUT_MS", 1)
    assert (await rest("POST /subjects/a", receive=asyncio.Event().wait)).code == 408


async def test_the_right_to_a_schema_extends_to_the_versions_that_it_refers_to(rest):
    item, newer = record("x", name="Item"), record("x", "y?", name="Item")
    order = {"schema": '["Cart"]', "references": [{"name": "Cart", "subject": "cart", "version": 1}]}
    entries = [("item", item), ("item", newer), ("cart", referring()), ("orders-value", order)]
    ids = [await rest.add(*entry) for entry in entries]
    rest.user, write_count = Limited("describe orders", "write orders"), rest.store.write_count

    assert (await rest.ok("GET /subjects/item/versions/1?deleted=true"))["id"] == ids[0]
    assert (await rest.ok("POST /subjects/cart", referring()))["version"] == 1
    assert [await rest.add(*entries[index]) for index in (0, 2, 3)] == [ids[0], ids[2], ids[3]]
    for line, body in [
        *((f"GET /subjects/item/versions{end}", None) for end in ("", "/2", "/3", "/latest")),
        *((f"POST /subjects/item{end}", one) for end in ("", "/versions") for one in (newer, record("z"))),
        ("POST /subjects/orders-key/versions", referring(version=2)),
        ("POST /subjects/orders-key/versions", referring(version=-1)),
    ]:
        assert await rest.code(line, body) == 40301, line
    rest.user = Limited("describe item")
    assert await rest.add("item", newer) == ids[1]
    assert await rest.code("POST /subjects/item/versions", record("x", "z?", name="Item")) == 40301
    assert await rest.code("GET /subjects/cart/versions/1") == 40301
    assert rest.store.write_count == write_count


async def test_a_schema_is_not_refused_to_a_reader_because_of_a_stale_state(rest):
    """Readers reject a record on these errors."""
    await rest.add("item", record("x", name="Item"))
    await rest.add("other-value", referring())
    stale = rest.store.state
    shared, new = await rest.add("orders-value", referring()), await rest.add("orders-key", record("k"))
    rest.store.stale, rest.user = stale, Limited("describe orders")

    for path in (
        *(f"/schemas/ids/{schema_id}" for schema_id in (shared, new)),
        *(f"/schemas/guids/{rest.store.state.schemas[schema_id].guid}" for schema_id in (shared, new)),
        *(f"/subjects/{subject}/versions/1" for subject in ("item", "orders-key")),
    ):
        assert await rest.code(f"GET {path}") == 200, path


async def test_a_registry_that_lost_its_schemas_gives_an_id_to_the_same_schema_only(rest):
    lost, fresh = await rest.add("a", record("account", "amount")), Rest()

    assert await fresh.add("a", record("amount", "account")) != lost
    assert await fresh.code(f"GET /schemas/ids/{lost}") == 40403
    assert await fresh.add("a", record("account", "amount")) == lost


async def test_the_id_and_guid_of_a_schema_depend_on_what_its_references_stand_for():
    async def identity(*fields):
        rest = Rest()
        await rest.add("item", record(*fields, name="Item"))
        await rest.add("cart", referring())
        order = {"schema": '["Cart"]', "references": [{"name": "Cart", "subject": "cart", "version": 1}]}
        reply = await rest.ok("POST /subjects/order/versions", order, EXTENDED)
        return {reply["id"], reply["guid"]}

    assert await identity("x", "y") == await identity("x", "y")
    assert not await identity("x", "y") & await identity("y", "x")


async def test_an_id_that_is_taken_is_passed_over(rest):
    wanted = await Rest().add("a", record("x"))
    await rest.ok("PUT /mode/other", {"mode": "IMPORT"})
    await rest.add("other", record("y", id=wanted))

    assert await rest.add("a", record("x")) != wanted
    assert await rest.ok(f"GET /schemas/ids/{wanted}/subjects") == ["other"]


@pytest.mark.parametrize("end", ["", "/latest"])
async def test_a_verbose_check_reports_an_invalid_schema_as_incompatible(rest, end):
    await rest.add("a", record("x"))
    line, invalid = f"POST /compatibility/subjects/a/versions{end}", {"schema": '{"type": "unknown"}'}

    verdict = await rest.ok(f"{line}?verbose=true", invalid)
    assert verdict["is_compatible"] is False and verdict["messages"][0].startswith("Invalid schema")
    assert await rest.code(line, invalid) == 42201


async def test_a_body_is_measured_before_it_is_parsed(rest):
    wide = b'{"metadata":[' + b"[]," * 500_000 + b"1]}"
    for line in ("POST /subjects/a/versions", "PUT /config", "PUT /mode"):
        for body, excess in [(wide, "50,000 values"), (b"[" * 5_000, "100 levels of nesting")]:
            with allocating_less_than(4 * len(wide)):
                reply = await rest(line, body)
            assert (reply.status, reply.value["message"]) == (400, f"The body has more than {excess}.")
    assert await rest.add("a", {"schema": json.dumps({"type": "string", "examples": [[]] * 60_000})})
