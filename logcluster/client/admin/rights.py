"""The requests behind the `Admin` methods for users, ACLs, quotas and certificates; see docs/protocol/rights.md."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Container, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from logcluster.client.admin.calls import AdminCalls
from logcluster.client.admin.group_descriptions import detail_error
from logcluster.client.retry import AfterUnknownOutcome
from logcluster.core.rights.wording import rules_for_everybody
from logcluster.model.acl_filters import AclFilter
from logcluster.model.errors import (
    ClusterAuthorizationFailed,
    InvalidRequest,
    LogClusterError,
    RequestTimedOut,
    UnsupportedVersion,
    UserExists,
    UserNotFound,
)
from logcluster.model.limits import OLD_PASSWORD_MS_MAX
from logcluster.model.rights import (
    ANONYMOUS_PRINCIPAL,
    EVERYBODY,
    Acl,
    AclOperation,
    NewAccessKey,
    QuotaKey,
    ResourceType,
)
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
    """The description of a user."""

    name: str
    """The user name."""
    mechanisms: tuple[str, ...]
    """The SCRAM mechanisms that can verify the password. Empty if the user has no password."""
    is_super: bool
    """Whether the user is a super user."""
    roles: tuple[str, ...]
    """The roles of the user."""
    old_password_until_ms: int | None = None
    """Until when the previous password is valid too, in milliseconds since the epoch. `None` if it is not."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AccessKeyFacts:
    """The description of an access key."""

    user: str
    """The user that the key authenticates."""
    key_id: str
    """The access key ID."""
    created_ms: int
    """When the key was created, in milliseconds since the epoch."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CallerFacts:
    """The identity that the cluster assigns to a client."""

    principal: str
    """The user name, or `anonymous`."""
    roles: tuple[str, ...]
    """The roles of the caller."""
    is_super: bool
    """Whether the caller is a super user."""
    address: str
    """The client's IP address, as seen by the broker."""
    rights_apply: bool
    """Whether ACLs are enforced. If false, there are no users, and every client that is admitted has full access."""
    requires_authentication: bool = False
    """Whether the node that responded rejects anonymous callers."""

    @property
    def is_open(self) -> bool:
        """Whether the node that responded gives anonymous callers full access."""
        return not (self.rights_apply or self.requires_authentication)


@dataclass(frozen=True, slots=True, kw_only=True)
class AclDecision:
    """The result of `Admin.check_acl`."""

    is_allowed: bool
    """Whether the operation is allowed."""
    rule: Acl | None
    """The ACL that determines the result, or `None` if no ACL matches or ACLs do not apply."""
    reason: str
    """An explanation for people."""
    has_other_cause: bool = False
    """Whether the operation is denied for a cause other than the ACLs on this resource. `reason` names it."""


async def who_am_i(calls: AdminCalls) -> CallerFacts:
    """Request the identity of this client from a broker."""
    found = await calls.ask(lambda stubs: stubs.authentication.WhoAmI, authentication_pb2.WhoAmIRequest())
    return CallerFacts(
        principal=found.principal,
        roles=tuple(found.roles),
        is_super=found.is_super,
        address=found.address,
        rights_apply=found.rights_apply,
        requires_authentication=found.requires_authentication,
    )


async def create_user(
    calls: AdminCalls, name: str, password: str | None, *, superuser: bool, roles: Iterable[str]
) -> bool:
    """Create a user, and return whether it is a super user."""
    verifiers = [] if password is None else _verifiers(password)
    request = pb.CreateUserRequest(name=name, verifiers=verifiers, is_super=superuser, roles=name_list(roles))
    try:
        response = await calls.ask(lambda stubs: stubs.rights.CreateUser, request, repeats_ok=False)
    except AfterUnknownOutcome as repeated:
        if isinstance(repeated.error, ClusterAuthorizationFailed):
            raise RequestTimedOut(
                f"it is unknown whether user {name!r} was created, and the retry was not authorized",
                hint="creating the first user enables access control: connect as that user",
            ) from repeated
        if verifiers or not isinstance(repeated.error, UserExists):
            raise repeated.error from repeated
        return (await users(calls, [name]))[0].is_super
    return bool(response.is_super)


async def set_password(calls: AdminCalls, name: str, password: str, *, keep_old_ms: int = 0) -> None:
    """Replace the password verifiers of a user."""
    if type(keep_old_ms) is not int or not 0 <= keep_old_ms <= OLD_PASSWORD_MS_MAX:
        raise InvalidRequest("an old password can be kept for a whole number of milliseconds, up to 30 days")
    present: Sequence[pb.UserMechanism] = ()
    if keep_old_ms:
        described = await calls.ask(lambda stubs: stubs.rights.DescribeUsers, pb.DescribeUsersRequest(names=[name]))
        present = described.users[0].mechanisms
        if not all(one.salt for one in present):
            raise UnsupportedVersion(
                "this cluster cannot keep an old password yet, because that requires feature level 5",
                hint="upgrade every node, then run `logcluster cluster upgrade`",
            )
    request = pb.AlterUserRequest(name=name, verifiers=_verifiers(password, present), keep_old_password_ms=keep_old_ms)
    await calls.ask(lambda stubs: stubs.rights.AlterUser, request)


async def alter_user(
    calls: AdminCalls, name: str, *, superuser: bool | None, add_roles: Iterable[str], remove_roles: Iterable[str]
) -> None:
    """Change the roles or the super user flag of a user."""
    request = pb.AlterUserRequest(
        name=name, is_super=superuser, add_roles=name_list(add_roles), remove_roles=name_list(remove_roles)
    )
    await calls.ask(lambda stubs: stubs.rights.AlterUser, request)


async def delete_user(calls: AdminCalls, name: str, *, open_cluster: bool) -> None:
    """Delete a user. "Not found" after an attempt with an unknown outcome counts as success."""
    request = pb.DeleteUserRequest(name=name, opens_cluster=open_cluster)
    try:
        await calls.ask(lambda stubs: stubs.rights.DeleteUser, request, repeats_ok=False)
    except AfterUnknownOutcome as repeated:
        if not isinstance(repeated.error, UserNotFound):
            raise repeated.error from repeated


async def users(calls: AdminCalls, names: Iterable[str]) -> list[UserFacts]:
    """Describe the named users, or all users."""
    request = pb.DescribeUsersRequest(names=name_list(names))
    response = await calls.ask(lambda stubs: stubs.rights.DescribeUsers, request)
    return [
        UserFacts(
            name=user.name,
            mechanisms=tuple(item.mechanism for item in user.mechanisms),
            is_super=user.is_super,
            roles=tuple(user.roles),
            old_password_until_ms=user.old_password_until_ms or None,
        )
        for user in response.users
    ]


async def create_access_key(calls: AdminCalls, user: str) -> NewAccessKey:
    """Create an access key. The token makes retries return the same key."""
    request = pb.CreateAccessKeyRequest(user=user, request_token=SystemEntropy().random_id())
    response = await calls.ask(lambda stubs: stubs.rights.CreateAccessKey, request)
    return NewAccessKey(key_id=response.key_id, secret=response.secret)


async def delete_access_key(calls: AdminCalls, user: str, key_id: str) -> bool:
    """Delete an access key, and return whether the last attempt found it."""
    request = pb.DeleteAccessKeyRequest(user=user, key_id=key_id)
    response = await calls.ask(lambda stubs: stubs.rights.DeleteAccessKey, request)
    return bool(response.existed)


async def access_keys(calls: AdminCalls, user: str | None) -> list[AccessKeyFacts]:
    """Describe the access keys of a user, or of all users."""
    request = pb.DescribeUsersRequest(names=[] if user is None else [user])
    response = await calls.ask(lambda stubs: stubs.rights.DescribeUsers, request)
    return [
        AccessKeyFacts(user=owner.name, key_id=key.key_id, created_ms=key.created_ms)
        for owner in response.users
        for key in owner.access_keys
    ]


async def create_acls(calls: AdminCalls, acls: Iterable[Acl]) -> None:
    """Create ACLs, and raise the first error."""
    with _checking_types():
        request = pb.CreateAclsRequest(acls=list(map(acl_to_pb, acls)))
    await calls.ask(lambda stubs: stubs.rights.CreateAcls, request, first_error=_first_error)


async def acls_for_everybody(list_acls: Callable[..., Awaitable[list[Acl]]]) -> list[Acl]:
    """List the ACLs of the principals that `open_for_everybody` names, with `Admin.acls`."""
    return [*await list_acls(principal=EVERYBODY), *await list_acls(principal=ANONYMOUS_PRINCIPAL)]


async def open_for_everybody(create: Callable[[list[Acl]], Awaitable[None]], existing: Container[Acl]) -> list[Acl]:
    """Add the ACLs that existing clients need before access control starts. Returns those that were added."""
    new = [rule for rule in rules_for_everybody() if rule not in existing]
    if new:
        await create(new)
    return new


async def delete_acls(calls: AdminCalls, acl_filter: AclFilter) -> list[Acl]:
    """Delete the ACLs that match a filter, and return them."""
    with _checking_types():
        request = pb.DeleteAclsRequest(filters=[filter_to_pb(acl_filter)])
    response = await calls.ask(lambda stubs: stubs.rights.DeleteAcls, request, first_error=_first_error)
    return [acl_from_pb(acl) for result in response.results for acl in result.acls]


async def acls(calls: AdminCalls, acl_filter: AclFilter) -> list[Acl]:
    """List the ACLs that match a filter."""
    with _checking_types():
        request = pb.DescribeAclsRequest(filter=filter_to_pb(acl_filter))
    response = await calls.ask(lambda stubs: stubs.rights.DescribeAcls, request)
    return [acl_from_pb(acl) for acl in response.acls]


async def check_acl(
    calls: AdminCalls,
    operation: AclOperation,
    resource_type: ResourceType,
    resource_name: str,
    *,
    principal: str,
    host: str,
    client_id: str,
) -> AclDecision:
    """Request the authorization decision for an operation."""
    with _checking_types():
        request = pb.CheckAclRequest(
            principal=principal,
            host=host,
            operation=operation,  # type: ignore[arg-type]
            resource_type=resource_type,  # type: ignore[arg-type]
            resource_name=resource_name,
            client_id=client_id,
        )
    response = await calls.ask(lambda stubs: stubs.rights.CheckAcl, request)
    rule = acl_from_pb(response.rule) if response.HasField("rule") else None
    return AclDecision(
        is_allowed=response.allowed, rule=rule, reason=response.reason, has_other_cause=response.has_other_cause
    )


async def set_quotas(
    calls: AdminCalls, changes: Mapping[QuotaKey, Mapping[str, float | None]], *, validate_only: bool
) -> None:
    """Change quotas in one request."""
    with _checking_types():
        request = pb.AlterQuotasRequest(
            changes=[
                quota_to_pb(key, name, value) for key, quotas in changes.items() for name, value in quotas.items()
            ],
            validate_only=validate_only,
        )
    await calls.ask(lambda stubs: stubs.rights.AlterQuotas, request)


async def quotas(calls: AdminCalls) -> dict[QuotaKey, dict[str, float]]:
    """List the quotas by entity."""
    response = await calls.ask(lambda stubs: stubs.rights.DescribeQuotas, pb.DescribeQuotasRequest())
    found: dict[QuotaKey, dict[str, float]] = {}
    for key, name, value in map(quota_from_pb, response.quotas):
        if value is not None:
            found.setdefault(key, {})[name] = value
    return found


async def blocked_certificates(calls: AdminCalls) -> dict[str, int]:
    """List the blocked fingerprints with their expiry times."""
    request = pb.ListBlockedCertificatesRequest()
    response = await calls.ask(lambda stubs: stubs.rights.ListBlockedCertificates, request)
    return {certificate.fingerprint: certificate.expires_ms for certificate in response.certificates}


async def set_blocked(calls: AdminCalls, fingerprints: Mapping[str, int], *, unblock: bool) -> None:
    """Block or unblock certificates."""
    certificates = [
        # `openssl x509 -fingerprint` writes AA:BB:...
        pb.BlockedCertificate(fingerprint=fingerprint.replace(":", "").lower(), expires_ms=expires_ms)
        for fingerprint, expires_ms in fingerprints.items()
    ]
    request = pb.BlockCertificatesRequest(certificates=certificates, unblock=unblock)
    await calls.ask(lambda stubs: stubs.rights.BlockCertificates, request)


@contextmanager
def _checking_types() -> Iterator[None]:
    """Report an argument of the wrong type as `InvalidRequest`."""
    try:
        yield
    except (AttributeError, TypeError, ValueError) as error:
        raise InvalidRequest(
            f"invalid ACL, ACL filter or quota: {error}",
            hint="use logcluster.Acl.allow(...), AclOperation, ResourceType and QuotaKey",
        ) from error


def name_list(names: Iterable[str]) -> list[str]:
    """The names as a list; a single string counts as one name."""
    return [names] if isinstance(names, str) else list(names)


def _verifiers(password: str, present: Iterable[pb.UserMechanism] = ()) -> list[pb.ScramVerifier]:
    """The verifier of the password for each mechanism, with the salts of those that are given. Takes about 20 ms."""
    from logcluster.core.rights import scram  # its library takes long to load, and few set passwords

    random_id = SystemEntropy().random_id
    parameters = {mechanism: (random_id(), scram.ITERATIONS) for mechanism in scram.MECHANISMS}
    parameters.update((one.mechanism, (one.salt, one.iterations)) for one in present)
    return verifiers_to_pb(
        scram.verifier_of(password, mechanism, salt=salt, iterations=iterations)
        for mechanism, (salt, iterations) in parameters.items()
    )


def _first_error(response: Any) -> LogClusterError | None:
    return next(filter(None, map(detail_error, response.results)), None)
