"""Avro defaults are values of their type, and what a producer accepts can be read."""

import datetime as dt
import uuid
from dataclasses import make_dataclass
from decimal import Decimal
from typing import Literal

import pytest
from support.mock_registry import bound, completed

from logcluster.schemas import Avro

DECIMAL = {"type": "bytes", "logicalType": "decimal", "precision": 5, "scale": 2}
MILLIS = {"type": "long", "logicalType": "timestamp-millis"}
UUID = {"type": "string", "logicalType": "uuid"}
EPOCH = dt.datetime(1970, 1, 1, tzinfo=dt.UTC)


def record(*fields, name="R"):
    described = [dict(zip(("name", "type", "default"), one, strict=False)) for one in fields]
    return {"type": "record", "name": name, "fields": described}


async def read(reader, writer, value):
    return await completed(bound(reader).decode, await completed(bound(writer).encode, value))


@pytest.mark.parametrize(
    ("kind", "default", "expected"),
    [
        (DECIMAL, "\xff", Decimal("-0.01")),
        (DECIMAL | {"type": "fixed", "name": "F", "size": 3}, "\0\1\0", Decimal("2.56")),
        (MILLIS, 0, EPOCH),
        ({"type": "int", "logicalType": "date"}, 1, dt.date(1970, 1, 2)),
        ({"type": "long", "logicalType": "time-micros"}, 1, dt.time(microsecond=1)),
        (UUID, str(uuid.UUID(int=1)), uuid.UUID(int=1)),
        ({"type": "long", "logicalType": "unknown"}, 1, 1),
        ("bytes", "", b""),
        ("double", "Infinity", float("inf")),
        (["bytes", "string"], "\xff", b"\xff"),
        (["null", MILLIS], 0, EPOCH),
        (["double", "null"], None, None),
        ({"type": "array", "items": MILLIS}, [0], [EPOCH]),
        ({"type": "map", "values": "bytes"}, {"k": "\xff"}, {"k": b"\xff"}),
        (record(("t", MILLIS), ("b", "bytes", "x"), name="n.Inner"), {"t": 0}, {"t": EPOCH, "b": b"x"}),
    ],
    ids=lambda value: str(value)[:40],
)
@pytest.mark.parametrize("is_in_array", [False, True])
async def test_a_default_is_converted_when_read_and_written(registry, kind, default, expected, is_in_array):
    def codec(*fields):
        schema = record(("a", "int"), *fields)
        return Avro(["null", {"type": "array", "items": schema}] if is_in_array else schema, registry=registry)

    new = codec(("d", kind, default))
    for writer in (codec(), new):
        found = await read(new, writer, [{"a": 1}] if is_in_array else {"a": 1})
        assert repr((found[0] if is_in_array else found)["d"]) == repr(expected)


async def test_a_class_gets_a_converted_default(registry):
    cls = make_dataclass("R", [("d", Decimal)])
    reader = Avro(cls, schema=record(("d", DECIMAL, "\0")), registry=registry)
    assert await read(reader, Avro(record(), registry=registry), {}) == cls(Decimal(0))


async def test_an_invalid_default_does_not_prevent_other_values(registry):
    codec = Avro(record(("u", UUID, ""), ("n", "int", "x"), ("r", ["R", "null"], {})), registry=registry)
    value = {"u": uuid.UUID(int=1), "n": 1, "r": None}
    assert await read(codec, codec, value) == value


@pytest.mark.parametrize(
    ("annotation", "kind", "value"),
    [
        (uuid.UUID, None, "x"),
        (dt.datetime, None, 5),
        (Literal["a"], None, "b"),
        (int, "double", 1),
        (None, UUID, "x"),
        (None, MILLIS, 2**62),
    ],
    ids=str,
)
def test_a_value_that_would_not_be_read_back_is_refused(registry, annotation, kind, value):
    schema = kind and record(("x", kind))
    cls = annotation and make_dataclass("R", [("x", annotation)])
    codec = Avro(cls, schema=schema, registry=registry) if cls else Avro(schema, registry=registry)
    # Some releases of fastavro reject the UUID themselves.
    with pytest.raises(ValueError, match=r"could not be read|badly formed hexadecimal UUID|expected uuid"):
        bound(codec).encode(cls(value) if cls else {"x": value})
