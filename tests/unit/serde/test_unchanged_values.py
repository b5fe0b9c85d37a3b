"""No codec changes a value silently: it is read back as it was sent, or refused."""

import datetime as dt
import enum
import json
from collections.abc import Sequence
from dataclasses import dataclass, make_dataclass
from decimal import Decimal
from typing import Annotated, Any, Generic, Literal, TypeVar

import msgspec
import pydantic
import pytest
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from support.mock_registry import bound, completed
from typing_extensions import TypedDict

from logcluster.codecs import codec_for
from logcluster.schemas import Avro, JsonSchema, Protobuf

Item = TypeVar("Item")


class Created(pydantic.BaseModel):
    account: int


class Deleted(pydantic.BaseModel):
    account: int


class Imported(Created):
    origin: str


class Opened(pydantic.BaseModel):
    kind: Literal["opened"] = "opened"


class Closed(pydantic.BaseModel):
    kind: Literal["closed"] = "closed"


class Box(pydantic.BaseModel, Generic[Item]):
    item: Item


@dataclass(frozen=True)
class Cat:
    name: str


@dataclass(frozen=True)
class Dog:
    name: str


@dataclass(frozen=True)
class Lion(Cat):
    pass


class On(msgspec.Struct, tag=True):
    pass


class Off(msgspec.Struct, tag=True):
    pass


class Named(TypedDict):
    name: str


Door = enum.StrEnum("Door", ["open", "locked"])
Ticket = enum.StrEnum("Ticket", ["open", "done"])
Level = enum.IntEnum("Level", ["low"])
DELETED, NOON = Deleted(account=7), dt.datetime(2030, 1, 2, 12, tzinfo=dt.UTC)


def model(annotation, **more):
    return pydantic.create_model("Holder", x=(annotation, ...), **more)


def plain_class(annotation):
    return make_dataclass("Holder", [("x", annotation)])


async def round_trip(codec, value, reader=None):
    return await completed(bound(reader or codec).decode, await completed(bound(codec).encode, value))


AMBIGUOUS = [
    (Created | Deleted, DELETED),
    (Created | Deleted | None, DELETED),
    (Created | Imported, Imported(account=1, origin="a")),
    (list[Created | Deleted] | None, [Created(account=1), DELETED]),
    (dict[str, tuple[Created | Deleted, ...] | None], {"a": (DELETED,), "b": None}),
    (Cat | Dog, Dog("a")),
    (Door | Ticket, Ticket.open),
    (set[Door | Ticket], {Ticket.open}),
    (str | Door, Door.open),
    (str | bytes, b"a"),
    (bytes | str, "a"),
    (str | dt.datetime, NOON),
    (str | Decimal, Decimal("1.000000001")),
    (float | int, 2**53 + 1),
    (Created | dict[str, int], {"account": 1}),
    (dict[str, int] | Created, Created(account=1)),
]


@pytest.mark.parametrize(("annotation", "item"), AMBIGUOUS, ids=str)
async def test_avro_keeps_the_member_of_a_union_also_for_a_newer_reader(registry, annotation, item):
    holder = model(annotation)
    for reader in (holder, model(annotation, added=(int, 0))):
        read = await round_trip(Avro(holder, registry=registry), holder(x=item), Avro(reader, registry=registry))
        assert repr(read.x) == repr(item)


@pytest.mark.parametrize(("annotation", "item"), AMBIGUOUS, ids=str)
def test_json_keeps_the_member_of_a_union_or_refuses_it(annotation, item):
    holder = model(annotation)
    codec, value = codec_for(holder), holder(x=item)
    if repr(codec.decode(value.model_dump_json().encode())) == repr(value):
        assert codec.encode(value) == value.model_dump_json().encode()
    else:
        with pytest.raises(ValueError, match=r"`x.*` is a \w+, but would be read as a \w+"):
            codec.encode(value)


async def test_avro_reads_a_class_that_has_since_become_a_member_of_a_union(registry):
    old, new = model(Deleted), model(Created | Deleted)
    assert (await round_trip(Avro(old, registry=registry), old(x=DELETED), Avro(new, registry=registry))).x == DELETED


@pytest.mark.parametrize(
    ("holder", "item"),
    [
        (model(Annotated[Opened | Closed, pydantic.Field(discriminator="kind")]), Closed()),
        (plain_class(On | Off), Off()),
    ],
)
async def test_avro_stores_the_branch_of_a_tagged_class_and_still_reads_the_wrong_one(registry, holder, item):
    codec = bound(Avro(holder, registry=registry))
    data = await completed(codec.encode, holder(x=item))
    assert data[5] == 2
    for stored in (data, data[:5] + b"\0" + data[6:]):
        assert (await completed(codec.decode, stored)).x == item


@pytest.mark.parametrize("codec_of", [codec_for, Avro, JsonSchema])
@pytest.mark.parametrize(
    ("cls", "value"),
    [
        (Created, Imported(account=1, origin="a")),
        (Cat, Lion("a")),
        (holder := model(list[Created]), holder(x=[Imported(account=1, origin="a")])),
        (holder := plain_class(dict[str, Cat | None]), holder({"a": Lion("a")})),
        (holder := plain_class(frozenset[Cat]), holder(frozenset([Lion("a")]))),
        (holder := plain_class(Cat), holder(Dog("a"))),
        (holder := plain_class(float), holder(2**53 + 1)),
        (holder := model(int | Level), holder(x=Level.low)),
    ],
    ids=repr,
)
def test_what_a_reader_would_get_as_something_else_is_refused(codec_of, cls, value):
    codec = codec_of(cls)
    with pytest.raises(ValueError, match=r"would be read as|cannot hold|more fields"):
        (codec.encode if codec_of is codec_for else codec._payload)(value)


@pytest.mark.parametrize(
    ("encode", "value"),
    [
        (codec_for(dict).encode, {1: "a", "1": "b"}),
        (JsonSchema({"type": "object"})._payload, {"x": {1: "a", "1": "b"}}),
        (codec_for(Named).encode, {"name": "a", "age": 1}),
    ],
)
def test_keys_are_not_dropped(encode, value):
    with pytest.raises(ValueError, match="has 2 keys, of which only 1"):
        encode(value)


@pytest.mark.parametrize(
    ("form", "value"),
    [
        (dict[str, Any], {"at": NOON, "pair": (1, 2), "cat": Cat("a"), "door": Door.open}),
        (tuple[Cat, Any], (Cat("a"), Cat("b"))),
        (plain_class(float), 1),
        (tuple[int, float, str, Any], (1, 2, Door.open, NOON)),
        (plain_class(Sequence[Door]), ("open",)),
        (Box[int], Box[int](item=1)),
        (Box, Box[int](item=1)),
        (holder := model(int, door=(Door, Door.open), __config__={"use_enum_values": True}), holder(x=1)),
        (holder := model(int, y=(Any, pydantic.Field(Cat("a"), exclude=True))), holder(x=1, y=Dog("a"))),
    ],
    ids=str,
)
def test_conversions_that_the_type_asks_for_are_allowed(form, value):
    assert json.loads(codec_for(form).encode(form(value) if hasattr(form, "__dataclass_fields__") else value))


def logical(kind, name):
    return {"type": kind, "logicalType": name}


@pytest.mark.parametrize(
    ("schema", "value"),
    [
        ('"double"', 2**53 + 1),
        ('"float"', 2**24 + 1),
        ('"float"', 1e300),
        ('"float"', 1e-300),
        ({"type": "array", "items": ["null", logical("int", "date")]}, [NOON]),
        (logical("long", "time-micros"), NOON.timetz()),
        (logical("long", "local-timestamp-micros"), NOON),
    ],
    ids=str,
)
def test_avro_refuses_what_its_type_cannot_hold(schema, value):
    with pytest.raises(ValueError, match="cannot hold"):
        Avro(schema)._payload(value)


@pytest.mark.parametrize(
    ("branches", "value"),
    [
        (["double", "long"], 2**53 + 1),
        (["float", "double"], 0.1),
        ([{"type": "array", "items": "int"}, "bytes"], b"a"),
        ([logical("int", "date"), logical("long", "timestamp-micros")], NOON),
        ([logical("int", "date"), "string"], "2030-01-02"),
    ],
    ids=str,
)
async def test_avro_takes_the_branch_that_keeps_a_value(registry, branches, value):
    field = {"name": "x", "type": branches}
    old = {"type": "record", "name": "Holder", "fields": [field]}
    for schema in (old, old | {"fields": [field, {"name": "added", "type": "int", "default": 0}]}):
        read = await round_trip(Avro(old, registry=registry), {"x": value}, Avro(schema, registry=registry))
        assert repr(read["x"]) == repr(value)


async def test_avro_still_promotes_text_beside_a_union_that_keeps_it(registry):
    def schema(**types):
        return {"type": "record", "name": "Holder", "fields": [{"name": k, "type": v} for k, v in types.items()]}

    old = Avro(schema(a="string", b=["null", "bytes"], c="bytes"), registry=registry)
    new = Avro(schema(a="bytes", b=["null", "string"], c=["string", "bytes"]), registry=registry)
    assert await round_trip(old, {"a": "a", "b": b"b", "c": b"c"}, new) == {"a": b"a", "b": "b", "c": b"c"}


async def test_protobuf_tells_nested_messages_of_the_same_name_apart(registry):
    messages = [{"name": name, "nested_type": [{"name": "Event"}]} for name in ("Created", "Deleted")]
    pool = descriptor_pool.DescriptorPool()
    pool.Add(descriptor_pb2.FileDescriptorProto(name="events.proto", package="shop", message_type=messages))
    created, deleted = (
        message_factory.GetMessageClass(pool.FindMessageTypeByName(f"shop.{one['name']}.Event")) for one in messages
    )
    writer = Protobuf(deleted, registry=registry)
    assert await round_trip(writer, deleted()) == deleted()
    with pytest.raises(ValueError, match=r"Deleted\.Event, not Created\.Event"):
        await round_trip(writer, deleted(), Protobuf(created, registry=registry))


@pytest.mark.parametrize(
    ("marker", "value"),
    [
        (pydantic.AwareDatetime, dt.datetime(2000, 1, 1, tzinfo=dt.UTC)),
        (pydantic.NaiveDatetime, dt.datetime.fromisoformat("2000-01-01")),
        (pydantic.PastDate, dt.date(2000, 1, 1)),
    ],
)
def test_a_constrained_time_is_not_read_as_text(marker, value):
    either, optional = model(str | marker), model(marker | None)
    assert codec_for(optional).encode(optional(x=value))
    with pytest.raises(ValueError, match="would be read as a str"):
        codec_for(either).encode(either(x=value))
