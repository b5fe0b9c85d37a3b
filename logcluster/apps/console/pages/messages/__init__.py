"""The pages about records: the list with search and live tail, one record, downloads, and the form to produce one."""

from __future__ import annotations

from logcluster.apps.console.pages.messages import downloads, listing, produce, record
from logcluster.apps.console.routing import Routes

routes = Routes([*listing.routes, *downloads.routes, *produce.routes, *record.routes])
