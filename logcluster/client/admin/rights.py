"""Admin calls for users, access lists, quotas and blocked certificates. Rules: docs/protocol/rights.md."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from logcluster.client.admin.calls import AdminCalls
from logcluster.client.admin.group_descriptions import detail_error
from logcluster.client.retry import AfterUnknownOutcome
from logcluster.model.acl_filters import AclFilter
from logcluster.model.errors import (
    ClusterAuthorizationFailed,
    InvalidRequest,
    LogClusterError,
    RequestTimedOut,
    UserExists,
    UserNotFound,
)
from logcluster.model.rights import Acl, AclOperation, PatternType, Permission, QuotaKey, ResourceType
from logcluster.runtime.entropy import SystemEntropy
from logcluster.wire.gen.logcluster.v1 import authentication_pb2, rights_pb2 as pb
from logcluster.wire.rights_messages import (
    acl_from_pb,
    acl_to_pb,
    filter_to_pb,
    quota_from_pb,
    quota_to_pb,
    verifiers_to_pb,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class UserFacts:
    """What may be known of a user."""

    name: str
    mechanisms: tuple[str, ...]
    """By which its password can be proved; none: it has no password."""
    is_super: bool
    roles: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class CallerFacts:
    """Who this client is to the cluster."""

    principal: str
    """The user's name, or `anonymous`."""
    roles: tuple[str, ...]
    is_super: bool
    address: str
    """Where the broker sees it."""
    rights_apply: bool
    """False: there are no users, and everybody may do everything."""
    requires_authentication: bool = False
    """The node that responded refuses anonymous callers."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AclDecision:
    """Whether somebody may do something."""

    is_allowed: bool
    rule: Acl | None
    """What decides; None: no rule is about it, or none is asked."""
    reason: str


class RightsAdmin(AdminCalls):
    """Users, access lists, quotas, blocked certificates."""

    async def who_am_i(self) -> CallerFacts:
        """Who this client is to the cluster.

        Raises:
            UnsupportedVersion: the broker is of a version without users.
        """
        found = await self._ask(lambda stubs: stubs.authentication.WhoAmI, authentication_pb2.WhoAmIRequest())
        return CallerFacts(
            principal=found.principal,
            roles=tuple(found.roles),
            is_super=found.is_super,
            address=found.address,
            rights_apply=found.rights_apply,
            requires_authentication=found.requires_authentication,
        )

    # Users.

    async def create_user(
        self, name: str, password: str | None = None, *, superuser: bool = False, roles: Iterable[str] = ()
    ) -> bool:
        """Create a user; returns whether it is a super user, as the first one always is.

        From the first user on, who has no right gets nothing in: connect as that user to go on.

        Args:
            password: None for somebody who comes in by certificate or token.
            roles: rules for `Role:NAME` hold for the user.

        Raises:
            UserExists, UnacceptableCredential: it was not created.
            InvalidRequest: the first user, and some node cannot tell nodes from others yet; says what to set.
        """
        verifiers = [] if password is None else _verifiers(password)
        request = pb.CreateUserRequest(name=name, verifiers=verifiers, is_super=superuser, roles=_names(roles))
        try:
            response = await self._ask(lambda stubs: stubs.rights.CreateUser, request, repeats_ok=False)
        except AfterUnknownOutcome as repeated:
            if isinstance(repeated.error, ClusterAuthorizationFailed):
                raise RequestTimedOut(
                    f"it is unknown whether user {name!r} was created, and the retry was not authorized",
                    hint="creating the first user enables access control: connect as that user",
                ) from repeated
            if verifiers or not isinstance(repeated.error, UserExists):
                raise repeated.error from repeated
            return (await self.users([name]))[0].is_super
        return bool(response.is_super)

    async def set_password(self, name: str, password: str) -> None:
        """Give a user another password; whoever came in by the old one has to come in again.

        Raises:
            UserNotFound, UnacceptableCredential: nothing was changed.
        """
        request = pb.AlterUserRequest(name=name, verifiers=_verifiers(password))
        await self._ask(lambda stubs: stubs.rights.AlterUser, request)

    async def alter_user(
        self,
        name: str,
        *,
        superuser: bool | None = None,
        add_roles: Iterable[str] = (),
        remove_roles: Iterable[str] = (),
    ) -> None:
        """Change what a user is.

        Raises:
            UserNotFound: there is none.
            InvalidRequest: it is the last super user, and was not to be one any more.
        """
        request = pb.AlterUserRequest(
            name=name, is_super=superuser, add_roles=_names(add_roles), remove_roles=_names(remove_roles)
        )
        await self._ask(lambda stubs: stubs.rights.AlterUser, request)

    async def delete_user(self, name: str, *, open_cluster: bool = False) -> None:
        """Delete a user, and end its connections; rules for it stay.

        Args:
            open_cluster: also the last user, after which everybody may do everything again.

        Raises:
            UserNotFound: there is none.
            InvalidRequest: it is the last super user.
        """
        request = pb.DeleteUserRequest(name=name, opens_cluster=open_cluster)
        try:
            await self._ask(lambda stubs: stubs.rights.DeleteUser, request, repeats_ok=False)
        except AfterUnknownOutcome as repeated:
            if not isinstance(repeated.error, UserNotFound):
                raise repeated.error from repeated

    async def users(self, names: Iterable[str] = ()) -> list[UserFacts]:
        """All users in order of name, or those that are named.

        Raises:
            UserNotFound: one that is named is not there.
        """
        request = pb.DescribeUsersRequest(names=_names(names))
        response = await self._ask(lambda stubs: stubs.rights.DescribeUsers, request)
        return [
            UserFacts(
                name=user.name,
                mechanisms=tuple(item.mechanism for item in user.mechanisms),
                is_super=user.is_super,
                roles=tuple(user.roles),
            )
            for user in response.users
        ]

    # Access lists.

    async def create_acls(self, acls: Iterable[Acl]) -> None:
        """Add rules; one that is there already is no error.

        Raises:
            InvalidRequest: one of them could never hold. The others are added.
        """
        with _readable():
            request = pb.CreateAclsRequest(acls=list(map(acl_to_pb, acls)))
        await self._ask(lambda stubs: stubs.rights.CreateAcls, request, first_error=_first_error)

    async def delete_acls(
        self,
        *,
        principal: str | None = None,
        host: str | None = None,
        permission: Permission | None = None,
        operation: AclOperation | None = None,
        resource_type: ResourceType | None = None,
        pattern_type: PatternType | None = None,
        resource_name: str | None = None,
        is_match: bool = False,
    ) -> list[Acl]:
        """Remove all rules that are so, and return them; arguments as for `acls`. Without any, all rules go."""
        acl_filter = AclFilter(
            principal, host, permission, operation, resource_type, pattern_type, resource_name, is_match
        )
        with _readable():
            request = pb.DeleteAclsRequest(filters=[filter_to_pb(acl_filter)])
        response = await self._ask(lambda stubs: stubs.rights.DeleteAcls, request, first_error=_first_error)
        return [acl_from_pb(acl) for result in response.results for acl in result.acls]

    async def acls(
        self,
        *,
        principal: str | None = None,
        host: str | None = None,
        permission: Permission | None = None,
        operation: AclOperation | None = None,
        resource_type: ResourceType | None = None,
        pattern_type: PatternType | None = None,
        resource_name: str | None = None,
        is_match: bool = False,
    ) -> list[Acl]:
        """All rules that are so; what is None does not matter.

        Args:
            is_match: every rule that holds for a thing called `resource_name`, not only those of just that name.
        """
        acl_filter = AclFilter(
            principal, host, permission, operation, resource_type, pattern_type, resource_name, is_match
        )
        with _readable():
            request = pb.DescribeAclsRequest(filter=filter_to_pb(acl_filter))
        response = await self._ask(lambda stubs: stubs.rights.DescribeAcls, request)
        return [acl_from_pb(acl) for acl in response.acls]

    async def check_acl(
        self,
        operation: AclOperation,
        resource_type: ResourceType,
        resource_name: str,
        *,
        principal: str = "",
        host: str = "",
    ) -> AclDecision:
        """Say whether somebody may do something, and which rule decides.

        Args:
            principal: `User:NAME` or `Role:NAME`; by default who is asking.
            host: the address it would come from.
        """
        with _readable():
            request = pb.CheckAclRequest(
                principal=principal,
                host=host,
                operation=operation,  # type: ignore[arg-type]
                resource_type=resource_type,  # type: ignore[arg-type]
                resource_name=resource_name,
            )
        response = await self._ask(lambda stubs: stubs.rights.CheckAcl, request)
        rule = acl_from_pb(response.rule) if response.HasField("rule") else None
        return AclDecision(is_allowed=response.allowed, rule=rule, reason=response.reason)

    # Quotas.

    async def set_quotas(
        self, changes: Mapping[QuotaKey, Mapping[str, float | None]], *, validate_only: bool = False
    ) -> None:
        """Change quotas, together; None takes one back.

        Raises:
            InvalidRequest: one of them makes no sense; nothing was changed.
        """
        with _readable():
            request = pb.AlterQuotasRequest(
                changes=[
                    quota_to_pb(key, name, value) for key, quotas in changes.items() for name, value in quotas.items()
                ],
                validate_only=validate_only,
            )
        await self._ask(lambda stubs: stubs.rights.AlterQuotas, request)

    async def quotas(self) -> dict[QuotaKey, dict[str, float]]:
        """All quotas, by whom they are for."""
        response = await self._ask(lambda stubs: stubs.rights.DescribeQuotas, pb.DescribeQuotasRequest())
        found: dict[QuotaKey, dict[str, float]] = {}
        for key, name, value in map(quota_from_pb, response.quotas):
            if value is not None:
                found.setdefault(key, {})[name] = value
        return found

    # Certificates.

    async def block_certificates(self, fingerprints: Mapping[str, int]) -> None:
        """Shut out certificates, and end the connections of whoever showed them.

        Args:
            fingerprints: SHA-256, each with the time in ms since 1970 at which the certificate ends; 0: unknown.
        """
        await self._block(fingerprints, unblock=False)

    async def unblock_certificates(self, fingerprints: Iterable[str]) -> None:
        """Let certificates in again."""
        await self._block(dict.fromkeys(_names(fingerprints), 0), unblock=True)

    async def blocked_certificates(self) -> dict[str, int]:
        """When they end, by fingerprint; 0: unknown."""
        request = pb.ListBlockedCertificatesRequest()
        response = await self._ask(lambda stubs: stubs.rights.ListBlockedCertificates, request)
        return {certificate.fingerprint: certificate.expires_ms for certificate in response.certificates}

    async def _block(self, fingerprints: Mapping[str, int], *, unblock: bool) -> None:
        certificates = [
            # `openssl x509 -fingerprint` writes AA:BB:...
            pb.BlockedCertificate(fingerprint=fingerprint.replace(":", "").lower(), expires_ms=expires_ms)
            for fingerprint, expires_ms in fingerprints.items()
        ]
        request = pb.BlockCertificatesRequest(certificates=certificates, unblock=unblock)
        await self._ask(lambda stubs: stubs.rights.BlockCertificates, request)


@contextmanager
def _readable() -> Iterator[None]:
    """Name what cannot be sent as what it is: a value of a wrong type."""
    try:
        yield
    except (AttributeError, TypeError, ValueError) as error:
        raise InvalidRequest(
            f"invalid ACL, ACL filter or quota: {error}",
            hint="use logcluster.Acl.allow(...), AclOperation, ResourceType and QuotaKey",
        ) from error


def _names(names: Iterable[str]) -> list[str]:
    """One name is a list of one."""
    return [names] if isinstance(names, str) else list(names)


def _verifiers(password: str) -> list[pb.ScramVerifier]:
    """What the password is verified with, by each mechanism; takes some 20 ms."""
    from logcluster.core.rights import scram  # its library takes long to load, and few set passwords

    random_id = SystemEntropy().random_id
    return verifiers_to_pb(scram.verifier_of(password, mechanism, salt=random_id()) for mechanism in scram.MECHANISMS)


def _first_error(response: Any) -> LogClusterError | None:
    return next(filter(None, map(detail_error, response.results)), None)
