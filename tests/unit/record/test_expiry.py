"""When a record expires, from its headers and from its bytes."""

import pytest

from logcluster.model.header_names import EXPIRES_AT_HEADER
from logcluster.record.builder import build_batch
from logcluster.record.expiry import expiry_header, expiry_of, expiry_of_raw, may_expire
from logcluster.record.header import HEADER_SIZE_BYTES
from logcluster.record.varint import read_varint

NAME = EXPIRES_AT_HEADER.encode()


def raw(*records):
    """Where each record of a batch stands."""
    data = build_batch([(5_000 + n, key, value, headers) for n, (key, value, headers) in enumerate(records)])
    data = data[HEADER_SIZE_BYTES:]
    places, position = [], 0
    while position < len(data):
        length, body = read_varint(data, position)
        places.append((position, body + length))
        position = body + length
    return data, places


@pytest.mark.parametrize(
    ("headers", "expected"),
    [
        ([], None),
        ([("a", b"1"), ("b", None)], None),
        ([expiry_header(1_790_000_000_123)], 1_790_000_000_123),
        ([("a", b"x" * 200), expiry_header(7), ("b", None)], 7),
        ([expiry_header(7), expiry_header(9)], 9),
        ([(EXPIRES_AT_HEADER, None)], None),
        ([(EXPIRES_AT_HEADER, b"-5")], None),
        ([(EXPIRES_AT_HEADER, b"tomorrow")], None),
        ([(EXPIRES_AT_HEADER, b"9" * 4_000)], None),
        ([(EXPIRES_AT_HEADER + "s", b"5")], None),
    ],
)
def test_bytes_and_headers_say_the_same(headers, expected):
    assert expiry_of(headers) == expected
    data, places = raw((b"k", b"v", []), (None, None, headers), (b"k" * 300, b"v" * 70_000, headers))
    assert [expiry_of_raw(data, *place) for place in places] == [None, expected, expected]
    assert may_expire(data) or expected is None


def test_the_name_elsewhere_in_a_record_means_nothing():
    value = NAME + b"\x02\x35"
    data, places = raw((NAME, value, [("a", value)]), (b"k", value, [expiry_header(5)]))
    assert may_expire(data)
    assert [expiry_of_raw(data, *place) for place in places] == [None, 5]
