"""Errors of replica assignments and moves. Import them from `errors`, which describes the whole tree."""

from __future__ import annotations

from logcluster.model.error_families import RequestError


class InvalidReplicaAssignment(RequestError):
    """The replica assignment contains an unknown or duplicate broker."""

    code = 39
    retriable = False
    definite = True
    default_hint = "list each broker at most once per partition; `logcluster broker ls` shows the broker ids"


class NoReassignmentInProgress(RequestError):
    """The partition has no move in progress that could be canceled or changed."""

    code = 85
    retriable = False
    definite = True
    default_hint = "`logcluster partition moves` shows the moves in progress"
