"""Metrics of the AMQP listener."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol, get_args

from logcluster.broker.catalog.ports import Catalog
from logcluster.broker.relay.ports import Outcome
from logcluster.node.metrics.exposition import Sink, Source
from logcluster.node.metrics.node_sources import ClientServer


class AmqpTotals(Protocol):
    """The counts of the AMQP listener."""

    channels: int
    consumers: int
    published: int
    confirmed: int
    nacked: int
    dropped: int
    returned: int
    delivered: int

    @property
    def settled(self) -> Mapping[str, int]: ...

    @property
    def errors(self) -> Mapping[int, int]: ...


def amqp_source(ports: ClientServer, totals: AmqpTotals, catalog: Catalog) -> Source:
    """Connections, messages and errors, and the size of this broker's view of the catalog."""
    version, entries = -1, dict[str, int]()

    def collect(sink: Sink) -> None:
        nonlocal version, entries
        statistics = ports.statistics()
        sink.put("logcluster_amqp_connections", statistics["connections"])
        sink.put("logcluster_amqp_connections_max", ports.connections_max)
        sink.put("logcluster_amqp_connections_total", statistics["connections_total"])
        sink.put("logcluster_amqp_connections_refused_total", statistics["connections_refused"])
        sink.put("logcluster_amqp_channels", totals.channels)
        sink.put("logcluster_amqp_consumers", totals.consumers)
        for event in ("published", "confirmed", "nacked", "dropped", "returned", "delivered"):
            sink.put("logcluster_amqp_messages_total", getattr(totals, event), event)
        for outcome in get_args(Outcome):
            sink.put("logcluster_amqp_settlements_total", totals.settled.get(outcome, 0), outcome)
        for code, count in totals.errors.items():
            sink.put("logcluster_amqp_errors_total", count, str(int(code)))
        if catalog.view.version != version:
            version, found = catalog.view.version, catalog.view.definitions()
            kinds = ("virtual_hosts", "exchanges", "queues", "bindings")
            entries = {kind.removesuffix("s"): len(getattr(found, kind)) for kind in kinds}
        for kind, count in entries.items():
            sink.put("logcluster_amqp_catalog_entries", count, kind)

    return collect
