"""The codecs and the decoder for display, against a mock registry."""

from __future__ import annotations

import base64
import datetime as dt
import enum
import functools
import json
import operator
import uuid
from dataclasses import dataclass, field, make_dataclass
from decimal import Decimal
from typing import Annotated, Any, Literal

import msgspec
import pydantic
import pytest
from google.protobuf import descriptor_pb2
from support.mock_registry import HANG, bound, completed
from support.shop_messages import Address, Order as OrderMessage, Refund, RefundLine

import logcluster
from logcluster import InvalidConfig
from logcluster.codecs import LookupNeeded, codec_for, handler_types
from logcluster.schemas import (
    Avro,
    IncompatibleSchema,
    JsonSchema,
    Protobuf,
    Reference,
    RegistryAccessDenied,
    RegistryUnavailable,
    SchemaNotFound,
    display,
)
from logcluster.schemas.display import SchemaDecoder
from logcluster.schemas.formats import parse_schema
from logcluster.schemas.wire_format import prefix_of


class Color(enum.Enum):
    RED = "red"
    BLUE = "blue"


@dataclass
class Order:
    id: int
    email: str


@dataclass
class Everything:
    at: dt.datetime
    day: dt.date
    time: dt.time
    token: uuid.UUID
    price: Decimal
    order: Order
    others: dict[str, Order | None]
    pair: tuple[int, ...] | None
    parent: Everything | None = None
    color: Color = Color.RED
    note: None | str = "none"  # noqa: RUF036 - the default's branch is not the first
    blob: bytes = b"\xff"
    ratio: float = 1
    kind: Literal["a", "b"] = "a"
    tags: set[str] = field(default_factory=set)
    trace: uuid.UUID = field(default_factory=uuid.uuid4)


class Created(msgspec.Struct, tag=True, rename="camel"):
    order_id: int


class Cancelled(msgspec.Struct, tag=True):
    reason: str


class Event(msgspec.Struct):
    change: Created | Cancelled


class Line(pydantic.BaseModel):
    count: int = pydantic.Field(alias="n", gt=0)


class Cart(pydantic.BaseModel):
    lines: list[Line]
    color: Color | None = None


EVERYTHING = Everything(
    dt.datetime(2030, 1, 2, 3, 4, 5, 6, dt.UTC),
    dt.date(2030, 1, 2),
    dt.time(3, 4),
    uuid.UUID(int=1),
    Decimal("-12.50"),
    Order(1, "ü@b"),
    {"a": Order(2, ""), "b": None},
    (1, 2),
    tags={"x"},
)
OrderV2 = make_dataclass("Order", [("id", int), ("email", str), ("note", str, field(default="none"))])


async def round_trip(codec, value, reader=None):
    data = await completed(bound(codec).encode, value)
    return await completed(bound(reader or codec).decode, data)


@pytest.mark.parametrize("codec_type", [Avro, JsonSchema])
@pytest.mark.parametrize(
    "value",
    [
        EVERYTHING,
        Everything(**{**vars(EVERYTHING), "parent": EVERYTHING}),
        Event(Created(1)),
        Event(Cancelled("late")),
        Cart(lines=[Line(n=2)], color=Color.BLUE),
    ],
    ids=lambda value: type(value).__name__,
)
async def test_classes_round_trip(registry, codec_type, value):
    assert await round_trip(codec_type(type(value), registry=registry), value) == value


UNION_MEMBERS = {
    bool: True,
    int: 7,
    float: 0.5,
    str: "2030-01-02",
    bytes: b"\1",
    list[int]: [1],
    dt.date: dt.date(2030, 1, 2),
    dt.datetime: dt.datetime(2030, 1, 2, 3, tzinfo=dt.UTC),
}


@pytest.mark.parametrize(
    "members",
    [
        (float, int),
        (list[int], bytes),
        (dt.date, dt.datetime),
        (dt.date, str),
        (dt.date, int, float, bool),
    ],
    ids=str,
)
@pytest.mark.parametrize("has_default", [False, True])
async def test_a_member_of_a_union_is_not_written_as_another_member(registry, members, has_default):
    default = UNION_MEMBERS[members[0]] if has_default else ...
    model = pydantic.create_model("Holder", x=(functools.reduce(operator.or_, members), default))
    newer = pydantic.create_model("Holder", __base__=model, added=(int, 0))
    writer, reader = Avro(model, registry=registry), Avro(newer, registry=registry)
    for value in map(UNION_MEMBERS.get, members):
        assert repr((await round_trip(writer, model(x=value), reader)).x) == repr(value)


def test_defaults_are_part_of_the_avro_schema_unless_they_vary():
    fields = {one["name"]: one for one in json.loads(Avro(Everything).schema.text)["fields"]}
    defaults = {name: one["default"] for name, one in fields.items() if "default" in one}
    assert defaults == {
        "parent": None,
        "color": "red",
        "note": "none",
        "blob": "\xff",
        "ratio": 1.0,
        "kind": "a",
        "tags": [],
    }
    assert (fields["note"]["type"], fields["parent"]["type"]) == (["string", "null"], ["null", "Everything"])


@pytest.mark.parametrize("codec_type", [Avro, JsonSchema])
async def test_a_new_field_with_a_default_is_compatible_and_readable(registry, codec_type):
    old, new = codec_type(Order, registry=registry), codec_type(OrderV2, registry=registry)
    reader, writer = (parse_schema(codec.schema.schema_type, codec.schema.text) for codec in (new, old))
    assert reader.incompatibilities(writer) == []
    assert await round_trip(old, Order(1, "a"), new) == OrderV2(1, "a", "none")
    assert await round_trip(new, OrderV2(1, "a", "b"), old) == Order(1, "a")


@pytest.mark.parametrize(
    ("annotation", "reason"),
    [
        (Any, "Bad.x: Avro has no counterpart"),
        (dict[int, str], "no counterpart"),
        (list, "no counterpart"),
        (int | dt.datetime, "both written as Avro's long"),
        (Order | OrderV2, "two different classes"),
        (Order | Everything, "could not read its values"),
        ("Missing", "cannot be resolved"),
    ],
    ids=str,
)
def test_underivable_classes_are_refused_at_once(annotation, reason):
    with pytest.raises(InvalidConfig, match=reason):
        Avro(make_dataclass("Bad", [("x", annotation)]))


@pytest.mark.parametrize(
    "create",
    [
        lambda: Avro("order.avsc"),
        lambda: Avro(int),
        lambda: Avro(Order(1, "a")),
        lambda: Avro('"string"', schema='"string"'),
        lambda: Avro(Order, subject=""),
        lambda: Avro(Order, registry="http://127.0.0.1:1"),
        lambda: JsonSchema({"type": "record"}),
        lambda: Protobuf(Order),
        lambda: Protobuf(OrderMessage()),
        lambda: bound(Avro(Order), client=logcluster.connect("127.0.0.1:1")),
    ],
)
def test_misuse_is_refused(create):
    with pytest.raises(InvalidConfig):
        create()


@pytest.mark.parametrize(
    ("create", "value", "reason"),
    [
        (lambda: Avro(Order), Order("1", "a"), "Order.id is str, expected long"),
        (lambda: Avro(Order), {"id": 1, "email": "a"}, "expected Order, got dict"),
        (lambda: Avro(Avro(OrderV2).schema.text), {"id": 1, "email": "a", "nite": "b"}, "nite"),
        (lambda: Avro('"boolean"'), "false", "expected boolean"),
        (lambda: Avro('"int"'), 2**31, "expected int"),
        (lambda: JsonSchema(Order), Order("1", "a"), "id"),
        (lambda: JsonSchema({"properties": {"n": {"minimum": 1}}}), {"n": 0}, "at /n: 0 is less"),
        (lambda: JsonSchema({"type": "object"}), {"n": float("nan")}, "`n` is nan"),
        (lambda: Protobuf(OrderMessage), Refund(), "expected shop.Order, got Refund"),
    ],
)
def test_wrong_values_are_refused_before_any_lookup(create, value, reason):
    client = logcluster.connect("127.0.0.1:1", registry_url="http://127.0.0.1:1")
    with pytest.raises((TypeError, ValueError), match=reason):
        bound(create(), client=client).encode(value)


async def test_subjects_and_one_lookup_for_all_records(mock, registry):
    codec = Avro(Order, registry=registry)
    for one in (bound(codec), bound(codec, is_key=True), bound(Avro(Order, subject="shop", registry=registry))):
        assert await completed(one.encode, Order(1, "a")) == one.encode(Order(1, "a")) == b"\0\0\0\0\1\2\2a"
        assert await completed(one.decode, b"\0\0\0\0\1\2\2a") == one.decode(b"\0\0\0\0\1\2\2a") == Order(1, "a")
    assert list(mock.subjects) == ["orders-value", "orders-key", "shop"]
    assert len(mock.requests) == 4


async def test_without_auto_register_nothing_is_written(mock, registry):
    codec = Avro(Order, auto_register=False, registry=registry)
    with pytest.raises(SchemaNotFound, match="not registered in subject orders-value"):
        await round_trip(codec, Order(1, "a"))
    assert mock.subjects == {}
    mock.add("orders-value", codec.schema.text)
    assert await round_trip(codec, Order(1, "a")) == Order(1, "a")


async def test_an_incompatible_schema_names_class_subject_and_reason(mock, registry):
    mock.script = [(409, {"error_code": 409, "message": "email has no default"})]
    with pytest.raises(IncompatibleSchema, match=r"Avro\(Order\) .* subject orders-value: email has no default"):
        await round_trip(Avro(Order, registry=registry), Order(1, "a"))


async def test_only_a_definite_answer_is_the_records_failure(mock, registry):
    codec = bound(Avro(Order, registry=registry))
    mock.add("other", "{}", "JSON")
    mock.add("broken", "{")
    mock.script = [(503, b"")] * 3
    with pytest.raises(RegistryUnavailable):
        await completed(codec.decode, prefix_of(3))
    for schema_id, reason in ((1, "it is JSON Schema, not Avro"), (2, "not valid JSON"), (3, "no schema with id 3")):
        with pytest.raises(LookupNeeded) as caught:
            codec.decode(prefix_of(schema_id))
        await caught.value.lookup()
        with pytest.raises(ValueError, match=reason):
            codec.decode(prefix_of(schema_id))


async def test_a_denied_id_is_the_records_failure_but_a_denied_login_is_not(mock, registry):
    codec = bound(Avro(Order, registry=registry))
    for answer in ((401, {"error_code": 401}), (403, {"error_code": 403}), (403, b"a proxy")):
        mock.script = [answer]
        with pytest.raises(RegistryAccessDenied):
            await completed(codec.decode, prefix_of(1))
    mock.script = [(403, {"error_code": 40301, "message": "User app needs the permission describe."})]
    with pytest.raises(ValueError, match=r"schema 1.* needs the permission describe(?!\.)"):
        await completed(codec.decode, prefix_of(1))


async def test_a_slow_reader_gets_the_answer_of_its_lookup(mock, registry, clock):
    codec, data = bound(Avro(Order, registry=registry)), prefix_of(1) + b"\2\2a"
    codec._clock = clock
    with pytest.raises(LookupNeeded) as caught:
        codec.decode(data)
    await caught.value.lookup()
    clock.time_ms += 60_000
    with pytest.raises(ValueError, match="no schema"):
        codec.decode(data)
    mock.add("s", Avro(Order).schema.text)
    assert await completed(codec.decode, data) == Order(1, "a")


async def test_a_flood_of_unknown_ids_keeps_the_readers(mock, registry, monkeypatch):
    monkeypatch.setattr("logcluster.schemas.codec.UNKNOWN_IDS_MAX", 4)
    codec = bound(Avro(Order, registry=registry))
    data = await completed(codec.encode, Order(1, "a"))
    await completed(codec.decode, data)
    for schema_id in range(2, 12):
        with pytest.raises(ValueError, match="no schema"):
            await completed(codec.decode, prefix_of(schema_id))
    assert (len(codec._refusals), codec.decode(data)) == (4, Order(1, "a"))


async def test_text_schemas_with_references(mock, registry):
    mock.add("order", Avro(Order).schema.text)
    schema = {"type": "record", "name": "Box", "fields": [{"name": "order", "type": "Order"}]}
    codec = Avro(schema, references=[Reference("Order", "order", 1)], registry=registry)
    assert await round_trip(codec, {"order": {"id": 1, "email": "a"}}) == {"order": {"id": 1, "email": "a"}}


async def test_circular_references_end(mock, registry):
    mock.add("loop", '"Order"', references=[{"name": "Order", "subject": "loop", "version": 1}])
    with pytest.raises(ValueError, match="refers to itself"):
        await completed(bound(Avro(Order, registry=registry)).decode, prefix_of(1))


@pytest.mark.parametrize("depth", [101, 100_000])
async def test_deep_json_is_refused(mock, registry, depth):
    codec = JsonSchema({"items": {"$ref": "#"}}, registry=registry)
    assert await round_trip(codec, [[]] * 200) == [[]] * 200
    with pytest.raises((ValueError, RecursionError)):
        await completed(bound(codec).decode, prefix_of(1) + b"[" * depth + b"]" * depth)


async def test_protobuf_registers_imports_and_checks_the_message(mock, registry):
    order = OrderMessage(id=1, address=Address(city="Köln"))
    assert await round_trip(Protobuf(OrderMessage, registry=registry), order) == order
    assert list(mock.subjects) == ["shop/address.proto", "orders-value"]
    assert mock.schemas[1]["references"] == [
        {"name": "shop/address.proto", "subject": "shop/address.proto", "version": 1}
    ]
    nested = await completed(bound(Protobuf(RefundLine, registry=registry)).encode, RefundLine(count=1))
    assert nested == prefix_of(2, [1, 0]) + b"\x08\1"
    reader = bound(Protobuf(OrderMessage, registry=registry))
    for data, reason in ((nested, "type Refund.Line, not Order"), (prefix_of(2, [9]), "no message at")):
        with pytest.raises(ValueError, match=reason):
            await completed(reader.decode, data)


def test_a_codec_in_a_handlers_annotation():
    def handle(job: logcluster.Delivery[Annotated[Order, Avro(Order)]]): ...

    assert repr(codec_for(handler_types(handle)[0])) == "Avro(Order)"


async def test_display_of_each_format(registry):
    decoder, shown = SchemaDecoder(registry), []
    for codec, value in (
        (Avro(Everything, registry=registry), Everything(**{**vars(EVERYTHING), "ratio": float("nan")})),
        (JsonSchema(Order, registry=registry), Order(1, "ü")),
        (Protobuf(OrderMessage, registry=registry), OrderMessage(id=1, address=Address(city="Köln"))),
    ):
        data = await completed(bound(codec).encode, value)
        shown.append(await decoder.decode(data))
        assert await decoder.decode(data + b"\x78\1") is await decoder.decode(data[:-1]) is None
    assert [one.label for one in shown] == ["Avro, id 1", "JSON Schema, id 2", "Protobuf, id 4"]
    assert json.loads(shown[0].json_text).items() >= {"day": "2030-01-02", "blob": "/w==", "ratio": "NaN"}.items()
    assert [one.json_text for one in shown[1:]] == ['{"id":1,"email":"ü"}', '{"id":1,"address":{"city":"Köln"}}']
    large = await decoder.decode(prefix_of(2) + b"[\n1.10, " + b'"%s"]' % (b"x" * 20_000))
    assert large.json_text.startswith('[1.10,"xx')


async def test_display_does_not_multiply_long_names(mock, registry):
    mock.add("s", {"type": "array", "items": {"type": "enum", "name": "E", "symbols": ["x" * 100_000]}})
    decoder = SchemaDecoder(registry)
    assert await decoder.decode(prefix_of(1) + b"\2\0\0") is not None
    assert await decoder.decode(prefix_of(1) + b"\x7e" + bytes(64)) is None


async def test_display_survives_a_deep_protobuf_message(mock, registry):
    file = descriptor_pb2.FileDescriptorProto(name="a.proto", syntax="proto3")
    file.message_type.add(name="A").field.add(name="a", number=1, type=11, label=1, type_name=".A")
    mock.add("s", base64.b64encode(file.SerializeToString()).decode(), "PROTOBUF")
    decoder = SchemaDecoder(registry)
    assert (await decoder.decode(prefix_of(1, [0]) + b"\n\0")).json_text == '{"a":{}}'
    assert await decoder.decode(prefix_of(1, [0]) + b"\x0b" * 100_000) is None


@pytest.mark.parametrize("script", [[(503, b"")] * 3, [HANG]], ids=["down", "silent"])
async def test_display_leaves_an_unavailable_registry_alone(mock, registry, clock, monkeypatch, script):
    mock.add("s", '"long"')
    mock.script = list(script)
    decoder = SchemaDecoder(registry, clock=clock)
    with monkeypatch.context() as patch:
        patch.setattr(display, "LOOKUP_MS_MAX", 50 if script == [HANG] else 60_000)
        assert await decoder.decode(prefix_of(1) + b"\2") is None
    mock.script = []
    assert await decoder.decode(prefix_of(1) + b"\2") is None
    assert isinstance(decoder.failure, RegistryUnavailable)
    clock.time_ms += display.PAUSE_MS
    assert (await decoder.decode(prefix_of(1) + b"\2")).json_text == "1"
    assert decoder.failure is None


async def test_display_rations_lookups_of_unknown_ids(mock, registry, clock, monkeypatch):
    monkeypatch.setattr(display, "MISSES_MAX", 5)
    mock.add("s", '"long"')
    decoder = SchemaDecoder(registry, clock=clock)
    await decoder.decode(prefix_of(1) + b"\2")
    for data in (None, b"", b"text", bytes(8), *map(prefix_of, range(2, 1000))):
        assert await decoder.decode(data) is None
    assert len(mock.requests) == 6
    assert "5 unknown ids" in decoder.failure.message
    assert (await decoder.decode(prefix_of(1) + b"\2")).json_text == "1"


class Renamed(pydantic.BaseModel):
    written: int = pydantic.Field(0, serialization_alias="W")
    read: int = pydantic.Field(0, validation_alias="R")


@dataclass
class HasRenamed:
    inner: Renamed


@pytest.mark.parametrize(
    ("codec_type", "value"),
    [(Avro, Renamed(written=1, R=2)), (Avro, HasRenamed(Renamed(written=1))), (JsonSchema, Renamed(written=1, R=2))],
)
async def test_one_way_aliases_round_trip(registry, codec_type, value):
    assert await round_trip(codec_type(type(value), registry=registry), value) == value


@pytest.mark.parametrize("codec_type", [Avro, JsonSchema])
def test_a_model_with_a_secret_is_refused(codec_type):
    with pytest.raises(InvalidConfig, match="password"):
        codec_type(pydantic.create_model("Login", password=pydantic.SecretStr))
