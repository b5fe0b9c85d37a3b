"""How the bytes of a record are shown, and how they pass through a form."""

from __future__ import annotations

import json
import re

import pytest
from hypothesis import given, strategies as st

from logcluster.apps.console.pages.messages.produce import fields_of
from logcluster.apps.console.records.displays import (
    HEX_SIZE_BYTES_MAX,
    TEXT_SIZE_BYTES_MAX,
    as_hex,
    as_json,
    as_text,
    is_binary,
    one_line,
)
from logcluster.apps.console.records.drafts import read_bytes, read_headers, write_bytes, write_headers
from logcluster.client.records import ConsumerRecord

DOCUMENTS = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text('ab "\\{'),
    lambda inner: st.lists(inner) | st.dictionaries(st.text("ab:,"), inner),
    max_leaves=8,
)
BYTES = st.binary(max_size=8) | st.text('a \t\r\n\0="é\u2028', max_size=8).map(str.encode)


def test_json_keeps_numbers_duplicate_keys_and_order() -> None:
    shown = as_json(b'{"z":12345678901234567890123,"a":1.10,"z":[1E400,-0,{}],"\\u00e9":"\\n"}')
    assert shown.is_complete
    assert re.sub(r"\s", "", shown.text) == '{"z":12345678901234567890123,"a":1.10,"z":[1E400,-0,{}],"é":"\\n"}'


def test_json_shows_printable_escapes_as_characters_and_text_stays_exact() -> None:
    data = rb'["\u6211\ud83d\ude00 x\/y \\u6211 \u00e9\u202E\u0022\u005c\u000a\ud83d"]'
    assert as_json(data).text.split("\n")[1] == r'  "我😀 x/y \\u6211 é\u202E\u0022\u005c\u000a\ud83d"'
    assert as_text(data).text == data.decode()


@given(st.lists(st.text(max_size=6), max_size=2))
def test_json_view_has_the_same_value(texts: list[str]) -> None:
    assert json.loads(as_json(json.dumps(texts).encode()).text) == texts


@given(st.lists(DOCUMENTS, max_size=3))
def test_json_is_indented_as_usual(document: object) -> None:
    assert as_json(json.dumps(document).encode()).text == json.dumps(document, indent=2)


@given(st.text('[]{}:,"1 ', max_size=9))
def test_only_valid_json_is_shown_as_json(text: str) -> None:
    try:
        is_valid = isinstance(json.loads(text), list | dict)
    except ValueError:
        is_valid = False
    assert (as_json(text.encode()) is not None) == is_valid


@pytest.mark.parametrize("data", [b"[1,]", b'{"a":1,}', b"[}", b"[]]", b"{}{}", b'{"a"}', b"{1:2}", b'["\xff"]', b"[1"])
def test_broken_json_is_not_shown_as_json(data: bytes) -> None:
    assert as_json(data) is None


def test_deep_and_large_json_is_bounded() -> None:
    assert as_json(b"[" * 5_000 + b"]" * 5_000).is_complete
    for data in [b"[" * 10**6 + b"]" * 10**6, b'["' + b"x" * 10**6 + b'"]', b"[" + b"1," * 50_000 + b"1]"]:
        shown = as_json(data)
        assert not shown.is_complete
        assert len(shown.text) < 10**6


def test_invisible_characters_become_visible() -> None:
    data = "a\r\n\t\x1b\u202eé".encode() + b"\xff"
    assert as_text(data).text == "a\\r\n\t\\x1b\\u202eé\\xff"
    assert one_line(data) == "a\\r\\n\\t\\x1b\\u202eé\\xff"
    assert as_json('["\u202e"]'.encode()).text == '[\n  "\\u202e"\n]'
    assert one_line("éaé".encode()[1:-1], is_start=False, is_end=False) == "…a…"
    assert (is_binary(data), is_binary(data[:-1]), is_binary("€".encode() * 1_000)) == (True, False, False)


def test_text_and_hex_are_bounded() -> None:
    assert as_hex(b"<a>\xff").text == f"00000000  {'3c 61 3e ff':48}  <a>."
    assert as_hex(bytes(HEX_SIZE_BYTES_MAX)).is_complete
    assert not as_hex(bytes(HEX_SIZE_BYTES_MAX + 1)).is_complete
    assert as_text(b"x" * 10**6) == ([("", "x" * TEXT_SIZE_BYTES_MAX)], False)
    binary = as_text(bytes(100_000))
    assert (binary.is_complete, len(binary.pieces) < 10_000) == (False, True)


def submitted(text: str, *, is_multiline: bool = True) -> str:
    """What a browser sends for a field with this text."""
    return re.sub(r"\r\n|\r|\n", "\r\n" if is_multiline else "", text).replace("\0", "\ufffd")


@given(BYTES, st.booleans())
def test_bytes_survive_a_form(data: bytes, is_multiline: bool) -> None:
    text, encoding = write_bytes(data, is_multiline=is_multiline)
    assert read_bytes(submitted(text, is_multiline=is_multiline), encoding) == data


def test_text_with_either_line_break_stays_editable() -> None:
    encodings = [write_bytes(data, is_multiline=True)[1] for data in (b"a\nb", b"a\r\nb", b"a\r\nb\n")]
    assert encodings == ["text", "crlf", "base64"]


@given(st.lists(st.tuples(st.text('a ="\n\0é', max_size=3), st.none() | BYTES), max_size=3))
def test_headers_survive_a_form(headers: list[tuple[str, bytes | None]]) -> None:
    text, encoding = write_headers(headers)
    assert read_headers(submitted(text), encoding) == headers


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("a=YQ==\nname: value", "Line 2 is not name=value"),
        ("=x", "Line 1 is not"),
        ('"open=x', "Line 1 is not"),
        ('"\\ud800"=', "Line 1 is not"),
        ("a=?", "Line 1: This is not valid base64"),
        ("a\n" * 1_001, "at most 1,000"),
    ],
    ids=lambda text: text[:12],
)
def test_malformed_headers_are_explained(text: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        read_headers(text, "base64")


def test_a_copy_keeps_the_partition_of_its_original() -> None:
    assert fields_of(ConsumerRecord("t", 7, 0, 1, b"k", b"v", [])).text("partition") == "7"
