"""The exchanges, queues and bindings that exist throughout a run."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from logcluster.model.routing.entries import Binding, Exchange, Table

DEAD: Final = "dead"
"""The dead-letter exchange and its only queue. The routing key of a letter is the name of its source."""
EXPIRING: Final = "expiring"
GOVERNED: Final = "governed"
"""The queue whose policy changes. Each limit comes and goes with a dead-letter exchange, so nothing may be lost."""
PURGED: Final = "purged"
REBOUND: Final = "rebound"
"""The queue whose bindings change."""
UNROUTED: Final = "unrouted"
"""The queue whose dead-letter exchange does not exist, so that its letters are parked."""
DIRECT: Final = "direct"
TOPIC: Final = "topic"
FANOUT: Final = "fanout"
PRIORITY_MAX: Final = 3


def _dead_lettered(name: str) -> Table:
    return {"x-dead-letter-exchange": DEAD, "x-dead-letter-routing-key": name}


EXCHANGES: Final = (
    Exchange(name=DIRECT, type="direct"),
    Exchange(name=TOPIC, type="topic"),
    Exchange(name=FANOUT, type="fanout"),
    Exchange(name=DEAD, type="fanout"),
)
QUEUES: Final[Mapping[str, Table]] = {
    "plain": {},
    "retried": {"x-delivery-limit": 2, "x-single-active-consumer": True, **_dead_lettered("retried")},
    "urgent": {"x-max-priority": PRIORITY_MAX, **_dead_lettered("urgent")},
    "dropping": {"x-max-length": 5, **_dead_lettered("dropping")},
    "refusing": {"x-max-length": 10, "x-overflow": "reject-publish"},
    EXPIRING: {"x-message-ttl": 300, **_dead_lettered(EXPIRING)},
    GOVERNED: {},
    PURGED: {},
    REBOUND: {},
    UNROUTED: {"x-max-length": 5, "x-dead-letter-exchange": "missing"},
}
DEAD_ARGUMENTS: Final[tuple[Table, ...]] = ({}, {"x-max-length": 10, "x-overflow": "reject-publish"})
"""Each run has one of these. The limited queue fills up, so that letters wait in their sources during the faults."""
CONSUMED: Final = tuple(name for name in QUEUES if name not in (EXPIRING, GOVERNED))
"""The queues that have consumers during the faults."""
BINDINGS: Final = (
    Binding(source=DIRECT, destination="plain", routing_key="work"),
    Binding(source=DIRECT, destination="retried", routing_key="work"),
    Binding(source=DIRECT, destination="refusing", routing_key="scarce"),
    Binding(source=DIRECT, destination=GOVERNED, routing_key="scarce"),
    Binding(source=TOPIC, destination="urgent", routing_key="order.#"),
    Binding(source=TOPIC, destination="dropping", routing_key="*.new"),
    Binding(source=TOPIC, destination=EXPIRING, routing_key="offer.*"),
    Binding(source=TOPIC, destination=FANOUT, destination_type="exchange", routing_key="order.paid"),
    Binding(source=FANOUT, destination=PURGED),
    Binding(source=TOPIC, destination=UNROUTED, routing_key="offer.*"),
    Binding(source=DEAD, destination=DEAD),
)
ROUTES: Final[Mapping[tuple[str, str], frozenset[str]]] = {
    (DIRECT, "work"): frozenset({"plain", "retried"}),
    (DIRECT, "scarce"): frozenset({"refusing", GOVERNED}),
    (TOPIC, "order.new"): frozenset({"urgent", "dropping"}),
    (TOPIC, "order.paid"): frozenset({"urgent", PURGED}),
    (TOPIC, "offer.new"): frozenset({"dropping", EXPIRING, UNROUTED}),
    (FANOUT, "any"): frozenset({PURGED}),
    ("", "plain"): frozenset({"plain"}),
}
"""The durable queues that each exchange and routing key reach. Exclusive queues are also bound to `FANOUT`."""
