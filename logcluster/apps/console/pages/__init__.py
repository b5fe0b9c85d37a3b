"""The console's pages, one module for each area."""

from __future__ import annotations

from importlib import import_module
from typing import Final

from logcluster.apps.console.routing import PageRoute

_AREAS: Final[tuple[str, ...]] = (
    # The cluster
    "overview",
    "brokers",
    "standby",
    # Topics
    "topics",
    "schedules",
    "transactions",
    "schemas",
    # Records
    "messages",
    # Groups
    "groups",
    # Queues
    "queues",
    "dead_letters",
    "queue_policy",
    # AMQP
    "amqp",
    "catalog",
    "connection_closing",
    # MQTT
    "mqtt",
    # Access control
    "users",
    "acls",
    "quotas",
)
ROUTES: Final[list[PageRoute]] = [route for area in _AREAS for route in import_module(f"{__name__}.{area}").routes]
