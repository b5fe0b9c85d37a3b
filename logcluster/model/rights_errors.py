"""Errors of users and rights; part of the tree in `errors`, where everybody imports them from."""

from __future__ import annotations

from logcluster.model.error_families import OverloadedError, RequestError


def check_hint(operation: str, option: str, name: str = "NAME") -> str:
    """The hint with the command that explains a refusal; `option` selects the type of resource."""
    return f"`logcluster acl check --operation {operation} {option} {name}` says which rule decides; docs/security.md"


class TopicAuthorizationFailed(RequestError):
    """The caller may not do that with the topic."""

    code = 29
    retriable = False
    definite = True
    default_hint = check_hint("read", "--topic")


class GroupAuthorizationFailed(RequestError):
    """The caller may not do that with the group."""

    code = 30
    retriable = False
    definite = True
    default_hint = check_hint("read", "--group")


class ClusterAuthorizationFailed(RequestError):
    """The caller may not do that in this cluster."""

    code = 31
    retriable = False
    definite = True
    default_hint = "call as another user, or let a super user allow it with `logcluster acl add`: docs/security.md"


class TransactionalIdAuthorizationFailed(RequestError):
    """The caller may not use the transactional id."""

    code = 53
    retriable = False
    definite = True
    default_hint = check_hint("write", "--transactional-id")


class UnsupportedSaslMechanism(RequestError):
    """There is no such way to authenticate here."""

    code = 33
    retriable = False
    definite = True
    default_hint = "use SCRAM-SHA-256 or SCRAM-SHA-512"


class IllegalSaslState(RequestError):
    """The request does not fit to where the authentication stands."""

    code = 34
    retriable = False
    definite = True


class AuthenticationFailed(RequestError):
    """Who calls did not prove to be who it says, or said nothing."""

    code = 58
    retriable = False
    definite = True
    default_hint = "are user and password right? `logcluster user passwd NAME` sets a new one"


class UserNotFound(RequestError):
    """There is no user of this name."""

    code = 91
    retriable = False
    definite = True
    default_hint = "see `logcluster user ls`"


class UserExists(RequestError):
    """There is a user of this name already."""

    code = 92
    retriable = False
    definite = True
    default_hint = "`logcluster user passwd NAME` changes a password"


class UnacceptableCredential(RequestError):
    """The name, the password or its verifier cannot be used."""

    code = 93
    retriable = False
    definite = True


class StorageQuotaExceeded(OverloadedError):
    """What these topics may take of the disks is taken."""

    code = 1014
    retriable = True
    definite = True
    default_hint = "delete records, shorten `retention.ms`, or raise the quota: `logcluster quota ls`"
