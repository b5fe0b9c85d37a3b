"""The rights service: users, ACLs, quotas and blocked certificates."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import grpc

from logcluster.broker.requests.admin import AdminRequests
from logcluster.broker.requests.admin.operation import RIGHTS_SERVICE
from logcluster.broker.requests.rights import RightsRequests
from logcluster.model.errors import UserNotFound
from logcluster.model.rights import AclOperation, ResourceType, User
from logcluster.protocols.grpc.admin_changes import change_servicer
from logcluster.rpc.callers import caller_of
from logcluster.wire.gen.logcluster.v1 import rights_pb2 as pb
from logcluster.wire.rights_messages import acl_to_pb, filter_from_pb, known, quota_to_pb

Context = grpc.aio.ServicerContext[Any, Any]


class RightsServicer(change_servicer(RIGHTS_SERVICE)):  # type: ignore[misc]
    """Serves `RightsService`. The methods for changes are derived from their `AdminOperation` values.

    Args:
        changes: applies changes.
        rights: reads the current users, ACLs, quotas and blocked certificates.
        now_ms: returns the cluster time.
    """

    def __init__(self, changes: AdminRequests, rights: RightsRequests, now_ms: Callable[[], int]) -> None:
        super().__init__(changes)
        self._rights = rights
        self._now_ms = now_ms

    async def DescribeUsers(  # noqa: N802
        self, request: pb.DescribeUsersRequest, context: Context
    ) -> pb.DescribeUsersResponse:
        """Users in order of name.

        Raises:
            UserNotFound: one that is named is not there.
        """
        users = self._rights.users(caller_of(context))
        for name in request.names:
            if name not in users:
                raise UserNotFound(f"user {name!r} does not exist")
        now_ms, has_salts = self._now_ms(), self._rights.keeps_old_passwords
        names = sorted({*request.names} or users)
        return pb.DescribeUsersResponse(users=[_user(users[name], now_ms, has_salts=has_salts) for name in names])

    async def DescribeAcls(  # noqa: N802
        self, request: pb.DescribeAclsRequest, context: Context
    ) -> pb.DescribeAclsResponse:
        acls = self._rights.acls(caller_of(context), filter_from_pb(request.filter))
        return pb.DescribeAclsResponse(acls=map(acl_to_pb, acls))

    async def CheckAcl(self, request: pb.CheckAclRequest, context: Context) -> pb.CheckAclResponse:  # noqa: N802
        explanation = self._rights.explain(
            caller_of(context),
            known(AclOperation, request.operation, "operation"),
            known(ResourceType, request.resource_type, "resource type"),
            request.resource_name,
            principal=request.principal,
            host=request.host,
            client_id=request.client_id,
        )
        rule = None if explanation.rule is None else acl_to_pb(explanation.rule)
        return pb.CheckAclResponse(
            allowed=explanation.is_allowed,
            rule=rule,
            reason=explanation.reason,
            has_other_cause=explanation.has_other_cause,
        )

    async def DescribeQuotas(  # noqa: N802
        self, request: pb.DescribeQuotasRequest, context: Context
    ) -> pb.DescribeQuotasResponse:
        quotas = self._rights.quotas(caller_of(context))
        return pb.DescribeQuotasResponse(
            quotas=[quota_to_pb(key, name, value) for key in quotas for name, value in sorted(quotas[key].items())]
        )

    async def ListBlockedCertificates(  # noqa: N802
        self, request: pb.ListBlockedCertificatesRequest, context: Context
    ) -> pb.ListBlockedCertificatesResponse:
        blocked = self._rights.blocked_certificates(caller_of(context))
        return pb.ListBlockedCertificatesResponse(
            certificates=[
                pb.BlockedCertificate(fingerprint=fingerprint, expires_ms=expires_ms)
                for fingerprint, expires_ms in sorted(blocked.items())
            ]
        )


def _user(user: User, now_ms: int, *, has_salts: bool) -> pb.UserDescription:
    old = user.valid_old_password(now_ms)
    return pb.UserDescription(
        name=user.name,
        mechanisms=[
            pb.UserMechanism(
                mechanism=verifier.mechanism, iterations=verifier.iterations, salt=verifier.salt if has_salts else b""
            )
            for verifier in user.verifiers
        ],
        is_super=user.is_super,
        roles=user.roles,
        access_keys=[pb.AccessKeyDescription(key_id=key.key_id, created_ms=key.created_ms) for key in user.access_keys],
        old_password_until_ms=0 if old is None else old.until_ms,
    )
