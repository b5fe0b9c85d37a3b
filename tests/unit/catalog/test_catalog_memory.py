"""The estimate that the catalog's shares rely on, compared with real memory."""

import tracemalloc

import pytest

from logcluster.config.pools import PoolsSection
from logcluster.core.catalog import rules
from logcluster.core.catalog.cloud_entries import CloudEntry
from logcluster.core.catalog.records import VirtualHost, key_of
from logcluster.core.catalog.sizes import memory_of
from logcluster.core.catalog.state import CatalogState
from logcluster.core.catalog.view import RoutingView
from logcluster.model.cloud.queues import CloudAttributes
from logcluster.model.routing.entries import Binding, Exchange
from logcluster.wire.catalog_records import decode_entry, encode_entry

SHAPES = {
    "exchange": lambda name: Exchange(name=name),
    "binding": lambda name: Binding(source="amq.direct", destination=name, routing_key=name),
    "words": lambda name: Binding(source="amq.topic", destination="q", routing_key=name + "." * 100),
    "tables": lambda name: Exchange(name=name, arguments={"a": [{"": {}}] * 40}),
    "headers": lambda name: Binding(source="amq.match", destination=name, arguments={f"k{n}": "vv" for n in range(40)}),
    "wide": lambda name: Exchange(name=name, arguments={"a": "\U0001f600" + "x" * 5_000}),
    "tags": lambda name: CloudEntry(
        name=name, topic_id=name.encode(), attributes=CloudAttributes(), tags={f"k{n}": "v" * 99 for n in range(20)}
    ),
}


@pytest.mark.parametrize("shape", SHAPES)
def test_the_estimate_is_close_to_the_memory_on_the_coordinator(shape):
    entries = [SHAPES[shape](f"entry-{number:010}") for number in range(40)]
    state, view, stored, replicated = CatalogState(), RoutingView(), {}, {}
    tracemalloc.start()
    try:
        for entry in entries:
            stored[key_of(entry)], replicated[key_of(entry)] = encode_entry(entry), encode_entry(entry)
        for key, value in stored.items():
            state.put(key, decode_entry(value), "ann")
            view.add(key, decode_entry(value))
        real_bytes = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert 0.75 < state.memory_bytes / real_bytes < 2


def test_one_user_reaches_its_share_long_before_the_limit_on_entries():
    assert PoolsSection().definitions_bytes_max // 2 // memory_of(VirtualHost("")) < rules.ENTRIES_MAX // 4
