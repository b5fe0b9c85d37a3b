"""Errors of a standby cluster. `logcluster.model.errors` exports them with the rest of the tree."""

from __future__ import annotations

from logcluster.model.error_families import FencedError, RequestError


class TopicReadOnly(RequestError):
    """The topic belongs to a standby, and is read-only until the standby is promoted."""

    code = 1050
    retriable = False
    definite = True
    default_hint = "use the primary cluster, or make this cluster the primary with `logcluster standby promote`"


class StandbyRefused(RequestError):
    """The cluster cannot follow this source, or cannot be promoted, in its current state."""

    code = 1051
    retriable = False
    definite = True


class StandbyDiverged(RequestError):
    """A topic of the standby has records that its source does not have."""

    code = 1052
    retriable = False
    definite = True


class StandbyFenced(FencedError):
    """Another follower, or a promotion, has taken over the standby."""

    code = 1053
    retriable = False
    default_hint = "`logcluster standby status` shows the state of the standby"
