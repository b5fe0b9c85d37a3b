"""The pages that list, show, create, change and delete topics."""

from __future__ import annotations

from logcluster.apps.console.pages.topics import creation, deletion, details, scaling, settings, topic_list
from logcluster.apps.console.routing import Routes

routes = Routes(route for part in (topic_list, creation, details, settings, scaling, deletion) for route in part.routes)
