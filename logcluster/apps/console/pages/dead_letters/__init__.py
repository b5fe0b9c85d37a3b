"""The pages of dead letters: browsing them by error, and sending them back or discarding them."""

from __future__ import annotations

from typing import Final

from logcluster.apps.console.pages.dead_letters import browsing, settling
from logcluster.apps.console.routing import Routes

routes: Final = Routes([*browsing.routes, *settling.routes])
