"""The pages that list, add, remove and check ACLs."""

from __future__ import annotations

from logcluster.apps.console.pages.acls.handlers import routes

__all__ = ["routes"]
