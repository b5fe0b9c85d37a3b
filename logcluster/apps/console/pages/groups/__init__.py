"""The pages of consumer groups: the list, one group with the diagnosis of its lag, resets and deletion."""

from __future__ import annotations

from logcluster.apps.console.pages.groups import deletion, details, listing, resets
from logcluster.apps.console.routing import Routes

routes = Routes([*listing.routes, *details.routes, *resets.routes, *deletion.routes])
