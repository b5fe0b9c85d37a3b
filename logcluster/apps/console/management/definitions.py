"""`/api/definitions`: the export and import of `logcluster amqp`."""

from __future__ import annotations

import json
from functools import partial
from typing import Final

from starlette.responses import Response

from logcluster.apps.console.fields import InvalidInput
from logcluster.apps.console.management.call import Call, Row, done, hidden, metadata_of, respond
from logcluster.apps.console.management.cluster import VERSIONS
from logcluster.apps.console.routing import Routes
from logcluster.apps.routing.export import export_document
from logcluster.apps.routing.rabbitmq_file import read_definitions
from logcluster.apps.routing.requests import change_policies, declare, in_order, plan_import
from logcluster.model.routing.entries import Policy

PROBLEMS_SHOWN_MAX: Final = 20
VALUES_MAX: Final = 1_000_000
"""An export needs more than twelve bytes for a value, so the size of a request is the lower limit for real files."""
_HOST_LISTS: Final = ("exchanges", "queues", "bindings", "policies", "parameters")
_SKIPPED: Final = frozenset(
    {"user", "permission", "topic permission", "global parameter", "settings", "default queue type", "key"}
)
"""Omissions that do not change where messages go. Others fail the import, because tools show only its status."""

routes = Routes()


def _without_hosts(document: Row) -> Row:
    """The lists of one virtual host, in the form that can be imported into any other."""
    lists = {key: document.get(key, []) for key in _HOST_LISTS}
    for items in lists.values():
        for item in items if isinstance(items, list) else ():
            if isinstance(item, dict):
                item.pop("vhost", None)
    return lists


@routes.get("/definitions")
@routes.get("/definitions/{vhost}")
async def export(call: Call, vhost: str | None = None) -> Response:
    found = await call.definitions(vhost, with_bindings=True)
    if found.is_partial:
        raise hidden("the export would be incomplete")
    document, metadata = export_document(found), metadata_of(found, vhost)
    if vhost is not None:
        return respond(
            {**VERSIONS, "original_vhost_name": vhost, "metadata": metadata[vhost], **_without_hosts(document)}
        )
    empty: Row = {key: [] for key in ("users", "permissions", "topic_permissions", "global_parameters", *_HOST_LISTS)}
    hosts = [{"name": name, "metadata": values} for name, values in metadata.items()]
    return respond({**VERSIONS, **empty, **document, "vhosts": hosts})


@routes.post("/definitions")
@routes.post("/definitions/{vhost}")
async def import_definitions(call: Call, vhost: str | None = None) -> Response:
    if vhost is None:
        data = call.measured(VALUES_MAX)
    else:
        metadata = metadata_of(await call.definitions(vhost), vhost)[vhost]
        hosts = [{"name": vhost, "metadata": metadata}] if metadata["default_queue_type"] == "quorum" else []
        data = json.dumps({**_without_hosts(call.body(values_max=VALUES_MAX).values), "vhosts": hosts}).encode()
    file = read_definitions(data, virtual_host=vhost, policies=None)
    file.problems += [f"{one.kind} {one.name}: {one.reason}" for one in file.omissions if one.kind not in _SKIPPED]
    missing, _ = await plan_import(call.admin, file)
    if file.problems:
        raise InvalidInput(
            f"nothing was changed: {'; '.join(file.problems[:PROBLEMS_SHOWN_MAX])}",
            hint="`logcluster amqp import` lists all problems, and skips what is not supported",
        )
    await in_order([one for one in missing if not isinstance(one, Policy)], partial(declare, call.admin.routing))
    await change_policies(call.admin.routing, [one for one in missing if isinstance(one, Policy)])
    return respond({"not_imported": [one._asdict() for one in file.omissions]}) if file.omissions else done()
