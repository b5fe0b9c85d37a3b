"""The pages of queues: their list, the state of one, and an operator's decisions."""

from __future__ import annotations

from typing import Final

from logcluster.apps.console.pages.queues import decisions, listing, removal, state
from logcluster.apps.console.routing import Routes

routes: Final = Routes([*listing.routes, *state.routes, *removal.routes, *decisions.routes])
