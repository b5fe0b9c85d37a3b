"""What the active controller can be asked about users and rights, and what it answers; part of `requests`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from logcluster.model.acl_filters import AclFilter
from logcluster.model.errors import LogClusterError
from logcluster.model.rights import Acl, QuotaKey, ScramVerifier


@dataclass(frozen=True, slots=True, kw_only=True)
class CreateUser:
    """Somebody is to be known by name; the first one is a super user.

    Args:
        voters: whether each of the other voters lets only nodes do what is for nodes; None: it is away.
    """

    name: str
    verifiers: tuple[ScramVerifier, ...] = ()
    is_super: bool = False
    roles: tuple[str, ...] = ()
    voters: Mapping[int, bool | None] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class CreateUserResult:
    """What the user is now."""

    is_super: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class AlterUser:
    """Change what is known of a user.

    Args:
        verifiers: replace those of the same mechanism.
        remove_mechanisms: whose verifiers go.
        is_super: None leaves it as it is.
    """

    name: str
    verifiers: tuple[ScramVerifier, ...] = ()
    remove_mechanisms: tuple[str, ...] = ()
    is_super: bool | None = None
    add_roles: tuple[str, ...] = ()
    remove_roles: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class DeleteUser:
    """Forget a user; rules for it stay.

    Args:
        opens_cluster: the last user may go, too; then everybody may do everything.
    """

    name: str
    opens_cluster: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class CreateAcls:
    """Add rules; each is taken or refused alone. Answered with an error, or None, for each."""

    acls: tuple[Acl, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class DeleteAcls:
    """Remove every rule that a filter matches. Answered with the rules for each filter."""

    filters: tuple[AclFilter, ...]


class DeletedAcls(NamedTuple):
    """The rules that one filter matched."""

    acls: tuple[Acl, ...]


class QuotaChange(NamedTuple):
    """A new value; None: no quota any more."""

    key: QuotaKey
    name: str
    value: float | None


@dataclass(frozen=True, slots=True, kw_only=True)
class AlterQuotas:
    """Change quotas, together."""

    changes: tuple[QuotaChange, ...]
    validate_only: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class BlockCertificates:
    """Block or unblock certificates.

    Args:
        certificates: the expiry time of each certificate, by fingerprint; 0 if unknown.
        time_ms: the wall clock; certificates that have expired by then are removed from the list.
    """

    certificates: Mapping[str, int]
    unblock: bool = False
    time_ms: int = 0


RightsRequest = CreateUser | AlterUser | DeleteUser | CreateAcls | DeleteAcls | AlterQuotas | BlockCertificates
RightsResponse = CreateUserResult | tuple[LogClusterError | None, ...] | tuple[DeletedAcls, ...] | None
