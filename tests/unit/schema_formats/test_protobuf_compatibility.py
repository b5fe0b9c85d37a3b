"""Protobuf: which changes a reader survives, and what the messages say."""

from __future__ import annotations

import pytest

from logcluster.schemas.formats import parse_schema

# The body of a message in the writer and in the reader, and part of the message, or None if they are compatible.
PROTO3 = [
    ("int32 a = 1;", "string b = 2;", None),
    ("int32 a = 1;", "int32 b = 1;", None),
    ("int32 a = 1; bool b = 2;", "int64 a = 1; E b = 2; enum E { A = 0; }", None),
    ("int64 a = 1;", "int32 a = 1;", "the reader's int32 cannot read the writer's int64"),
    ("int32 a = 1;", "uint64 a = 1;", "the reader's uint64 cannot read the writer's int32"),
    ("uint32 a = 1;", "bool a = 1;", "the reader's bool cannot read"),
    ("fixed32 a = 1;", "sfixed32 a = 1;", "the reader's sfixed32 cannot read"),
    ("map<int64, bool> a = 1;", "map<int32, bool> a = 1;", "the reader's map<int32, bool> cannot read"),
    ("repeated string a = 1;", "string a = 1;", "the reader keeps only one of the writer's repeated values"),
    ("sint32 a = 1; fixed32 b = 2; string c = 3;", "sint64 a = 1; fixed32 b = 2; bytes c = 3;", None),
    ("int32 a = 1;", "sint32 a = 1;", "field a = 1: the reader's sint32 cannot read the writer's int32"),
    ("float a = 1;", "double a = 1;", "the reader's double cannot read the writer's float"),
    ("fixed32 a = 1;", "fixed64 a = 1;", "cannot read"),
    ("bytes a = 1; message N {}", "N a = 1; message N {}", ".N cannot read the writer's bytes"),
    ("N a = 1; message N {} message O {}", "O a = 1; message N {} message O {}", ".O cannot read the writer's message"),
    ("enum E { A = 0; B = 1; } E a = 1;", "enum F { C = 0; } F a = 1;", None),
    ("message N {} message O {}", "message P {} message O {} message N {}", None),
    ("message N {}", "", ".N: the reader lacks this message"),
    ("message N { N n = 1; int32 a = 2; }", "message N { N n = 1; string a = 2; }", ".N, field a = 2: "),
    ("map<int32, string> a = 1; map<int32, bool> c = 2;", "map<int64, bytes> b = 1;", None),
    ("map<string, int32> a = 1;", "map<string, float> a = 1;", "the reader's map<string, float> cannot read"),
    ("map<int32, bool> a = 1;", "repeated N a = 1; message N { int32 key = 1; bool value = 2; }", "writer's map<"),
    ("int32 a = 1; optional int32 b = 2;", "optional int32 a = 1; int32 b = 2;", None),
    ("string a = 1; bytes b = 2;", "repeated string a = 1; optional bytes b = 2;", None),
    ("int32 a = 1;", "repeated int32 a = 1;", None),
    ("repeated int32 a = 1;", "int32 a = 1;", "the reader's number is singular, but the writer's is repeated"),
    ("optional int32 a = 1;", "repeated int32 a = 1;", "the reader's number is repeated, but the writer's is optional"),
    ("int32 a = 1;", "oneof o { int32 a = 1; bool b = 2; }", None),
    ("oneof o { int32 a = 1; }", "oneof o { int32 a = 1; bool b = 2; }", None),
    ("oneof o { int32 a = 1; bool b = 2; }", "oneof p { int32 a = 1; bool b = 2; }", None),
    ("oneof o { int32 a = 1; bool b = 2; }", "int32 a = 1; bool b = 2;", None),
    ("oneof o { int32 a = 1; }", "oneof p { string a = 1; }", "cannot read"),
    ("oneof o { int32 a = 1; bool b = 2; }", "oneof o { int32 a = 1; }", "in the writer's oneof o, but not in"),
    ("int32 a = 1; bool b = 2;", "oneof o { int32 a = 1; bool b = 2; }", "only one of the fields a, b"),
    ("oneof o { int32 a = 1; } bool b = 2;", "oneof o { int32 a = 1; bool b = 2; }", "only one of the fields a, b"),
    ("oneof o { bool a = 1; } oneof p { bool b = 2; }", "oneof o { bool a = 1; bool b = 2; }", "only one of"),
]
PROTO2 = [
    ("", "required int32 a = 1;", "the reader requires this field"),
    ("optional string a = 1;", "required string a = 1;", "the reader requires this field"),
    ("required int32 a = 1;", "", "the writer requires this field"),
    ("required string a = 1;", "optional string a = 1;", None),
    ("required int32 a = 1;", "optional int32 a = 1;", "the reader's number is optional"),
    ("optional int32 a = 1 [default = 1];", "optional int32 a = 1 [default = 2];", None),
    ("optional group G = 1 {}", "optional G g = 1; message G {}", "the writer's group"),
    ("optional group G = 1 { optional bool a = 1; }", "optional group G = 1 { optional float a = 1; }", "float"),
]


@pytest.fixture(scope="module")
def findings():
    """Compare all cases of one syntax in one pair of files, because each file costs a run of protoc."""
    found = {}
    for syntax, cases in (("proto3", PROTO3), ("proto2", PROTO2)):
        writer, reader = (
            parse_schema(
                "PROTOBUF",
                f'syntax = "{syntax}";' + "".join(f"message M{n}_ {{ {case[side]} }}" for n, case in enumerate(cases)),
            )
            for side in (0, 1)
        )
        messages = reader.incompatibilities(writer)
        for n, case in enumerate(cases):
            found[case] = [message for message in messages if message.startswith(f"message M{n}_")]
    return found


@pytest.mark.parametrize("case", PROTO3 + PROTO2, ids=lambda case: f"{case[0]} -> {case[1]}")
def test_a_change_of_a_message(findings, case):
    if case[2] is None:
        assert findings[case] == []
    else:
        (message,) = findings[case]
        assert case[2] in message


def test_the_package_must_stay():
    old, new = (parse_schema("PROTOBUF", f"package {name}; message M {{ optional M m = 1; }}") for name in "ab")
    assert new.incompatibilities(old) == ["the package is b in the reader and a in the writer"]


def test_the_messages_of_references_are_compared_where_they_are_used():
    def order(kind):
        item = f"message Item {{ optional {kind} id = 1; }} message Unused {{ optional {kind} id = 1; }}"
        references = {"item.proto": parse_schema("PROTOBUF", item)}
        return parse_schema(
            "PROTOBUF", 'import "item.proto"; message Order { map<int32, Item> items = 1; }', references
        )

    assert order("string").incompatibilities(order("int32")) == [
        "message Item, field id = 1: the reader's string cannot read the writer's int32"
    ]
