"""Errors of a standby cluster. `logcluster.model.errors` exports them with the rest of the tree."""

from __future__ import annotations

from logcluster.model.error_families import RequestError


class TopicReadOnly(RequestError):
    """The topic belongs to a standby, and is read-only until the standby is promoted."""

    code = 1050
    retriable = False
    definite = True
    default_hint = "use the primary cluster, or make this cluster the primary with `logcluster standby promote`"
