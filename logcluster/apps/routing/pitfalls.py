"""Finds what is valid in a policy or a declaration, but probably not what its author wants. Pure."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from logcluster.core.catalog.policies import FOREIGN_KEYS
from logcluster.core.catalog.validation import ALTERNATE_EXCHANGE, PREDECLARED
from logcluster.model.routing.entries import Policy, Table

if TYPE_CHECKING:
    from logcluster.client.admin.routing import DefinitionListing

_TARGET_KEYS: Final = ("dead-letter-exchange", "x-dead-letter-exchange", ALTERNATE_EXCHANGE)


def unmatched_types(policy: Policy) -> list[str]:
    """Name the queue types that the policy's keys exclude."""
    return [
        f"as in RabbitMQ, a policy with {min(foreign)} matches no {kind} queue"
        for kind, keys in FOREIGN_KEYS.items()
        if policy.apply_to in ("all", "queues", f"{kind}_queues") and (foreign := keys.intersection(policy.definition))
    ]


def missing_targets(table: Table, listing: DefinitionListing) -> list[str]:
    """Name the exchanges that a definition or arguments send messages to, and that the virtual host lacks."""
    exchanges = (None, *PREDECLARED, *(exchange.name for exchange in listing.exchanges))
    return [
        f"exchange {target!r} does not exist, so the messages for it are "
        + ("dropped" if key == ALTERNATE_EXCHANGE else "parked in a dead-letter topic")
        for key in _TARGET_KEYS
        if not listing.is_partial and (target := table.get(key)) not in exchanges
    ]
