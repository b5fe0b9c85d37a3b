"""`/api/bindings`, and the bindings of one queue or exchange."""

from __future__ import annotations

from dataclasses import replace
from urllib.parse import quote, quote_plus, unquote_plus

from starlette.responses import Response

from logcluster.apps.console.management.call import Call, Row, done, not_found
from logcluster.apps.console.management.exchanges import exchange_name
from logcluster.apps.console.management.lists import many, one
from logcluster.apps.console.routing import Routes
from logcluster.apps.routing.entries import EntryKey, arguments_digest, ends_of, key_of
from logcluster.apps.routing.export import binding_fields
from logcluster.model.routing.entries import DEFAULT_EXCHANGE, Binding

routes = Routes()


def _properties_key(binding: Binding) -> str:
    """Identifies a binding among those with the same ends."""
    key = quote_plus(binding.routing_key).replace("~", "%7E")
    return f"{key}~{arguments_digest(binding)}" if binding.arguments or not key else key


def _row(binding: Binding) -> Row:
    return {**binding_fields(binding), "properties_key": _properties_key(binding)}


async def _read(call: Call, vhost: str | None, name: str | None = None) -> list[Binding]:
    """The stored bindings, and the one that each queue has to the default exchange."""
    found = await call.definitions(vhost, name=name, with_bindings=True)
    implicit = [
        Binding(
            virtual_host=queue.virtual_host, source=DEFAULT_EXCHANGE, destination=queue.name, routing_key=queue.name
        )
        for queue in found.queues
    ]
    return sorted([*implicit, *found.bindings], key=key_of)


async def _at(call: Call, key: EntryKey, end: int) -> Response:
    bindings = await _read(call, key.virtual_host, key.name)
    return await many(call, (_row(binding) for binding in bindings if ends_of(binding)[end] == key))


@routes.get("/bindings")
@routes.get("/bindings/{vhost}")
async def list_bindings(call: Call, vhost: str | None = None) -> Response:
    return await many(call, map(_row, await _read(call, vhost)))


@routes.get("/queues/{vhost}/{name}/bindings")
async def to_queue(call: Call, vhost: str, name: str) -> Response:
    return await _at(call, EntryKey("queue", vhost, name), end=1)


@routes.get("/exchanges/{vhost}/{name}/bindings/destination")
async def to_exchange(call: Call, vhost: str, name: str) -> Response:
    return await _at(call, EntryKey("exchange", vhost, exchange_name(name)), end=1)


@routes.get("/exchanges/{vhost}/{name}/bindings/source")
async def from_exchange(call: Call, vhost: str, name: str) -> Response:
    return await _at(call, EntryKey("exchange", vhost, exchange_name(name)), end=0)


def _ends(vhost: str, source: str, kind: str, destination: str) -> Binding:
    if kind not in ("q", "e"):
        raise not_found()
    ends = Binding(virtual_host=vhost, source=exchange_name(source), destination=destination)
    return ends if kind == "q" else replace(ends, destination=exchange_name(destination), destination_type="exchange")


async def _between(call: Call, ends: Binding) -> list[Binding]:
    bindings = await _read(call, ends.virtual_host, ends.destination)
    if call.is_partial:  # none of these is hidden from a user who may also describe the source
        await call.definitions(ends.virtual_host, name=ends.source)
        call.is_partial = False
    return [binding for binding in bindings if ends_of(binding) == ends_of(ends)]


async def _find(call: Call, ends: Binding, properties_key: str) -> Binding:
    key, _, digest = properties_key.partition("~")
    for binding in await _between(call, ends):
        if binding.routing_key == unquote_plus(key) and arguments_digest(binding) == digest:
            return binding
    raise not_found()


@routes.get("/bindings/{vhost}/e/{source}/{kind}/{destination}")
async def list_between(call: Call, **path: str) -> Response:
    return await many(call, map(_row, await _between(call, _ends(**path))))


@routes.post("/bindings/{vhost}/e/{source}/{kind}/{destination}")
async def bind(call: Call, **path: str) -> Response:
    body = call.body()
    binding = replace(_ends(**path), routing_key=body.text("routing_key", ""), arguments=body.table("arguments"))
    await call.admin.routing.bind(binding)
    response = done(is_created=True)
    response.headers["Location"] = f"{quote(binding.destination, safe='')}/{quote(_properties_key(binding))}"
    return response


@routes.get("/bindings/{vhost}/e/{source}/{kind}/{destination}/{key}")
async def show_binding(call: Call, key: str, **path: str) -> Response:
    return one(call, _row(await _find(call, _ends(**path), key)))


@routes.delete("/bindings/{vhost}/e/{source}/{kind}/{destination}/{key}")
async def unbind(call: Call, key: str, **path: str) -> Response:
    await call.admin.routing.unbind(await _find(call, _ends(**path), key))
    return done()
