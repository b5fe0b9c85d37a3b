"""The pages that change what AMQP clients use: declarations, bindings, policies and virtual hosts; and publishing."""

from __future__ import annotations

from logcluster.apps.console.pages.catalog import bindings, declarations, policies, publishing, virtual_hosts
from logcluster.apps.console.routing import Routes

routes = Routes(
    route for part in (declarations, bindings, publishing, policies, virtual_hosts) for route in part.routes
)
