"""What the forms for AMQP entries share: their fields, their suggestions and the pages that they lead to."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Final

from starlette.responses import Response

from logcluster.apps.console.context import Context, Outcome
from logcluster.apps.console.fields import Fields, InvalidInput
from logcluster.apps.routing.entries import EntryKey
from logcluster.apps.routing.requests import read_definitions
from logcluster.apps.routing.table_text import table_from_lines
from logcluster.core.catalog.validation import PREDECLARED
from logcluster.model.errors import InvalidRequest, NotFound, VirtualHostNotFound
from logcluster.model.routing.entries import DEFAULT_VIRTUAL_HOST, Definitions, FieldValue

if TYPE_CHECKING:
    from logcluster.client.admin.routing import DefinitionListing

LISTING_TIMEOUT_MS: Final = 10_000
SUGGESTIONS_MAX: Final = 1_000


def host_of(fields: Fields) -> str:
    return fields.raw("vhost") or DEFAULT_VIRTUAL_HOST


def sent_name(ctx: Context, field: str, offered: str) -> str:
    """The name in a field that was filled with `offered`. Browsers drop line breaks, which would name another entry."""
    sent = ctx.form.raw(field)
    return offered if sent == offered.replace("\r", "").replace("\n", "") else sent


def sent_host(ctx: Context) -> str:
    return sent_name(ctx, "vhost", host_of(ctx.query)) or DEFAULT_VIRTUAL_HOST


def table_in(fields: Fields, name: str) -> dict[str, FieldValue]:
    """Read a field of arguments or headers."""
    try:
        return table_from_lines(fields.raw(name))
    except InvalidRequest as error:
        hint = "write one KEY=VALUE per line, or one JSON object"
        raise InvalidInput(f"cannot read the {name}: {error.message}", hint=hint, field=name) from None


async def read_host(ctx: Context, virtual_host: str) -> DefinitionListing:
    """The entries of a virtual host, without bindings. A cluster without users would create a misspelled one."""
    try:
        return await read_definitions(ctx.client.admin.routing, virtual_host, with_bindings=False)
    except VirtualHostNotFound as error:
        raise InvalidInput(error.message, hint="create it first, under Virtual hosts", field="vhost") from None


def absent(key: EntryKey, found: DefinitionListing) -> NotFound:
    return NotFound(f"{key} does not exist" + (", or you may not see it" if found.is_partial else ""))


def entry_url(ctx: Context, key: EntryKey) -> str:
    """The page of an exchange or a queue."""
    return ctx.url("exchanges" if key.kind == "exchange" else "amqp-queues", key.virtual_host, key.name)


async def render_form(ctx: Context, template: str, fields: Fields, outcome: Outcome[Any], **values: object) -> Response:
    """Show a form that suggests existing names. It works without them, so that a failure keeps what was typed."""
    listing = await ctx.attempt(ctx.client.admin.routing.definitions(with_bindings=False), timeout_ms=3_000)
    found, host = listing.value or Definitions(), host_of(fields)
    exchanges = [*(one.name for one in found.exchanges if one.virtual_host == host), *PREDECLARED]
    return ctx.render(
        template,
        status=outcome.status,
        error=outcome.error,
        fields=fields,
        host=host,
        hosts=_suggestions([DEFAULT_VIRTUAL_HOST, *found.virtual_hosts]),
        exchanges=_suggestions(exchanges),
        queues=_suggestions(one.name for one in found.queues if one.virtual_host == host),
        **values,
    )


def _suggestions(names: Iterable[str]) -> list[str]:
    return sorted(set(names) - {""})[:SUGGESTIONS_MAX]
