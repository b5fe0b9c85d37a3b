"""Properties of MQTT topics and filters, and of the records that carry messages."""

from __future__ import annotations

import random

import pytest
from hypothesis import example, given, strategies as st
from paho.mqtt.client import topic_matches_sub

from chaos.fuzz.mqtt_rig import decode_all
from logcluster.core.mqtt import messages as m
from logcluster.core.mqtt.codec.packets import V5
from logcluster.core.mqtt.reasons import MqttError
from logcluster.core.mqtt.topics import LEVELS_MAX, TOPIC_BYTES_MAX, matches, name_problem, split_share
from logcluster.protocols.mqtt.core.encoding import encode_entry
from logcluster.protocols.mqtt.core.filter_tree import FilterTree

LEVELS = st.sampled_from((b"a", b"b", b"", b"$a"))
TOPICS = st.lists(LEVELS, min_size=1, max_size=3).map(b"/".join).filter(bool)
FILTERS = (
    st.tuples(st.lists(LEVELS | st.just(b"+"), max_size=3), st.sampled_from(([], [b"#"])))
    .map(lambda parts: b"/".join(parts[0] + parts[1]))
    .filter(bool)
)
HEADER_NAMES = st.text(max_size=3) | st.sampled_from([value for name, value in vars(m).items() if "_HEADER" in name])
HEADER_VALUES = st.none() | st.binary(max_size=3) | st.sampled_from((b"1", b"2", b"9" * 10, b"a/#", bytes(70_000)))


@given(st.sets(FILTERS, max_size=12), st.sets(FILTERS, max_size=6), st.lists(TOPICS, min_size=1, max_size=6))
def test_the_filter_tree_and_paho_agree_with_matching_one_by_one(
    kept: set[bytes], removed: set[bytes], topics: list[bytes]
) -> None:
    tree = FilterTree[bytes]()
    for one in sorted(kept | removed):
        assert split_share(one) == (None, one)
        tree.put(one, one)
    for one in sorted(removed - kept):
        tree.remove(one)
    for topic in topics:
        expected = [one for one in sorted(kept) if topic_matches_sub(one.decode(), topic.decode())]
        assert sorted(tree.match(topic)) == [one for one in sorted(kept) if matches(one, topic)] == expected
    for one in sorted(kept):
        tree.remove(one)
    assert not tree._root


@pytest.mark.parametrize(
    "text",
    [
        *(b"", b"a#", b"#/a", b"a/+b", b"\xff", b"$SYS/a", b"$share/g", b"$share//a", b"$share/+/a", b"$share/g/#/a"),
        b"$share/g/$SYS/#",
        pytest.param(b"/" * LEVELS_MAX, id="deep"),
        pytest.param(b"a" * (TOPIC_BYTES_MAX + 1), id="long"),
    ],
)
def test_what_is_neither_an_mqtt_filter_nor_a_name(text: bytes) -> None:
    assert name_problem(text) is not None
    with pytest.raises(MqttError):
        split_share(text)


@given(
    st.binary(max_size=3) | TOPICS,
    st.none() | st.binary(max_size=3),
    st.lists(st.tuples(HEADER_NAMES, HEADER_VALUES), max_size=5),
    st.integers(-(2**63), 2**63 - 1),
)
@example(b"a\n", b"", [], 0)
@example(b"a", b"", [("trace", b"line\nline"), ("\t", b""), (m.RESPONSE_TOPIC_HEADER, b"")], 0)
@example(b"a", b"", [("many", b"")] * (m.USER_PROPERTIES_MAX + 1), 0)
def test_any_record_with_a_valid_key_becomes_a_packet_that_a_strict_client_accepts(
    key: bytes, value: bytes | None, headers: m.Headers, timestamp_ms: int
) -> None:
    if name_problem(key) is None:
        message = m.read_record(key, value, headers, timestamp_ms)
        entry = m.make_entry(message.body, message.qos, retain=message.retain)
        assert (m.entry_qos(entry), m.entry_topic(entry)) == (message.qos, key)
        assert m.is_expired(entry, 2**63) == bool(message.expires_at_ms)
        (packet,) = decode_all(encode_entry(entry, 1, False, V5, 0), V5)
        assert packet[:3] == (key, value or b"", message.qos)


def test_the_filter_tree_splits_and_merges_long_common_prefixes() -> None:
    rng, tree = random.Random(1), FilterTree[None]()

    def levels(*choices: bytes) -> list[bytes]:
        return rng.choices([b"a"] * 5 + [b"", *choices], k=rng.randint(2, 7))

    for _ in range(2_000):
        tree.put(b"/".join(levels(b"+") + [b"#"] * rng.randint(0, 1)), None)
        if len(tree.values) > 12:
            tree.remove(rng.choice(list(tree.values)))
        topic = b"/".join(levels(b"$x"))
        assert sorted(tree.match(topic)) == sorted(one for one in tree.values if matches(one, topic))
