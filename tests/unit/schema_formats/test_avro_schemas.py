"""Avro: canonical text, references, invalid schemas and schema resolution."""

from __future__ import annotations

import io
import json

import fastavro
import pytest

from logcluster.schemas.formats import InvalidSchema, check_compatibility, parse_schema, versions_to_check


def avro(document, **references):
    return parse_schema("AVRO", json.dumps(document), references)


def record(name="R", /, *fields, **attributes):
    return {"type": "record", "name": name, "fields": list(fields), **attributes}


def field(name, kind, **attributes):
    return {"name": name, "type": kind, **attributes}


def enum(*symbols, **attributes):
    return {"type": "enum", "name": "E", "symbols": list(symbols), **attributes}


def fixed(size):
    return {"type": "fixed", "name": "F", "size": size}


def decimal(scale):
    return {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": scale}


def logical(name, kind="long"):
    return {"type": kind, "logicalType": name}


def linked(value):
    return record("Node", field("next", ["null", "Node"]), field("value", value))


def test_spelling_does_not_change_the_canonical_text():
    fields = [{"type": {"type": "int"}, "name": "a", "order": "ascending"}, field("b", ["null", "x.R"])]
    one = avro({"fields": fields, "name": "x.R", "type": "record"})
    other = avro(record("R", field("a", "int"), field("b", ["null", "R"]), namespace="x"))
    assert one.text == other.text == parse_schema("AVRO", one.text).text
    assert one.text == (
        '{"type":"record","name":"R","namespace":"x","fields":'
        '[{"name":"a","type":"int"},{"name":"b","type":["null","R"]}]}'
    )
    assert one.name == "x.R"
    assert avro({"type": "string"}).text == '"string"'


def test_docs_defaults_and_custom_attributes_are_kept_and_normalizing_sorts_them():
    one = avro(record("R", field("a", decimal(2), doc="é", default="", z=1, y={"b": 1, "a": 2}), aliases=["B", "A"]))
    other = avro(record("R", field("a", decimal(2), y={"a": 2, "b": 1}, z=1, default="", doc="é"), aliases=["A", "B"]))
    assert one.text != other.text
    assert one.normalized == other.normalized == parse_schema("AVRO", one.normalized).text
    assert json.loads(one.text)["fields"][0] == field("a", decimal(2), doc="é", default="", z=1, y={"b": 1, "a": 2})


def test_named_types_come_from_direct_and_indirect_references():
    color = avro(enum("RED", namespace="c"))
    item = avro(record("i.Item", field("color", "c.E")), color=color)
    order = avro(record("o.Order", field("a", "i.Item"), field("b", "i.Item"), field("c", "c.E")), item=item)
    assert "RED" not in order.text
    value = {"a": {"color": "RED"}, "b": {"color": "RED"}, "c": "RED"}
    data = io.BytesIO()
    fastavro.schemaless_writer(data, order.for_fastavro()[0], value)
    assert fastavro.schemaless_reader(io.BytesIO(data.getvalue()), order.for_fastavro()[0]) == value


def test_the_same_text_with_a_changed_reference_is_compared():
    old, new = (avro(["null", "Item"], item=avro(record("Item", field("n", kind)))) for kind in ("long", "int"))
    assert old.incompatibilities(new) == []
    assert new.incompatibilities(old) == ["the value.n: the reader's type int cannot read the writer's type long"]


def test_a_type_of_a_reference_cannot_be_redefined():
    with pytest.raises(InvalidSchema, match="a reference defines the type E differently"):
        avro(enum("A"), e=avro(enum("B")))


@pytest.mark.parametrize(
    ("document", "message"),
    [
        (5, "a type is a name"),
        ({}, '"type" is missing'),
        ({"type": ["int"]}, "must be the name of a type"),
        ({"type": "array"}, '"items" is missing'),
        ({"type": "record", "name": "R"}, '"fields" is missing'),
        (record("R", field("a", "Other")), 'record R, field a: the type "Other" is unknown'),
        (record("R", field("a", "int"), field("a", "int")), "the field a occurs 2 times"),
        (record("R", field("a-b", "int")), "not a valid name"),
        (record("R", field("a", record("R"))), "already defined"),
        (record("R", field("a", "int", aliases="b")), "array of strings"),
        (record("R", field("a", "int", order="up")), "ascending"),
        (record("1R"), "not a valid name"),
        (record("int"), "already defined"),
        (["int", {"type": "int", "logicalType": "date"}], "the union branch int occurs 2 times"),
        (["int", ["long"]], "another union"),
        (enum("A", "A"), "the symbol A occurs"),
        (enum("A", default="B"), "not one of the symbols"),
        (enum("é"), "only ASCII"),
        (record(namespace="n" * 999), "more than 1,000 characters"),
        (fixed(-1), '"size" must be'),
        ({"type": "Other", "__fastavro_parsed": True, "__named_schemas": {}}, "unknown"),
    ],
)
def test_an_invalid_schema_is_refused(document, message):
    with pytest.raises(InvalidSchema, match=message):
        avro(document)


@pytest.mark.parametrize(
    ("writer", "reader"),
    [
        ("int", "long"),
        ("long", "float"),
        ("float", "double"),
        ("string", "bytes"),
        ("bytes", "string"),
        ("int", ["null", "long"]),
        (["int", "long"], "double"),
        (["int", "null"], ["null", "string", "int"]),
        (record("R", field("a", "int")), record()),
        (record(), record("R", field("a", ["null", "int"], default=None))),
        (record(), record("R", field("a", ["null", "int"], default=1))),
        (record(), record("R", field("a", record("S", field("b", "double")), default={"b": 1}))),
        (record("R", field("a", "int")), record("R", field("b", "int", aliases=["a"]))),
        (record("x.R"), record("y.R")),
        (record("x.Old"), record("y.New", aliases=["x.Old"])),
        (record("x.Old"), record("x.New", aliases=["Old"])),  # Apache's checker misses a relative alias
        (record(type="error"), record(type="error", doc="d")),  # and raises for this type
        (record("my-host.R"), record("my-host.R", doc="d")),
        (enum("A"), enum("B", "A")),
        (enum("A", "B"), enum("A", default="A")),
        (linked("int"), linked("long")),
        ("long", {"type": "long", "logicalType": "timestamp-millis"}),
        ("long", {"type": "long", "logicalType": "custom"}),
        (decimal(2), decimal(2) | {"precision": 12}),
    ],
)
def test_compatible_changes(writer, reader):
    assert avro(reader).incompatibilities(avro(writer)) == []


@pytest.mark.parametrize(
    ("writer", "reader", "message"),
    [
        ("long", "int", "the value: the reader's type int cannot read the writer's type long"),
        (["null", "int"], "int", "the writer's type null"),
        (["null", "int"], ["null", "string"], "union has no branch for the writer's type int"),
        (record(), record("R", field("a", ["null", "int"])), "R.a: the writer lacks this field"),
        (record(), record("R", field("a", enum("A", default="A"))), "R.a: the writer lacks this field"),
        (record(), record("R", field("a", "string", default=None)), "default null is not a value of its type string"),
        (record("A"), record("B"), "add the alias A to the reader"),
        (record("x.Old"), record("y.New", aliases=["Old"]), "add the alias x.Old"),
        (enum("A", "B", default="A"), enum("A"), "lacks the writer's symbols B"),
        (decimal(2), decimal(3), "the reader's decimal with scale 3 would change the writer's decimal with scale 2"),
        (fixed(4) | decimal(2) | {"type": "fixed"}, fixed(4) | decimal(3) | {"type": "fixed"}, "with scale 3"),
        (logical("timestamp-millis"), ["null", logical("timestamp-micros")], "reader's timestamp-micros would change"),
        (logical("timestamp-micros"), logical("local-timestamp-micros"), "the writer's timestamp-micros"),
        (logical("date", "int"), logical("timestamp-millis"), "the writer's date"),
        (fixed(4), fixed(8), "8 bytes in the reader and 4 in the writer"),
        ({"type": "map", "values": "long"}, {"type": "map", "values": "int"}, "the value{}: "),
        ({"type": "array", "items": linked("long")}, {"type": "array", "items": linked("int")}, "the value[].value: "),
    ],
)
def test_incompatible_changes(writer, reader, message):
    (found,) = avro(reader).incompatibilities(avro(writer))
    assert message in found


def test_a_result_that_assumed_a_failed_recursion_is_not_reused():
    def node(name, link, value):
        return record(name, field("link", ["null", link]), field("value", value))

    writer = node("w.Node", record("Link", field("back", "w.Node")), "long")
    reader = [node("a.Node", record("Link", field("back", "a.Node")), "int"), node("b.Node", "a.Link", "long")]
    assert avro(reader).incompatibilities(avro(writer))


def test_every_incompatible_field_is_named():
    old, new = (avro(record("R", field("a", kind), field("b", kind))) for kind in ("long", "int"))
    assert [message[:3] for message in new.incompatibilities(old)] == ["R.a", "R.b"]


@pytest.mark.parametrize(
    ("level", "accepted"),
    [
        ("NONE", "int long float double string"),
        ("BACKWARD", "long float double"),
        ("BACKWARD_TRANSITIVE", "float double"),
        ("FORWARD", "int long"),
        ("FORWARD_TRANSITIVE", "int"),
        ("FULL", "long"),
        ("FULL_TRANSITIVE", ""),
    ],
)
def test_levels(level, accepted):
    earlier = {7: avro("long"), 1: avro("float"), 2: avro("int")}
    kinds = ("int", "long", "float", "double", "string")
    assert [kind for kind in kinds if not check_compatibility(level, avro(kind), earlier)] == accepted.split()
    assert check_compatibility(level, avro("int"), {}) == []


def test_a_level_names_the_version_and_the_direction():
    backward, forward = check_compatibility("FULL", avro("string"), {3: avro("int")})
    assert backward.startswith("the new schema (reader) cannot read data of version 3 (writer): ")
    assert forward.startswith("version 3 (reader) cannot read data of the new schema (writer): ")


def test_an_unknown_level_is_refused():
    with pytest.raises(ValueError, match="is not one of NONE, BACKWARD"):
        versions_to_check("backward", [1])


@pytest.mark.parametrize(
    ("written", "read", "message"),
    [
        ("ab", {"b": "a"}, "R.b: the field matches the writer's fields b and a; remove an alias"),
        ("ab", {"c": "ab"}, "R.c: the field matches the writer's fields a and b; remove an alias"),
        ("ab", {"a": "", "b": "a"}, "R.b: the field matches the writer's fields b and a; remove an alias"),
        ("a", {"a": "", "b": "a"}, "R.b: the writer's field a also matches the reader's field a; remove an alias"),
        ("a", {"b": "a", "c": "a"}, "R.c: the writer's field a also matches the reader's field b; remove an alias"),
        ("a", {"a": "a"}, None),
        ("b", {"c": "ab"}, None),
    ],
)
def test_aliases_must_pair_fields_one_to_one(written, read, message):
    writer = record("R", *(field(name, "int") for name in written))
    reader = record("R", *(field(name, "int", aliases=list(aliases)) for name, aliases in read.items()))
    assert avro(reader).incompatibilities(avro(writer)) == ([message] if message else [])


def test_comments_are_dropped_but_not_from_strings():
    text = '/* "licence\n[ **/ {"type": "int", // it\'s "\r"doc": "http://a/*b*/\\"//"} // end'
    assert parse_schema("AVRO", text).text == '{"type":"int","doc":"http://a/*b*/\\"//"}'


@pytest.mark.parametrize(
    ("text", "position"),
    [("/* a\nb */ }", "line 2, column 6"), ('"int" /* open', "line 1, column 7"), ("[1/**/2]", "line 1, column 7")],
)
def test_an_error_near_a_comment_has_its_position(text, position):
    with pytest.raises(InvalidSchema, match=f"not valid JSON: {position}:"):
        parse_schema("AVRO", text)


def test_a_type_is_defined_where_it_is_first_used():
    forward = avro(record("R", field("a", "E"), field("b", enum("A"))))
    assert forward.text == avro(record("R", field("a", enum("A")), field("b", "E"))).text


def test_forward_references_do_not_bypass_the_checks_of_records():
    with pytest.raises(InvalidSchema, match="always contains itself"):
        avro([record("A", field("b", "B")), record("B", field("a", "A"))])
    chain = [record(f"R{n}", field("next", ["null", f"R{(n + 1) % 1_500}"])) for n in range(1_500)]
    with pytest.raises(InvalidSchema, match="nested more than 100 levels"):
        avro(chain)


def test_a_reused_type_without_a_namespace_is_compared():
    def schema(last):
        bare = enum("A", namespace="")
        return avro(record("n.R", field("a", bare), field("b", enum("B")), field("c", last)))

    (found,) = schema("E").incompatibilities(schema(".E"))
    assert found == "R.c: the reader's enum n.E has no default and lacks the writer's symbols A"
