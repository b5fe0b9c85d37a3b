"""Errors of authentication, authorization and quotas. Import them from `errors`, which describes the whole tree."""

from __future__ import annotations

from logcluster.model.error_families import OverloadedError, RequestError


class TopicAuthorizationFailed(RequestError):
    """The caller is not authorized to perform this operation on the topic."""

    code = 29
    retriable = False
    definite = True
    default_hint = "`logcluster acl check USER --operation OPERATION --topic NAME` shows which ACL applies"


class GroupAuthorizationFailed(RequestError):
    """The caller is not authorized to perform this operation on the group."""

    code = 30
    retriable = False
    definite = True
    default_hint = "`logcluster acl check USER --operation OPERATION --group NAME` shows which ACL applies"


class ClusterAuthorizationFailed(RequestError):
    """The caller is not authorized to perform this operation on the cluster."""

    code = 31
    retriable = False
    definite = True
    default_hint = (
        "connect as another user, or have a super user grant access with `logcluster acl add`; see docs/security.md"
    )


class TransactionalIdAuthorizationFailed(RequestError):
    """The caller is not authorized to use the transactional id."""

    code = 53
    retriable = False
    definite = True
    default_hint = "`logcluster acl check USER --operation OPERATION --transactional-id NAME` shows which ACL applies"


class UnsupportedSaslMechanism(RequestError):
    """The SASL mechanism is not supported."""

    code = 33
    retriable = False
    definite = True
    default_hint = "use SCRAM-SHA-256 or SCRAM-SHA-512"


class IllegalSaslState(RequestError):
    """The request is not valid at this step of the SASL exchange."""

    code = 34
    retriable = False
    definite = True
    default_hint = "reconnect and authenticate from the start"


class AuthenticationFailed(RequestError):
    """Authentication failed: the credentials are missing, wrong or expired."""

    code = 58
    retriable = False
    definite = True
    default_hint = "check the user name and password, or the token; `logcluster user passwd NAME` sets a new password"


class UserNotFound(RequestError):
    """The user does not exist."""

    code = 91
    retriable = False
    definite = True
    default_hint = "check the name with `logcluster user ls`"


class UserExists(RequestError):
    """A user with this name already exists."""

    code = 92
    retriable = False
    definite = True
    default_hint = "choose another name, or change the password with `logcluster user passwd NAME`"


class UnacceptableCredential(RequestError):
    """The user name, password or password verifier is invalid."""

    code = 93
    retriable = False
    definite = True


class StorageQuotaExceeded(OverloadedError):
    """The topics with this prefix have reached their storage quota."""

    code = 1014
    retriable = True
    definite = True
    default_hint = "delete records, shorten `retention.ms`, or increase the quota; see `logcluster quota ls`"


class LimitExceeded(OverloadedError):
    """The user has reached its share of a pool, or the pool is full. Nothing was applied."""

    code = 1080
    retriable = False
    definite = True
    default_hint = "release what is no longer needed, or increase the setting with `logcluster config set`"
