"""The search for retained messages finds exactly the matching topics, and skips the rest."""

from bisect import bisect_left

from hypothesis import given, strategies as st

from logcluster.core.mqtt.topics import matches
from logcluster.protocols.mqtt.core.retained import search

# "!" sorts before "/" and "0" right after it, which is where skipping can go wrong.
LEVELS = st.sampled_from([b"", b"a", b"a!", b"a0", b"b", b"$x", b"%"])
TOPICS = st.lists(LEVELS, min_size=1, max_size=4).map(b"/".join).filter(bool)
FILTERS = st.builds(
    lambda levels, ending: b"/".join(levels + ending),
    st.lists(LEVELS | st.just(b"+"), max_size=3),
    st.sampled_from([[], [b"#"]]),
).filter(bool)


def find_all(topics, topic_filter, cost_max):
    def scan(start):
        return ((topic, b"value") for topic in topics[bisect_left(topics, start) :])

    found, start, cost = [], b"", 0
    while start is not None:
        page = search(scan, topic_filter, start, cost_max=cost_max, size_bytes_max=1 << 20)
        found += [topic for topic, _ in page.found]
        start, cost = page.resume_at, cost + page.cost
    return found, cost


@given(st.sets(TOPICS, max_size=60).map(sorted), FILTERS, st.sampled_from([1, 25, 10_000]))
def test_pages_of_retained_messages_hold_exactly_the_matching_topics(topics, topic_filter, cost_max):
    assert find_all(topics, topic_filter, cost_max)[0] == [topic for topic in topics if matches(topic_filter, topic)]


def test_a_search_for_retained_messages_skips_the_subtrees_that_cannot_match():
    topics = sorted(b"site%d/device%d/status" % (site, device) for site in range(3) for device in range(1_000))
    found, cost = find_all(topics, b"+/device7/#", 10_000)
    assert len(found) == 3
    assert cost < 300
