"""One value for each ordinary feature of pydantic, msgspec and dataclasses."""

import collections
import contextlib
import dataclasses
import datetime as dt
import enum
import ipaddress
import pathlib
import uuid
from decimal import Decimal
from typing import Annotated, Any, Final, Generic, Literal, NamedTuple, TypeVar

import msgspec
import pydantic
from pydantic import BaseModel, Field, PlainSerializer
from pydantic.alias_generators import to_camel
from typing_extensions import TypedDict

Item = TypeVar("Item")
NOON = dt.datetime(2030, 1, 2, 12, tzinfo=dt.UTC)
Color = enum.Enum("Color", {"RED": "red", "BLUE": "blue"})
Mime = enum.StrEnum("Mime", {"TEXT": "text/plain"})
Level = enum.IntEnum("Level", ["low", "high"])
Access = enum.Flag("Access", ["read", "write"])
Ratio = enum.Enum("Ratio", {"HALF": 0.5})


def model(form, default=..., name="Holder", **config):
    return pydantic.create_model(name, my_x=(form, default), __config__=config or None)


def struct(form, *default, name="Holder", **config):
    return msgspec.defstruct(name, [("my_x", form, *default)], **config)


def data(form, *default, name="Holder", **config):
    cls = dataclasses.make_dataclass(name, [("my_x", form, *default)], **config)
    cls.__module__ = "types"  # as before Python 3.12; recorded schemas contain it
    return cls


def checked(form, *default, name="Holder", **config):
    namespace = {"__annotations__": {"my_x": form}, **dict(zip(["my_x"], default, strict=False))}
    return pydantic.dataclasses.dataclass(type(name, (), namespace), config=config or None)


class Point(NamedTuple):
    x: int
    y: int = 0


class Named(TypedDict):
    name: str


class Computed(BaseModel):
    price: int

    @pydantic.computed_field
    @property
    def total(self) -> int:
        return 2 * self.price


class Private(BaseModel):
    price: int
    _cache: int = 0


class Text(BaseModel):
    price: int

    @pydantic.model_serializer
    def write(self) -> str:
        return str(self.price)

    @pydantic.model_validator(mode="before")
    @classmethod
    def read(cls, given):
        return {"price": given} if isinstance(given, str) else given


class Stamped(BaseModel):
    price: int

    @pydantic.model_serializer(mode="wrap")
    def write(self, handler):
        return handler(self) | {"version": 1}


class Untyped(BaseModel):
    at: dt.datetime

    @pydantic.field_serializer("at")
    def write(self, at):
        return at.isoformat()


class Seconds(BaseModel):
    at: dt.datetime

    @pydantic.field_serializer("at")
    def write(self, at):
        return int(at.timestamp())


class Box(BaseModel, Generic[Item]):
    item: Item


class Crate(msgspec.Struct, Generic[Item]):
    item: Item


@dataclasses.dataclass
class Bag(Generic[Item]):
    item: Item


class IntBox(Box[int]): ...


class IntCrate(Crate[int]): ...


@dataclasses.dataclass
class IntBag(Bag[int]): ...


class Tree(BaseModel):
    children: "list[Tree]" = []  # noqa: UP037


class Chain(msgspec.Struct):
    rest: "Chain | None" = None  # noqa: UP037


@dataclasses.dataclass
class Derived:
    price: int
    total: int = dataclasses.field(init=False)

    def __post_init__(self):
        self.total = 2 * self.price


@dataclasses.dataclass
class Growing:
    price: int

    def __post_init__(self):
        self.price *= 100


@dataclasses.dataclass
class Hidden:
    _price: int = 0


class Numbers(pydantic.RootModel[list[int]]): ...


def assigned(value, **fields):
    vars(value).update(fields)
    return value


def wrapped(value):
    return type(value), value


def reveal(secret) -> str:
    return secret.get_secret_value()


Opened, Closed = (model(Literal[name], name, name=name) for name in ("Opened", "Closed"))
On, Off = (struct(int, name=name, tag=True) for name in ("On", "Off"))
Twin, OtherTwin = data(int, name="Twin"), data(str, name="Twin")
Sparse = struct(list[int], msgspec.field(default_factory=list), name="Sparse", omit_defaults=True)

FIELDS = {
    "int": (int, 2**63 - 1),
    "large int": (int, 2**70),
    "nan": (float, float("nan")),
    "text bytes": (bytes, b"abc"),
    "binary": (bytes, b"\xff\x00"),
    "bytearray": (bytearray, bytearray(b"a")),
    "decimal": (Decimal, Decimal("-1.50")),
    "decimal with exponent": (Decimal, Decimal("1E-7")),
    "large decimal": (Decimal, Decimal("1E+30")),
    "precise decimal": (Decimal, Decimal("0.1234567891")),
    "padded decimal": (Decimal, Decimal("0.5000000000")),
    "aware": (dt.datetime, NOON.astimezone(dt.timezone(dt.timedelta(hours=2)))),
    "odd offset": (dt.datetime, NOON.astimezone(dt.timezone(dt.timedelta(seconds=3208)))),
    "naive": (dt.datetime, NOON.replace(tzinfo=None)),
    "date": (dt.date, NOON.date()),
    "time": (dt.time, NOON.time()),
    "aware time": (dt.time, NOON.timetz()),
    "timedelta": (dt.timedelta, dt.timedelta(-400, 1, 1)),
    "uuid": (uuid.UUID, uuid.UUID(int=7)),
    "enum": (Color, Color.BLUE),
    "text enum": (Mime, Mime.TEXT),
    "int enum": (Level, Level.high),
    "float enum": (Ratio, Ratio.HALF),
    "flags": (Access, Access.read | Access.write),
    "literal": (Literal["a", 1, None], 1),
    "enum literal": (Literal[Color.RED], Color.RED),
    "final": (Final[int], 1),
    "tuple": (tuple[int, str], (1, "a")),
    "long tuple": (tuple[int, ...] | None, (1, 2)),
    "empty tuple": (tuple[()], ()),
    "named tuple": (Point, Point(1)),
    "typed dict": (Named, {"name": "a"}),
    "set": (set[Color], {Color.RED}),
    "set of classes": (frozenset[(Frozen := data(int, name="Frozen", frozen=True))], frozenset([Frozen(1)])),
    "deque": (collections.deque[int], collections.deque([1])),
    "int keys": (dict[int, str], {1: "a"}),
    "bool keys": (dict[bool, str], {True: "a"}),
    "float keys": (dict[float, str], {0.5: "a"}),
    "enum keys": (dict[Color, str], {Color.RED: "a"}),
    "int enum keys": (dict[Level, str], {Level.low: "a"}),
    "literal keys": (dict[Literal[1, 2], str], {1: "a"}),
    "uuid keys": (dict[uuid.UUID, str], {uuid.UUID(int=1): "a"}),
    "tuple keys": (dict[tuple[int, int], str], {(1, 2): "a"}),
    "optional keys": (dict[str | None, str], {None: "a"}),
    "mixed keys": (dict[int | str, str], {1: "a"}),
    "any": (dict[str, Any], {"a": [1]}),
    "path": (pathlib.Path, pathlib.Path("a")),
    "address": (ipaddress.IPv4Address, ipaddress.IPv4Address(1)),
    "bool or int": (int | bool, True),
    "date or time": (dt.date | dt.datetime, NOON),
    "tags": (On | Off, Off(1)),
    "literal tags": (Opened | Closed, Closed()),
    "same names": (tuple[Twin, OtherTwin], (Twin(1), OtherTwin("a"))),
    "generic model": wrapped(Box[int](item=1)),
    "generic struct": (Crate[int], Crate(1)),
    "generic dataclass": (Bag[int], Bag(1)),
    "inner computed": wrapped(Computed(price=1)),
    "inner root": wrapped(Numbers([1])),
    "inner derived": wrapped(Derived(1)),
    "inner sparse": wrapped(Sparse()),
    "inner alias": wrapped(checked(int, Field(alias="x"), name="Inner")(x=1)),
}
EXAMPLES = {
    "alias": model(int, Field(alias="x"))(x=1),
    "two aliases": model(int, Field(validation_alias="a", serialization_alias="b"))(a=1),
    "alias path": model(int, Field(validation_alias=pydantic.AliasPath("a", 0)))(a=[1]),
    "alias generator": model(int, alias_generator=to_camel)(myX=1),
    "inherited alias generator": model(Twin, alias_generator=to_camel)(myX=Twin(1)),
    "dataclass alias": checked(int, Field(alias="x"))(x=1),
    "dataclass alias generator": checked(int, alias_generator=to_camel)(myX=1),
    "dataclass field": checked(int, Field(3, gt=0))(),
    "computed": Computed(price=1),
    "private": Private(price=1),
    "excluded": model(int, Field(0, exclude=True))(),
    "excluded factory": model(dt.datetime, Field(default_factory=lambda: NOON, exclude=True))(),
    "excluded secret": model(pydantic.SecretStr | None, Field(None, exclude=True))(),
    "excluded required": model(int, Field(exclude=True))(my_x=1),
    "excluded alias": model(int, Field(0, exclude=True, serialization_alias="x"), extra="forbid")(),
    "excluded invalid": model(int, Field(0, exclude=True, gt=0))(),
    "excluded if": model(int | None, Field(None, exclude_if=lambda value: value is None))(),
    "no extras": model(int, extra="allow")(my_x=1),
    "extras": model(int, extra="allow")(my_x=1, more=2),
    "strict": model(tuple[Color, ...], strict=True)(my_x=(Color.RED,)),
    "strict field": model(Annotated[set[uuid.UUID], Field(strict=True)])(my_x={uuid.UUID(int=1)}),
    "enum values": model(Color, use_enum_values=True)(my_x=Color.RED),
    "secret": model(pydantic.SecretStr)(my_x="a"),
    "revealed": model(Annotated[pydantic.SecretStr, PlainSerializer(reveal)])(my_x="a"),
    "serializer": model(Annotated[int, PlainSerializer(str, return_type=str)])(my_x=1),
    "json serializer": model(Annotated[int, PlainSerializer(str, return_type=str, when_used="json")])(my_x=1),
    "float serializer": model(Annotated[Decimal, PlainSerializer(float, return_type=float)])(my_x="0.5"),
    "lossy serializer": model(Annotated[str, PlainSerializer(lambda text: text[:1])])(my_x="ab"),
    "growing validator": model(Annotated[int, pydantic.AfterValidator(lambda number: number * 100)])(my_x=1),
    "untyped serializer": Untyped(at=NOON),
    "seconds serializer": Seconds(at=NOON),
    "model serializer": Text(price=1),
    "wrapping serializer": Stamped(price=1),
    "json field": model(pydantic.Json[list[int]])(my_x="[1]"),
    "skipped": model(pydantic.json_schema.SkipJsonSchema[int])(my_x=1),
    "skipped none": model(int | pydantic.json_schema.SkipJsonSchema[None], None)(),
    "base64": model(Annotated[bytes, Field(max_length=1)], ser_json_bytes="base64", val_json_bytes="base64")(
        my_x=b"\xff"
    ),
    "one-way base64": model(bytes, ser_json_bytes="base64")(my_x=b"a"),
    "base64 field": model(pydantic.Base64Bytes)(my_x=b"/w=="),
    "infinity": model(float, ser_json_inf_nan="strings")(my_x=float("inf")),
    "float timedelta": model(dt.timedelta, ser_json_timedelta="float")(my_x=1.5),
    "money": model(Decimal, Field(max_digits=5, decimal_places=2))(my_x="1.50"),
    "multiple": model(float, Field(multiple_of=0.1))(my_x=0.3),
    "url": model(pydantic.HttpUrl)(my_x="https://example.net"),
    "only naive": model(pydantic.NaiveDatetime)(my_x=NOON.replace(tzinfo=None)),
    "dataclass naive": checked(pydantic.NaiveDatetime)(NOON.replace(tzinfo=None)),
    "only aware": model(pydantic.AwareDatetime)(my_x=NOON),
    "discriminator": model(Opened | Closed, Field(discriminator="my_x"))(my_x=Closed()),
    "model default": model(Opened, Opened())(),
    "root": Numbers([1]),
    "generic": Box[int](item=1),
    "model subclass": IntBox(item=1),
    "struct subclass": IntCrate(1),
    "dataclass subclass": IntBag(1),
    "recursive model": Tree(children=[Tree()]),
    "recursive struct": Chain(Chain()),
    "rename": struct(int, rename="camel")(1),
    "kebab": struct(int, rename="kebab")(1),
    "omit": struct(int, 1, omit_defaults=True)(),
    "omit time": struct(dt.datetime, NOON, omit_defaults=True)(),
    "omit optional": struct(Decimal | None, Decimal(1), omit_defaults=True)(),
    "array": struct(int, 1, array_like=True, tag=True, omit_defaults=True)(),
    "int tag": struct(int, tag=1, tag_field="kind", forbid_unknown_fields=True)(1),
    "unset": struct(int | msgspec.UnsetType, msgspec.UNSET)(),
    "raw": struct(msgspec.Raw)(msgspec.Raw(b"1")),
    "meta": struct(Annotated[bytes, msgspec.Meta(max_length=1)])(b"a"),
    "meta naive": struct(Annotated[dt.datetime, msgspec.Meta(tz=False)])(NOON.replace(tzinfo=None)),
    "factory": data(uuid.UUID, dataclasses.field(default_factory=lambda: uuid.UUID(int=1)))(),
    "derived": Derived(1),
    "overwritten": assigned(Derived(1), total=5),
    "not in init": assigned(data(int, dataclasses.field(default=0, init=False))(), my_x=1),
    "not in checked init": assigned(checked(int, dataclasses.field(default=0, init=False))(), my_x=1),
    "init var": data(dataclasses.InitVar[int])(1),
    "checked init var": checked(dataclasses.InitVar[int])(1),
    "growing": Growing(1),
    "underscore": Hidden(1),
    "slots": data(int, slots=True, kw_only=True, frozen=True)(my_x=1),
}
for _name, (_form, _item) in FIELDS.items():
    for _kind in (model, checked, struct, data):
        with contextlib.suppress(pydantic.PydanticUserError):  # it knows no Structs
            EXAMPLES[f"{_name} in {_kind.__name__}"] = _kind(_form)(my_x=_item)
