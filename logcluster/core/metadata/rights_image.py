"""The users, ACLs and quotas of the metadata; part of the image (see `image`)."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

from logcluster.core.metadata.records import (
    AclRecord,
    BlockedCertificateRecord,
    QuotaRecord,
    RemoveUserRecord,
    RightsRecord,
    UserRecord,
)
from logcluster.model.invariants import InvariantViolation, invariant
from logcluster.model.principals import resolved_name, resolved_principal
from logcluster.model.rights import Acl, QuotaKey, User


@dataclass(frozen=True, slots=True, kw_only=True)
class RightsImage:
    """Users, ACLs, quotas and blocked certificates. Immutable, so `is` detects any change.

    `acls` is an ordered set (the values are None). `quotas` has only keys with a quota. `blocked_certificates` maps
    fingerprints to expiry times (0 if unknown).
    """

    users: Mapping[str, User] = field(default_factory=dict)
    acls: Mapping[Acl, None] = field(default_factory=dict)
    quotas: Mapping[QuotaKey, Mapping[str, float]] = field(default_factory=dict)
    blocked_certificates: Mapping[str, int] = field(default_factory=dict)

    @property
    def is_open(self) -> bool:
        """There are no users yet: everybody may do everything, but act as a node."""
        return not self.users

    def resolved_acl(self, acl: Acl) -> Acl:
        """A requested rule as it is stored; see `resolved_name`."""
        return acl._replace(principal=resolved_principal(acl.principal, self.users))

    def resolved_entity(self, key: QuotaKey) -> QuotaKey:
        """The entity that a requested quota is for; see `resolved_name`."""
        return key._replace(user=key.user and resolved_name(key.user, self.users))

    def to_records(self) -> Iterator[RightsRecord]:
        """The records that rebuild it over an empty one."""
        for user in self.users.values():
            yield UserRecord(user=user)
        for acl in self.acls:
            yield AclRecord(acl=acl)
        for key, quotas in self.quotas.items():
            for name, value in quotas.items():
                yield QuotaRecord(key=key, name=name, value=value)
        for fingerprint, expires_ms in self.blocked_certificates.items():
            yield BlockedCertificateRecord(fingerprint=fingerprint, expires_ms=expires_ms)

    def check(self) -> None:
        """Check what must hold.

        Raises:
            InvariantViolation: something does not.
        """
        invariant(all(name == user.name for name, user in self.users.items()), "a user is stored under its name")
        invariant(
            not self.users or any(user.is_super for user in self.users.values()),
            "a cluster with users has a super user",
        )
        invariant(all(self.quotas.values()), "an entity without quotas is not stored")


class RightsDraft:
    """Collects the changes of one batch over a base image, copying each map at most once."""

    def __init__(self, base: RightsImage) -> None:
        self._base = base
        self._users: dict[str, User] | None = None
        self._acls: dict[Acl, None] | None = None
        self._quotas: dict[QuotaKey, Mapping[str, float]] | None = None
        self._blocked: dict[str, int] | None = None

    def apply(self, record: RightsRecord) -> None:
        """Take the next record."""
        match record:
            case UserRecord(user=user):
                self._writable_users()[user.name] = user
            case RemoveUserRecord(name=name):
                self._writable_users().pop(name, None)
            case AclRecord(acl=acl, is_removed=is_removed):
                if self._acls is None:
                    self._acls = dict(self._base.acls)
                if is_removed:
                    self._acls.pop(acl, None)
                else:
                    self._acls[acl] = None
            case QuotaRecord():
                self._change_quota(record)
            case BlockedCertificateRecord():
                if self._blocked is None:
                    self._blocked = dict(self._base.blocked_certificates)
                if record.is_removed:
                    self._blocked.pop(record.fingerprint, None)
                else:
                    self._blocked[record.fingerprint] = record.expires_ms
            case _:
                raise InvariantViolation("the record concerns users, ACLs, quotas or certificates", record=record)

    def build(self) -> RightsImage:
        """The image after the batch; once."""
        base = self._base
        return RightsImage(
            users=base.users if self._users is None else self._users,
            acls=base.acls if self._acls is None else self._acls,
            quotas=base.quotas if self._quotas is None else self._quotas,
            blocked_certificates=base.blocked_certificates if self._blocked is None else self._blocked,
        )

    def _writable_users(self) -> dict[str, User]:
        if self._users is None:
            self._users = dict(self._base.users)
        return self._users

    def _change_quota(self, record: QuotaRecord) -> None:
        if self._quotas is None:
            self._quotas = dict(self._base.quotas)
        quotas = {**self._quotas.pop(record.key, {})}
        if record.value is None:
            quotas.pop(record.name, None)
        else:
            quotas[record.name] = record.value
        if quotas:
            self._quotas[record.key] = quotas
