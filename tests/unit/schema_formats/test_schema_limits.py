"""The limits on schemas and comparisons, and input that no format accepts."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from logcluster.schemas.formats import InvalidSchema, MissingExtra, limits, parse_schema

DRAFT2020 = {"$schema": "https://json-schema.org/draft/2020-12/schema"}


def parse(schema_type, document, references=None):
    return parse_schema(schema_type, json.dumps(document), references)


def chain(length, link, last=True):
    """A JSON Schema in which `link` leads from each definition to the next."""
    definitions = {f"d{n}": link({"$ref": f"#/definitions/d{n + 1}"}) for n in range(length)}
    return {"$ref": "#/definitions/d0", "definitions": definitions | {f"d{length}": last}}


def record(name, *types):
    return {"type": "record", "name": name, "fields": [{"name": f"f{n}", "type": kind} for n, kind in enumerate(types)]}


@pytest.mark.parametrize("schema_type", ["AVRO", "JSON", "PROTOBUF"])
@pytest.mark.parametrize(
    ("text", "message"),
    [(" ", "empty"), ("é" * 500_001, "1,000,002 bytes, and the limit is 1,000,000"), ('"\ud800"', "surrogate")],
    ids=["empty", "large", "surrogate"],
)
def test_text_that_no_format_accepts(schema_type, text, message):
    with pytest.raises(InvalidSchema, match=message):
        parse_schema(schema_type, text)


@pytest.mark.parametrize("schema_type", ["AVRO", "JSON"])
@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("[" * 100_000, "more than 100 levels of nesting"),
        ('{\n"a" 1}', "line 2, column 5"),
        ('"' + '\\"' * 400_000, "not valid JSON"),
        ('{"a": "\\ud800"}', "surrogate"),
        ('{"a": NaN}', "finite"),
        ('{"a": 1e999}', "finite"),
        ('{"a": ' + "9" * 5000 + "}", "finite"),
    ],
    ids=range(7),
)
def test_bad_json(schema_type, text, message):
    with pytest.raises(InvalidSchema, match=message) as raised:
        parse_schema(schema_type, text)
    assert len(str(raised.value).encode()) < 1000


def test_the_deepest_schemas_are_parsed_and_compared():
    for schema_type, wrap, types in (
        ("AVRO", lambda inner: {"type": "array", "items": inner}, ("long", "int")),
        ("JSON", lambda inner: {"items": inner}, ("number", "integer")),
    ):
        wide, narrow = ({"type": kind, "title": "[" * 200} for kind in types)
        for _ in range(limits.JSON_NESTING_MAX - 1):
            wide, narrow = wrap(wide), wrap(narrow)
        reader = parse(schema_type, wide)
        assert reader.normalized
        assert reader.incompatibilities(parse(schema_type, narrow)) == []


def test_types_do_not_mix():
    with pytest.raises(InvalidSchema, match="'XML' is not one of AVRO, JSON, PROTOBUF"):
        parse("XML", {})
    with pytest.raises(InvalidSchema, match="the reference 'a' has the type JSON, not AVRO"):
        parse("AVRO", "int", {"a": parse("JSON", {})})
    assert parse("AVRO", {"type": "string"}).incompatibilities(parse("JSON", {"type": "string"})) == [
        "the reader's schema type is AVRO, but the writer's is JSON"
    ]


def test_indirect_references_count_towards_the_limits():
    leaf = parse("AVRO", "int")
    middle = parse("AVRO", "int", {str(n): leaf for n in range(limits.REFERENCES_MAX)})
    with pytest.raises(InvalidSchema, match="more than 200 direct and indirect references"):
        parse("AVRO", "int", {"middle": middle})
    large = parse("JSON", {"title": "a" * 900_000})
    with pytest.raises(InvalidSchema, match="the limit is 4,000,000"):
        parse("JSON", {}, dict.fromkeys("abcde", large))


def test_avro_references_count_towards_the_nesting():
    parsed = parse("AVRO", record("R0"))
    with pytest.raises(InvalidSchema, match="with its references, the schema is nested more than 100"):
        for n in range(1, 40):
            parsed = parse("AVRO", record(f"R{n}", f"R{n - 1}"), {f"R{n - 1}": parsed})


def test_an_avro_record_that_a_decoder_would_build_without_end_is_refused():
    with pytest.raises(InvalidSchema, match="record R always contains itself"):
        parse("AVRO", record("R", record("S", "R")))
    with pytest.raises(InvalidSchema, match="more than 100,000 fields"):
        parse("AVRO", [record("R0"), *(record(f"R{n + 1}", f"R{n}", f"R{n}") for n in range(40))])
    with pytest.raises(InvalidSchema, match="records are nested more than 100 levels"):
        parse("AVRO", [record("R0"), *(record(f"R{n + 1}", f"R{n}") for n in range(200))])


def test_patterns_that_can_backtrack_cost_more_steps(monkeypatch):
    monkeypatch.setattr(limits, "COMPARISON_STEPS_MAX", 5000)
    writer = parse("JSON", {"enum": [f"a{n}" for n in range(20)]})
    assert parse("JSON", {"pattern": "^(?:a)"}).incompatibilities(writer) == []
    assert "steps" in parse("JSON", {"pattern": "^(?=a)"}).incompatibilities(writer)[0]


def test_the_canonical_text_must_fit_too():
    with pytest.raises(InvalidSchema, match="the canonical text of the schema has"):
        parse_schema("JSON", '{"title": "' + "a" * 999_000 + '", "examples": [' + "1e15," * 100 + "1]}")


@pytest.mark.parametrize(
    ("document", "message"),
    [
        (chain(40, lambda ref: {"anyOf": [ref, ref]}), "more than 10,000 subschemas apply to one value"),
        (chain(2000, lambda ref: ref), "more than 100 levels nest"),
        ({"anyOf": [{"pattern": str(n)} for n in range(501)]}, "more than 500 patterns"),
        ({"patternProperties": {"a" * 2001: True}}, "more than 2,000 characters"),
        ({"anyOf": [{"pattern": f"\\p{{L}}{{30}}{n}"} for n in range(500)]}, "too large once compiled"),
        ({"properties": dict.fromkeys(map(str, range(50_000)), True)}, "more than 50,000 subschemas"),
        (DRAFT2020 | {"$defs": {f"a{n}": {"$dynamicAnchor": f"a{n}"} for n in range(33)}}, "32 dynamic anchors"),
    ],
    ids=range(7),
)
def test_a_json_schema_that_is_expensive_to_apply_is_refused(document, message):
    with pytest.raises(InvalidSchema, match=message):
        parse("JSON", document)


def test_nested_targets_count_each_time_they_are_copied():
    nested = {"const": "a" * 900_000}
    for _ in range(5):
        nested = {"items": nested}
    references = [{"$ref": "#" + "/items" * depth} for depth in range(1, 6)]
    with pytest.raises(InvalidSchema, match="more than 4,000,000 bytes"):
        parse("JSON", nested | {"anyOf": references})


def test_shared_types_are_compared_once():
    def avro(leaf):
        schema = record("R0", leaf)
        for n in range(1, 30):
            schema = record(f"R{n}", schema, ["null", f"R{n - 1}"], ["null", f"R{n - 1}"])
        return parse("AVRO", schema)

    def json_schema(leaf):
        return parse("JSON", chain(30, lambda ref: {"properties": {"a": ref, "b": ref}}, {"type": leaf}))

    assert avro("long").incompatibilities(avro("int")) == []
    assert len(avro("int").incompatibilities(avro("long"))) == 1
    assert json_schema("number").incompatibilities(json_schema("integer")) == []
    *listed, last = json_schema("integer").incompatibilities(json_schema("number"))
    assert (len(listed), last) == (50, "only the first 50 incompatibilities are listed")


def test_a_comparison_that_takes_too_many_steps_is_an_incompatibility(monkeypatch):
    monkeypatch.setattr(limits, "COMPARISON_STEPS_MAX", 5000)
    choices = {"allOf": [{"anyOf": [{"minLength": n}, {"maxLength": n}]} for n in range(60)]}
    (message,) = parse("JSON", {"title": "a", "minLength": 0}).incompatibilities(parse("JSON", choices))
    assert "more than 5,000 steps" in message
    union = [record(f"R{n}") for n in range(200)]
    (message,) = parse("AVRO", union).incompatibilities(parse("AVRO", union[::-1]))
    assert "more than 5,000 steps" in message


@pytest.mark.parametrize(
    "link",
    [
        lambda ref: {"items": ref},
        lambda ref: {"patternProperties": {"a": ref}},
        lambda ref: {"contains": {"anyOf": [ref]}},
        lambda ref: {"dependencies": {"a": {"additionalProperties": ref}}},
    ],
)
def test_a_comparison_that_goes_too_deep_is_an_incompatibility(link):
    old, new = (parse("JSON", chain(300, link, {"type": kind})) for kind in ("integer", "number"))
    assert "more than 100 levels deep" in new.incompatibilities(old)[-1]


def test_a_missing_library_names_its_extra(monkeypatch):
    old, new = parse("AVRO", "int"), parse("AVRO", "long")
    for name in ("avro_compatibility", "json_schema"):
        monkeypatch.delitem(sys.modules, f"logcluster.schemas.formats.{name}", raising=False)
    for name in ("avro.compatibility", "jsonschema_rs"):
        monkeypatch.setitem(sys.modules, name, None)
    with pytest.raises(MissingExtra, match=r"logcluster\[registry\]"):
        new.incompatibilities(old)
    with pytest.raises(MissingExtra, match=r"logcluster\[schemas\]"):
        parse("JSON", {})


def test_importing_the_package_loads_no_library():
    program = "import sys, logcluster.schemas.formats; print({'avro', 'fastavro', 'jsonschema_rs'} & set(sys.modules))"
    assert subprocess.run([sys.executable, "-c", program], capture_output=True, text=True).stdout == "set()\n"
