"""DescribeClientQuotas and AlterClientQuotas: translates between Kafka's quota entities and ours."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from logcluster.broker.requests.admin import AdminRequests
from logcluster.broker.requests.rights import RightsRequests
from logcluster.core.controller.rights_requests import AlterQuotas, QuotaChange
from logcluster.model.caller import Caller
from logcluster.model.errors import InvalidRequest, LogClusterError
from logcluster.model.rights import QuotaKey
from logcluster.protocols.kafka.codec.costs import CHANGE_COST
from logcluster.protocols.kafka.codec.messages import MessageApi
from logcluster.protocols.kafka.errors import error_fields
from logcluster.protocols.kafka.principals import name_from_kafka, name_to_kafka
from logcluster.protocols.kafka.requests import Request, Served

DESCRIBE_CLIENT_QUOTAS: Final = MessageApi("DescribeClientQuotas", (0, 1))
ALTER_CLIENT_QUOTAS: Final = MessageApi("AlterClientQuotas", (0, 1))
USER, CLIENT_ID, ADDRESS = "user", "client-id", "ip"
TYPES: Final = {USER: "user", CLIENT_ID: "client_id", ADDRESS: "address"}
"""What a quota can be for: Kafka's name, and the field of `QuotaKey`."""
EXACTLY, DEFAULT, SPECIFIED = range(3)
"""How a filter names: by name, those without a quota of their own, or any."""


class ClientQuotaRequests:
    """Handles Kafka's client quota requests.

    Args:
        changes: sends changes to the active controller.
        rights: reads the current quotas.
    """

    def __init__(self, changes: AdminRequests, rights: RightsRequests) -> None:
        self._changes = changes
        self._rights = rights

    def served(self) -> tuple[Served, ...]:
        """What is answered here."""
        return DESCRIBE_CLIENT_QUOTAS.served(self.describe), ALTER_CLIENT_QUOTAS.served_to(self.alter)

    async def describe(self, request: Any, caller: Caller) -> Any:
        """The quotas that a filter matches."""
        wanted = _filter(request.components)
        entry = DESCRIBE_CLIENT_QUOTAS.response.EntryData
        entries: list[Any] = []
        for key, quotas in self._rights.quotas(caller).items():
            entity = entity_of(key)
            if entity and _matches(entity, wanted, is_strict=request.strict):
                entries.append(
                    entry(
                        entity=[entry.EntityData(entity_type=kind, entity_name=name) for kind, name in entity.items()],
                        values=[entry.ValueData(key=name, value=value) for name, value in quotas.items()],
                    )
                )
        return DESCRIBE_CLIENT_QUOTAS.response(**error_fields(None), entries=entries)

    async def alter(self, message: Any, request: Request) -> Any:
        """Set and remove quotas; one that cannot be harms those of no other."""
        entry = ALTER_CLIENT_QUOTAS.response.EntryData
        entries: list[Any] = []
        for asked in message.entries:
            await request.turns.begin(CHANGE_COST)
            error: LogClusterError | None = None
            try:
                key = key_of([(one.entity_type, one.entity_name) for one in asked.entity])
                changes = tuple(QuotaChange(key, one.key, None if one.remove else one.value) for one in asked.ops)
                await self._changes.change(
                    request.caller, AlterQuotas(changes=changes, validate_only=message.validate_only)
                )
            except LogClusterError as refusal:
                error = refusal
            entity = [
                entry.EntityData(entity_type=one.entity_type, entity_name=one.entity_name) for one in asked.entity
            ]
            entries.append(entry(**error_fields(error), entity=entity))
        return ALTER_CLIENT_QUOTAS.response(entries=entries)


def key_of(entity: Sequence[tuple[str, str | None]]) -> QuotaKey:
    """Whom a quota is for.

    Raises:
        InvalidRequest: nothing can be so.
    """
    fields: dict[str, str] = {}
    for kind, name in entity:
        if kind not in TYPES or TYPES[kind] in fields or name == "":
            raise InvalidRequest(
                f"invalid quota entity {kind} {name!r}: the entity must be a user, a client-id, both, or an ip"
            )
        fields[TYPES[kind]] = "" if name is None else name_from_kafka(name) if kind == USER else name
    return QuotaKey(**fields)


def entity_of(key: QuotaKey) -> Mapping[str, str | None]:
    """A quota key as Kafka's entity, by type. A name of None is the default entity."""
    if key.topic_prefix is not None:
        return {}
    entity: dict[str, str | None] = {}
    for kind, field in TYPES.items():
        name = getattr(key, field)
        if name is not None:
            entity[kind] = (name_to_kafka(name) if kind == USER else name) or None
    return entity


def _filter(components: Sequence[Any]) -> dict[str, tuple[int, str | None]]:
    """How each type has to be named.

    Raises:
        InvalidRequest: there is no such type or way, or one stands twice.
    """
    wanted: dict[str, tuple[int, str | None]] = {}
    for one in components:
        if one.entity_type not in TYPES or one.entity_type in wanted:
            raise InvalidRequest(f"unknown or duplicate entity type {one.entity_type!r} in the filter")
        if one.match_type not in (EXACTLY, DEFAULT, SPECIFIED) or (one.match is None) is (one.match_type == EXACTLY):
            raise InvalidRequest(f"invalid match type or name for entity type {one.entity_type}")
        wanted[one.entity_type] = one.match_type, one.match
    return wanted


def _matches(
    entity: Mapping[str, str | None], wanted: Mapping[str, tuple[int, str | None]], *, is_strict: bool
) -> bool:
    if is_strict and len(entity) != len(wanted):
        return False
    return all(
        kind in entity and (how == SPECIFIED or entity[kind] == (name if how == EXACTLY else None))
        for kind, (how, name) in wanted.items()
    )
