"""Closes an AMQP connection."""

from __future__ import annotations

from starlette.responses import Response

from logcluster.apps.console.context import Context, Outcome
from logcluster.apps.console.routing import Routes
from logcluster.model.errors import BrokerNotAvailable, NotFound
from logcluster.model.routing.entries import ConnectionDescription

routes = Routes()


@routes.get("/connections/{broker_id:int}/{connection_id:int}/{connected_ms:int}/close")
async def closing_form(ctx: Context, **path: int) -> Response:
    return _form(ctx, await _find(ctx, **path), Outcome())


@routes.post("/connections/{broker_id:int}/{connection_id:int}/{connected_ms:int}/close")
async def close(ctx: Context, **path: int) -> Response:
    one = await _find(ctx, **path)
    call = ctx.client.admin.routing.close_connection(one.broker_id, one.connection_id, reason=ctx.form.text("reason"))
    if (outcome := await ctx.attempt(call)).error:
        return _form(ctx, one, outcome)
    return ctx.redirect(ctx.url("connections"), notice=f"Closed connection {one.broker_id}:{one.connection_id}.")


def _form(ctx: Context, connection: ConnectionDescription, outcome: Outcome[None]) -> Response:
    return ctx.render("amqp/close.html", status=outcome.status, error=outcome.error, connection=connection)


async def _find(ctx: Context, broker_id: int, connection_id: int, connected_ms: int) -> ConnectionDescription:
    """A broker that has restarted gives the same IDs to other connections, so the time must match too."""
    found = await ctx.client.admin.routing.connections()
    for one in found.connections:
        if (one.broker_id, one.connection_id, one.connected_ms) == (broker_id, connection_id, connected_ms):
            return one
    if (reason := found.unreachable.get(broker_id)) is not None:
        raise BrokerNotAvailable(f"the connections of broker {broker_id} are unknown: {reason}")
    raise NotFound(f"connection {broker_id}:{connection_id} has already closed", hint="its client may have a new one")
