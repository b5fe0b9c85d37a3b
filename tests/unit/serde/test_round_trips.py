"""A value comes back equal and of its own class, or its type is refused when the codec is created.

Only a value beyond a documented limit may be refused later, when it is sent. None is changed.
"""

import dataclasses
import datetime as dt
import hashlib
import json
import uuid
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from hypothesis import HealthCheck, event, given, note, settings, strategies as st
from pydantic.alias_generators import to_camel
from support.typed_examples import EXAMPLES, NOON, Bag, Box, Color, Crate, Level, Mime, data, reveal, struct

from logcluster.codecs import codec_for
from logcluster.model.errors import InvalidConfig
from logcluster.schemas import Avro, JsonSchema

ALL = {codec_for, JsonSchema, Avro}
JSON = {codec_for, JsonSchema}
each_codec = pytest.mark.parametrize("codec_of", [codec_for, JsonSchema, Avro])
RELEASED = json.loads(Path(__file__).with_name("written_by_0_13_0.json").read_text())
"""A digest of the schema, and the payload, of each example that this release read back."""
BEYOND_LIMITS = {
    **dict.fromkeys(["large int", "large decimal", "precise decimal", "padded decimal"], (Avro,)),
    **dict.fromkeys(["naive", "aware time", "extras", "excluded invalid"], (Avro,)),
    **dict.fromkeys(["nan", "binary", "odd offset", "optional keys", "mixed keys", "not in checked init"], JSON),
    **dict.fromkeys(["flags", "infinity", "base64", "skipped none"], (JsonSchema,)),
    **dict.fromkeys(["growing validator", "growing", "overwritten"], ALL),
}
CONVERTED = {"lossy serializer": ALL}
"""Conversions that the manual describes or the application has asked for. Released programs rely on them."""
SUPPORTED = [
    *["computed", "excluded factory", "excluded secret", "serializer", "untyped serializer", "seconds serializer"],
    *["json field", "only naive", "only aware", "meta naive", "omit time", "dataclass field", "inner computed in data"],
]


def write(codec, value):
    return codec._payload(value) if hasattr(codec, "schema") else codec.encode(value)


def read(codec, payload):
    if isinstance(codec, Avro):
        return codec._build(codec._data.read(bytes(5) + payload))
    return getattr(codec, "_json", codec).decode(payload)


def exact(value):
    """Equal for values with the same classes and contents."""
    if isinstance(value, pydantic.BaseModel | msgspec.Struct) or dataclasses.is_dataclass(value):
        names = getattr(value, "__struct_fields__", None) or getattr(value, "__dataclass_fields__", None)
        items = [getattr(value, name, None) for name in names] if names else dict(value)
        return type(value), exact(items)
    if isinstance(value, dict | set | frozenset):
        return type(value), frozenset(map(exact, value.items() if isinstance(value, dict) else value))
    if isinstance(value, list | tuple):
        return type(value), tuple(map(exact, value))
    if isinstance(value, msgspec.Raw):
        return msgspec.Raw, bytes(value)
    return type(value), value if value == value and type(value).__hash__ else repr(value)


def lowered(found):
    """The result of `exact`, with all text in lower case."""
    if isinstance(found, tuple | frozenset):
        return type(found)(map(lowered, found))
    return found.lower() if type(found) is str else found


def outcome(codec_of, value, limited, converting=(), is_lowered=False):
    try:
        codec = codec_of(type(value))
    except InvalidConfig:
        return "type refused"
    try:
        payload = write(codec, value)
    except ValueError, TypeError:
        if codec_of not in limited:
            raise
        return "value refused"
    if codec_of in converting:
        assert write(codec, read(codec, payload)) == payload
        return "converted"
    if is_lowered:
        assert lowered(exact(read(codec, payload))) == lowered(exact(value))
        return "converted"
    assert exact(read(codec, payload)) == exact(value)
    return "equal"


@each_codec
def test_each_feature_alone(codec_of):
    for name, value in EXAMPLES.items():
        try:
            limited = BEYOND_LIMITS.get(name) or BEYOND_LIMITS.get(name.partition(" in ")[0], ())
            found = outcome(codec_of, value, limited, CONVERTED.get(name.partition(" in ")[0], ()))
            # The plain codec writes the payloads of JsonSchema.
            released = RELEASED.get(f"{'Avro' if codec_of is Avro else 'JsonSchema'}: {name}")
            if codec_of is JsonSchema and msgspec.__version__.startswith("0.22."):
                released = None  # it derives other JSON Schemas than the recorded release
            assert found == "equal" or not (released or name in SUPPORTED)
            if released and codec_of is not codec_for:
                codec = codec_of(type(value))
                assert hashlib.sha256(codec.schema.text.encode()).hexdigest()[:12] == released[0]
                assert exact(read(codec, bytes.fromhex(released[1]))) == exact(value)
        except Exception as error:
            error.add_note(f"example: {name}")
            raise


@pytest.mark.parametrize("unit", ["millis", "micros"])
def test_a_time_without_a_zone_is_refused_as_an_instant(unit):
    naive, timed = NOON.replace(tzinfo=None), data(dt.datetime)
    text = Avro(timed).schema.text.replace("micros", unit)
    optional = ["null", {"type": "long", "logicalType": f"timestamp-{unit}"}]
    for codec, value in (
        (Avro(timed), timed(naive)),
        (Avro(timed, schema=text), timed(naive)),
        (Avro(text), {"my_x": naive}),
        (Avro({"type": "array", "items": optional}), [None, naive]),
    ):
        with pytest.raises(ValueError, match="has no time zone"):
            write(codec, value)


def test_a_given_schema_may_round_times_but_nothing_else():
    timed, sparse = data(dt.datetime), struct(int, 1, omit_defaults=True)
    in_milliseconds = Avro(timed, schema=Avro(timed).schema.text.replace("micros", "millis"))
    assert write(in_milliseconds, timed(NOON.replace(microsecond=1)))
    with pytest.raises(ValueError, match="`my_x` would be read as another value"):
        write(Avro(sparse, schema=Avro(struct(int, 2)).schema.text), sparse())


@each_codec
def test_unequal_values_that_have_not_changed_are_sent(codec_of):
    repeated = dt.datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
    counting = {"__post_init__": lambda self: setattr(self, "my_x", self.my_x + 1)}
    uncompared = data(int, dataclasses.field(compare=False), namespace=counting, eq=False)
    for value in (data(dt.datetime)(repeated), uncompared(1)):
        assert write(codec_of(type(value)), value)


class Case(NamedTuple):
    form: Any
    values: st.SearchStrategy
    limited: Any = frozenset()
    """The codecs that may refuse one of the values."""
    is_lowered: bool = False
    """The application's own serializer writes some text in lower case."""


def serialized(form, function):
    """In a union, pydantic uses the first serializer that does not raise, so `function` must refuse other types."""
    return Annotated[form, pydantic.PlainSerializer(lambda value: function(value))]


LONGS, TEXTS = st.integers(-(2**63), 2**63 - 1), st.text(max_size=3)
ZONES = st.integers(-720, 720).map(lambda minutes: dt.timezone(dt.timedelta(minutes=minutes)))
AWARE = st.datetimes(dt.datetime(2, 1, 1), dt.datetime(9998, 1, 1), timezones=ZONES)  # noqa: DTZ001
KEYS = [
    Case(str, TEXTS),
    Case(int, LONGS),
    Case(uuid.UUID, st.uuids()),
    Case(dt.date, st.dates()),
    Case(bool, st.booleans()),
    *(Case(kind, st.sampled_from(kind)) for kind in (Color, Level, Mime)),
]
SCALARS = [
    *KEYS,
    Case(int, st.integers(-(2**80), 2**80), {Avro}),
    Case(float, st.floats(allow_nan=False, allow_infinity=False)),
    Case(float, st.floats(), JSON),
    Case(bytes, TEXTS.map(str.encode)),
    Case(bytes, st.binary(max_size=3), JSON),
    Case(Decimal, st.decimals(-(10**15), 10**15, places=9)),
    Case(Decimal, st.decimals(allow_nan=False, allow_infinity=False), {Avro}),
    Case(dt.datetime, AWARE),
    Case(dt.time, st.times()),
    Case(dt.time, st.times(timezones=ZONES), {Avro}),
    Case(Literal["a", 2], st.sampled_from(["a", 2])),
]
OF_PYDANTIC = [
    Case(pydantic.NaiveDatetime, st.datetimes()),
    Case(serialized(dt.datetime, dt.datetime.isoformat), AWARE),
    Case(serialized(uuid.UUID, uuid.UUID.__str__), st.uuids()),
    Case(serialized(str, str.lower), TEXTS, is_lowered=True),
    Case(serialized(pydantic.SecretStr, reveal), TEXTS.map(pydantic.SecretStr)),
    *(Case(type(EXAMPLES[name]), st.just(EXAMPLES[name])) for name in ("root", "recursive model", "serializer")),
]
NAIVE = Annotated[dt.datetime, msgspec.Meta(tz=False)]
OF_MSGSPEC = [
    Case(NAIVE, st.datetimes()),
    *(Case(type(EXAMPLES[name]), st.just(EXAMPLES[name])) for name in ("derived", "recursive struct", "omit time")),
]
SOMETIMES = st.sampled_from([False, False, False, True])


@st.composite
def forms(draw, is_pydantic, depth):
    shapes = ["scalar"] * 6 + ["list", "optional", "class"] * 2 + ["map", "keys", "set", "tuple", "union", "generic"]
    shape = draw(st.sampled_from(shapes)) if depth else "scalar"
    if shape == "scalar":
        return draw(st.sampled_from(SCALARS + (OF_PYDANTIC if is_pydantic else OF_MSGSPEC)))
    if shape == "class":
        return draw(classes(is_pydantic, depth - 1))
    key = draw(st.sampled_from(KEYS)) if shape in ("keys", "set", "tuple") else KEYS[0]
    if shape == "set":
        return Case(frozenset[key.form], st.frozensets(key.values, max_size=2))
    if shape == "union":
        members = draw(st.sampled_from([classes(is_pydantic, 0), forms(is_pydantic, 0)]))
        first, second = draw(members), draw(members)
        # msgspec refuses a union whose members are written alike, unless they have one class. Pydantic never does.
        is_ambiguous = is_pydantic or {first.form, second.form} == {NAIVE, dt.datetime}
        limited = ALL if is_ambiguous else first.limited | second.limited
        return Case(
            first.form | second.form, first.values | second.values, limited, first.is_lowered or second.is_lowered
        )
    form, values, *traits = draw(forms(is_pydantic, depth - 1))
    match shape:
        case "list":
            return Case(list[form], st.lists(values, max_size=2), *traits)
        case "optional":
            return Case(form | None, values | st.none(), *traits)
        case "tuple":
            return Case(tuple[key.form, form], st.tuples(key.values, values), *traits)
        case "generic":
            generic = (Box if is_pydantic else draw(st.sampled_from([Crate, Bag])))[form]
            return Case(generic, values.map(lambda item: generic(item=item)), *traits)
    return Case(dict[key.form, form], st.dictionaries(key.values, values, max_size=2), *traits)


@st.composite
def classes(draw, is_pydantic, depth):
    name = draw(st.sampled_from("ABCDEFGH"))
    fields = {f"field_{letter}": draw(forms(is_pydantic, depth)) for letter in "abc"[: draw(st.integers(1, 3))]}
    values, options = {key: case.values for key, case in fields.items()}, {key: {} for key in fields}
    for key, case in fields.items():
        if draw(st.booleans()):
            default = draw(case.values)
            is_constant = case in SCALARS and draw(st.booleans())
            options[key] = {"default": default} if is_constant else {"default_factory": constant(default)}
            values[key] |= st.just(default)
            if is_pydantic and draw(SOMETIMES):
                options[key]["exclude"], values[key] = True, st.just(default)
    make = pydantic_class if is_pydantic else draw(st.sampled_from([struct_class, data_class]))
    cls = make(draw, name, {key: (case.form, options[key]) for key, case in fields.items()})
    if draw(SOMETIMES):
        cls = type(cls)(name, (cls,), {"__module__": __name__})
    note(f"{make.__name__} {name}: {[(case.form, options[key]) for key, case in fields.items()]}")
    limited = frozenset().union(*(case.limited for case in fields.values()))
    is_lowered = any(case.is_lowered for case in fields.values())
    return Case(cls, st.fixed_dictionaries(values).map(lambda given: cls(**given)), limited, is_lowered)


def constant(value):
    return lambda: value


def pydantic_class(draw, name, fields):
    config = {"populate_by_name": True, "strict": draw(SOMETIMES), "extra": draw(st.sampled_from(["ignore", "forbid"]))}
    config["alias_generator"] = draw(st.sampled_from([None, to_camel]))
    namespace = {"__module__": __name__, "__annotations__": {key: form for key, (form, _) in fields.items()}}
    for key, (_, options) in fields.items():
        if draw(SOMETIMES):
            options[draw(st.sampled_from(["alias", "validation_alias", "serialization_alias"]))] = key.upper()
        namespace[key] = pydantic.Field(**options)
    if draw(SOMETIMES):
        namespace["total"] = pydantic.computed_field(property(lambda _: 1), return_type=int)
    note(config)
    if draw(SOMETIMES):
        return pydantic.dataclasses.dataclass(type(name, (), namespace), config=config, kw_only=True)
    return type(name, (pydantic.BaseModel,), namespace | {"model_config": config})


def struct_class(draw, name, fields):
    config = {option: draw(st.booleans()) for option in ("omit_defaults", "tag", "forbid_unknown_fields")}
    config |= {"array_like": draw(SOMETIMES), "rename": draw(st.sampled_from([None, "camel", "upper"]))}
    note(config)
    listed = [(key, form, msgspec.field(**options)) for key, (form, options) in fields.items()]
    return msgspec.defstruct(name, listed, kw_only=True, **config)


def data_class(draw, name, fields):
    listed = [(key, form, dataclasses.field(**options)) for key, (form, options) in fields.items()]
    return dataclasses.make_dataclass(name, listed, kw_only=True, slots=draw(st.booleans()))


@pytest.mark.filterwarnings("ignore:Default value .* is not JSON serializable")
@pytest.mark.parametrize("is_pydantic", [False, True])
@settings(max_examples=100, suppress_health_check=list(HealthCheck))
@given(drawn=st.data())
def test_generated_classes(is_pydantic, drawn):
    case = drawn.draw(classes(is_pydantic, 2).map(constant))()
    value = drawn.draw(case.values)
    for codec_of in (codec_for, JsonSchema, Avro):
        event(f"{codec_of.__name__}: {outcome(codec_of, value, case.limited, is_lowered=case.is_lowered)}")
