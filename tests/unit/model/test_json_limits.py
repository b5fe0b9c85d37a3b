"""JSON is measured as a parser would see it, without the memory that a parser needs."""

import json

import pytest
from hypothesis import given, strategies as st
from support.allocations import allocating_less_than

from logcluster.model import json_limits
from logcluster.model.json_limits import json_excess

TEXTS = st.text('"\\[]{},: é', max_size=6)
DOCUMENTS = st.recursive(
    st.none() | st.integers() | TEXTS, lambda inner: st.lists(inner, max_size=4) | st.dictionaries(TEXTS, inner)
)


def size_of(value):
    """The values within a document, and its depth."""
    if not isinstance(value, list | dict):
        return 0, 0
    sizes = [size_of(item) for item in (value.values() if isinstance(value, dict) else value)]
    return sum(1 + count for count, _ in sizes), 1 + max((depth for _, depth in sizes), default=0)


@given(DOCUMENTS, st.sampled_from([None, 1]), st.sampled_from(["utf-8", "utf-16", "utf-32-be"]))
def test_the_limits_are_exact(document, indent, encoding):
    data = json.dumps(document, indent=indent, ensure_ascii=False).encode(encoding)
    count, depth = size_of(document)
    assert json_excess(data, values_max=count, depth_max=depth) is None
    if count:
        assert json_excess(data, values_max=count - 1, depth_max=depth) == f"more than {count - 1} values"
        assert json_excess(data, values_max=count, depth_max=depth - 1) == f"more than {depth - 1} levels of nesting"


@pytest.mark.parametrize("size_bytes", range(1, 9))
def test_a_string_may_span_chunks(monkeypatch, size_bytes):
    monkeypatch.setattr(json_limits, "_CHUNK_SIZE_BYTES", size_bytes)
    text = json.dumps({'[,"\\': ["\\", '",[[', [1]]})
    assert json_excess(text, values_max=5, depth_max=3) is None
    assert json_excess(text, values_max=4, depth_max=3)
    assert json_excess(text, values_max=5, depth_max=2)


@pytest.mark.parametrize("piece", [b"[],", b"[", b"{}", b"1,", b'"",', b'"",[', b'"a":1,'])
def test_a_vast_document_is_refused_in_little_memory(piece):
    data = b"[" + piece * 2_000_000
    with allocating_less_than(4 << 20):
        assert json_excess(data, values_max=10_000, depth_max=100)
