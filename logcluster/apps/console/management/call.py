"""One request to the management API, and its response."""

from __future__ import annotations

import json
from dataclasses import dataclass
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from starlette.responses import Response

from logcluster.apps.console.fields import Fields, InvalidInput
from logcluster.apps.routing.rabbitmq_items import Item
from logcluster.core.catalog.policies import DEFAULT_QUEUE_TYPE
from logcluster.model.json_limits import json_excess
from logcluster.model.routing.entries import DEFAULT_VIRTUAL_HOST

if TYPE_CHECKING:
    from logcluster.apps.console.management.statistics import Statistics
    from logcluster.client.admin.cluster import Admin
    from logcluster.client.admin.rights import CallerFacts
    from logcluster.client.admin.routing import DefinitionListing

Row: TypeAlias = dict[str, Any]
"""An object with RabbitMQ's field names."""
VALUES_MAX: Final = 100_000
"""Of a body; more than the headers of a message can have."""
DEPTH_MAX: Final = 100


class Refusal(InvalidInput):
    """An error for which RabbitMQ has a name of its own."""

    def __init__(self, name: str, reason: str, status: int = HTTPStatus.BAD_REQUEST) -> None:
        super().__init__(reason, status=status)
        self.name = name


def not_found(reason: str = "Not Found") -> Refusal:
    return Refusal("Object Not Found", reason, HTTPStatus.NOT_FOUND)


def hidden(consequence: str) -> Refusal:
    """The error for an answer that would mislead, because the user may not see everything."""
    return Refusal("not_authorised", f"ACLs hide entries from this user, so {consequence}", HTTPStatus.UNAUTHORIZED)


def respond(document: object, status: int = HTTPStatus.OK) -> Response:
    return Response(json.dumps(document, separators=(",", ":")), status, media_type="application/json")


def done(*, is_created: bool = False) -> Response:
    return Response(status_code=HTTPStatus.CREATED if is_created else HTTPStatus.NO_CONTENT)


def node_name(broker_id: int) -> str:
    return f"logcluster@broker-{broker_id}"


@dataclass(slots=True, kw_only=True)
class Call:
    """What a handler works with."""

    admin: Admin
    caller: CallerFacts
    statistics: Statistics
    query: Fields
    data: bytes
    reason: str
    """The `X-Reason` header."""
    is_partial: bool = False
    """Whether ACLs hid a part of what the handler has read."""

    def measured(self, values_max: int) -> bytes:
        """The body, if it is safe to parse."""
        if excess := json_excess(self.data, values_max=values_max, depth_max=DEPTH_MAX):
            raise InvalidInput(f"the request has {excess}")
        return self.data

    def body(self, *required: str, values_max: int = VALUES_MAX) -> Item:
        """Parse the body. An empty one is an empty object."""
        try:
            values = json.loads(self.measured(values_max) or b"{}")
        except ValueError:
            values = None
        if not isinstance(values, dict):
            raise InvalidInput("not_json")
        if missing := [key for key in required if values.get(key) is None]:
            raise InvalidInput(f"the request lacks {', '.join(missing)}")
        return Item("the request", values)

    async def definitions(
        self, vhost: str | None, *, name: str | None = None, with_bindings: bool = False
    ) -> DefinitionListing:
        """Read the catalog, and check that the virtual host exists."""
        found = await self.admin.routing.definitions(vhost, with_bindings=with_bindings, name=name or None)
        self.is_partial |= found.is_partial
        if vhost not in (None, DEFAULT_VIRTUAL_HOST, *found.virtual_hosts) and not found.is_partial:
            raise not_found()
        return found

    def absent(self) -> Refusal:
        """The error for an entry that was not listed. Tools would take status 404 as proof that it is gone."""
        return hidden("this one may exist") if self.is_partial else not_found()


def hosts_of(found: DefinitionListing, vhost: str | None = None) -> list[str]:
    """The selected virtual host, or else all. The default one exists even if the catalog does not list it."""
    return sorted({DEFAULT_VIRTUAL_HOST, *found.virtual_hosts}) if vhost is None else [vhost]


def metadata_of(found: DefinitionListing, vhost: str | None = None) -> dict[str, Row]:
    """The metadata of the selected virtual host, or else of all. A default queue type that may be hidden is None."""
    types = {
        one.virtual_host: one.definition[DEFAULT_QUEUE_TYPE] for one in found.policies if one.apply_to == "virtual_host"
    }
    otherwise = None if found.is_partial else "classic"
    return {
        name: {"description": "", "tags": [], "default_queue_type": types.get(name, otherwise)}
        for name in hosts_of(found, vhost)
    }


def integer(body: Item, key: str, *, low: int = 0, high: int = 2**63 - 1) -> int:
    """Read a whole number, which rabbitmqadmin sends as a string."""
    return Fields([(key, str(body.values.get(key, "")))]).required_integer(key, low=low, high=high)
