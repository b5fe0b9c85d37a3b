"""Admin operations on users, ACLs, quotas and blocked certificates."""

from __future__ import annotations

from dataclasses import replace
from typing import Final, cast

from logcluster.broker.requests.access import Operation
from logcluster.broker.requests.admin.operation import (
    RIGHTS_SERVICE,
    ActiveController,
    AdminOperation,
    Audit,
    Authorization,
    Codec,
    LocalOperation,
    Outcome,
    all_applied,
    if_validate_only,
    no_dry_run,
    no_partitions,
    no_result,
    on_cluster,
    read_error,
    split_by_error,
    submit,
    write_error,
)
from logcluster.broker.requests.admin.retries import RESEND
from logcluster.broker.requests.audit import AuditRecord
from logcluster.core.controller.rights_requests import (
    AlterQuotas,
    AlterUser,
    AlterUserResult,
    BlockCertificates,
    CreateAcls,
    CreateUser,
    CreateUserResult,
    DeleteAcls,
    DeletedAcls,
    DeleteUser,
    ImportRights,
    ImportRightsResult,
    QuotaChange,
)
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.rights.quotas import quota_key
from logcluster.model.errors import (
    InvalidRequest,
    LogClusterError,
)
from logcluster.model.rights import Acl, OldPassword, PatternType, User
from logcluster.wire.gen.logcluster.v1 import rights_pb2 as pb
from logcluster.wire.rights_messages import (
    access_keys_from_pb,
    acl_from_pb,
    acl_to_pb,
    filter_from_pb,
    filter_to_pb,
    quota_from_pb,
    quota_to_pb,
    user_to_pb,
    verifiers_from_pb,
    verifiers_to_pb,
)

_DEFAULT: Final = "<default>"


# Users.


def _new_user_record(request: CreateUser) -> AuditRecord:
    change = {"password": bool(request.verifiers), "superuser": request.is_super, "roles": list(request.roles)}
    return AuditRecord("create_user", [request.name], change)


def _read_new_user(message: pb.CreateUserRequest) -> CreateUser:
    old = OldPassword(verifiers=verifiers_from_pb(message.old_verifiers), until_ms=message.old_password_until_ms)
    return CreateUser(
        name=message.name,
        verifiers=verifiers_from_pb(message.verifiers),
        is_super=message.is_super,
        roles=tuple(message.roles),
        access_keys=access_keys_from_pb(message.access_keys),
        old_password=old if old.verifiers else None,
    )


def _write_new_user(request: CreateUser) -> pb.CreateUserRequest:
    return user_to_pb(
        User(
            name=request.name,
            verifiers=request.verifiers,
            is_super=request.is_super,
            roles=request.roles,
            access_keys=request.access_keys,
            old_password=request.old_password,
        )
    )


async def _create_user(controller: ActiveController, request: CreateUser) -> CreateUserResult:
    return cast(CreateUserResult, await controller.driver.create_user(request))


CREATE_USER: Final = AdminOperation[CreateUser, CreateUserResult](
    rpc=RIGHTS_SERVICE.rpc("CreateUser"),
    request_type=CreateUser,
    codec=Codec(
        read_request=_read_new_user,
        write_request=_write_new_user,
        read_result=lambda message: CreateUserResult(is_super=message.is_super),
        write_result=lambda result: pb.CreateUserResponse(is_super=result.is_super),
    ),
    permission=on_cluster(Operation.ALTER_CLUSTER),
    audit=Audit(_new_user_record, all_applied),
    is_dry_run=no_dry_run,
    partition_mutations=no_partitions,
    execute=_create_user,
    is_visible=lambda request, _result, image: request.name in image.rights.users,
    retry=RESEND,
)


def _read_alter_user(message: pb.AlterUserRequest) -> AlterUser:
    return AlterUser(
        name=message.name,
        verifiers=verifiers_from_pb(message.verifiers),
        remove_mechanisms=tuple(message.remove_mechanisms),
        is_super=message.is_super if message.HasField("is_super") else None,
        add_roles=tuple(message.add_roles),
        remove_roles=tuple(message.remove_roles),
        keep_old_password_ms=message.keep_old_password_ms,
    )


def _write_alter_user(request: AlterUser) -> pb.AlterUserRequest:
    return pb.AlterUserRequest(
        name=request.name,
        verifiers=verifiers_to_pb(request.verifiers),
        remove_mechanisms=request.remove_mechanisms,
        is_super=request.is_super,
        add_roles=request.add_roles,
        remove_roles=request.remove_roles,
        keep_old_password_ms=request.keep_old_password_ms,
    )


def _user_changes(request: AlterUser) -> dict[str, object]:
    changes = {
        "password": bool(request.verifiers or request.remove_mechanisms) or None,
        "keep_old_password_ms": request.keep_old_password_ms or None,
        "superuser": request.is_super,
        "add_roles": list(request.add_roles) or None,
        "remove_roles": list(request.remove_roles) or None,
    }
    return {name: value for name, value in changes.items() if value is not None}


async def _alter_user(controller: ActiveController, request: AlterUser) -> AlterUserResult | None:
    return cast(AlterUserResult | None, await submit(controller, replace(request, time_ms=controller.time_ms())))


def _read_alter_user_result(message: pb.AlterUserResponse) -> AlterUserResult | None:
    return (
        AlterUserResult(old_password_until_ms=message.old_password_until_ms) if message.old_password_until_ms else None
    )


def _user_is_altered(request: AlterUser, result: AlterUserResult | None, image: MetadataImage) -> bool:
    user = image.rights.users.get(request.name)
    return (
        user is not None
        and {*request.verifiers} <= {*user.verifiers}
        and not {*request.remove_mechanisms} & {verifier.mechanism for verifier in user.verifiers}
        and (result is None or result.old_password_until_ms == (user.old_password and user.old_password.until_ms))
        and request.is_super in (None, user.is_super)
        and {*request.add_roles} <= {*user.roles}
        and not {*request.remove_roles} & {*user.roles}
    )


ALTER_USER: Final = AdminOperation[AlterUser, AlterUserResult | None](
    rpc=RIGHTS_SERVICE.rpc("AlterUser"),
    request_type=AlterUser,
    codec=Codec(
        read_request=_read_alter_user,
        write_request=_write_alter_user,
        read_result=_read_alter_user_result,
        write_result=lambda result: pb.AlterUserResponse(
            old_password_until_ms=result.old_password_until_ms if result else 0
        ),
    ),
    permission=on_cluster(Operation.ALTER_CLUSTER),
    audit=Audit(lambda request: AuditRecord("alter_user", [request.name], _user_changes(request)), all_applied),
    is_dry_run=no_dry_run,
    partition_mutations=no_partitions,
    execute=_alter_user,
    is_visible=_user_is_altered,
    retry=RESEND,
)


DELETE_USER: Final = AdminOperation[DeleteUser, None](
    rpc=RIGHTS_SERVICE.rpc("DeleteUser"),
    request_type=DeleteUser,
    codec=Codec(
        read_request=lambda message: DeleteUser(name=message.name, opens_cluster=message.opens_cluster),
        write_request=lambda request: pb.DeleteUserRequest(name=request.name, opens_cluster=request.opens_cluster),
        read_result=no_result,
        write_result=lambda _result: pb.DeleteUserResponse(),
    ),
    permission=on_cluster(Operation.ALTER_CLUSTER),
    audit=Audit(
        lambda request: AuditRecord("delete_user", [request.name], {"open_cluster": request.opens_cluster}), all_applied
    ),
    is_dry_run=no_dry_run,
    partition_mutations=no_partitions,
    execute=submit,
    is_visible=lambda request, _result, image: request.name not in image.rights.users,
    retry=RESEND,
)


# ACLs.


AclErrors = tuple[LogClusterError | None, ...]


def _acl_text(acl: Acl) -> str:
    """An ACL on one line: `User:alice ALLOW READ TOPIC orders.* from *`."""
    end = "*" if acl.pattern_type is PatternType.PREFIXED else ""
    return (
        f"{acl.principal} {acl.permission.name} {acl.operation.name} {acl.resource_type.name} "
        f"{acl.resource_name}{end} from {acl.host}"
    )


def _acls_are_visible(request: CreateAcls, errors: AclErrors, image: MetadataImage) -> bool:
    rights = image.rights
    return all(
        error or rights.resolved_acl(acl) in rights.acls for acl, error in zip(request.acls, errors, strict=True)
    )


def _deleted(results: tuple[DeletedAcls, ...]) -> list[Acl]:
    return [acl for result in results for acl in result.acls]


def _deletion_outcomes(record: AuditRecord, results: tuple[DeletedAcls, ...]) -> list[Outcome]:
    """The request has only filters, so the targets come from the result."""
    return [Outcome(record._replace(targets=list(map(_acl_text, _deleted(results)))))]


CREATE_ACLS: Final = AdminOperation[CreateAcls, AclErrors](
    rpc=RIGHTS_SERVICE.rpc("CreateAcls"),
    request_type=CreateAcls,
    codec=Codec(
        read_request=lambda message: CreateAcls(acls=tuple(map(acl_from_pb, message.acls))),
        write_request=lambda request: pb.CreateAclsRequest(acls=map(acl_to_pb, request.acls)),
        read_result=lambda message: tuple(map(read_error, message.results)),
        write_result=lambda errors: pb.CreateAclsResponse(
            results=[pb.AclResult(error=write_error(error)) for error in errors]
        ),
    ),
    permission=on_cluster(Operation.ALTER_CLUSTER),
    audit=Audit(
        lambda request: AuditRecord("create_acl", list(map(_acl_text, request.acls))),
        lambda record, errors: split_by_error(record, zip(record.targets, errors, strict=False)),
    ),
    is_dry_run=no_dry_run,
    partition_mutations=no_partitions,
    execute=submit,
    is_visible=_acls_are_visible,
    retry=RESEND,
)


DELETE_ACLS: Final = AdminOperation[DeleteAcls, tuple[DeletedAcls, ...]](
    rpc=RIGHTS_SERVICE.rpc("DeleteAcls"),
    request_type=DeleteAcls,
    codec=Codec(
        read_request=lambda message: DeleteAcls(filters=tuple(map(filter_from_pb, message.filters))),
        write_request=lambda request: pb.DeleteAclsRequest(filters=map(filter_to_pb, request.filters)),
        read_result=lambda message: tuple(
            DeletedAcls(tuple(map(acl_from_pb, result.acls))) for result in message.results
        ),
        write_result=lambda results: pb.DeleteAclsResponse(
            results=[pb.DeletedAcls(acls=map(acl_to_pb, result.acls)) for result in results]
        ),
    ),
    permission=on_cluster(Operation.ALTER_CLUSTER),
    audit=Audit(lambda _request: AuditRecord("delete_acl"), _deletion_outcomes),
    is_dry_run=no_dry_run,
    partition_mutations=no_partitions,
    execute=submit,
    is_visible=lambda _request, results, image: not any(acl in image.rights.acls for acl in _deleted(results)),
    retry=RESEND,
)


# Quotas.


def _quota_text(change: QuotaChange) -> str:
    entity = " ".join(f"{field}={name or _DEFAULT}" for field, name in change.key._asdict().items() if name is not None)
    return f"{entity} {change.name}={change.value}"


def _quotas_are_visible(request: AlterQuotas, _result: None, image: MetadataImage) -> bool:
    rights = image.rights
    by_key = {quota_key(key): values for key, values in rights.quotas.items()}
    changes = [(rights.resolved_entity(key), name, value) for key, name, value in request.changes]
    return all(
        rights.quotas.get(key, by_key.get(quota_key(key), {})).get(name) == value for key, name, value in changes
    )


ALTER_QUOTAS: Final = AdminOperation[AlterQuotas, None](
    rpc=RIGHTS_SERVICE.rpc("AlterQuotas"),
    request_type=AlterQuotas,
    codec=Codec(
        read_request=lambda message: AlterQuotas(
            changes=tuple(QuotaChange(*quota_from_pb(change)) for change in message.changes),
            validate_only=message.validate_only,
        ),
        write_request=lambda request: pb.AlterQuotasRequest(
            changes=[quota_to_pb(*change) for change in request.changes], validate_only=request.validate_only
        ),
        read_result=no_result,
        write_result=lambda _result: pb.AlterQuotasResponse(),
    ),
    permission=on_cluster(Operation.ALTER_CLUSTER_CONFIG),
    audit=Audit(lambda request: AuditRecord("alter_quota", list(map(_quota_text, request.changes))), all_applied),
    is_dry_run=if_validate_only,
    partition_mutations=no_partitions,
    execute=submit,
    is_visible=_quotas_are_visible,
    retry=RESEND,
)


# Certificates.


def _read_block(message: pb.BlockCertificatesRequest) -> BlockCertificates:
    certificates: dict[str, int] = {}
    for certificate in message.certificates:
        if certificates.setdefault(certificate.fingerprint, certificate.expires_ms) != certificate.expires_ms:
            raise InvalidRequest(f"certificate {certificate.fingerprint} is listed twice with different expiry times")
    return BlockCertificates(certificates=certificates, unblock=message.unblock)


def _write_block(request: BlockCertificates) -> pb.BlockCertificatesRequest:
    certificates = [
        pb.BlockedCertificate(fingerprint=fingerprint, expires_ms=expires_ms)
        for fingerprint, expires_ms in request.certificates.items()
    ]
    return pb.BlockCertificatesRequest(certificates=certificates, unblock=request.unblock)


def _block_record(request: BlockCertificates) -> AuditRecord:
    return AuditRecord("unblock_certificate" if request.unblock else "block_certificate", list(request.certificates))


def _block_is_visible(request: BlockCertificates, _result: None, image: MetadataImage) -> bool:
    blocked = image.rights.blocked_certificates
    return all((fingerprint in blocked) is not request.unblock for fingerprint in request.certificates)


BLOCK_CERTIFICATES: Final = AdminOperation[BlockCertificates, None](
    rpc=RIGHTS_SERVICE.rpc("BlockCertificates"),
    request_type=BlockCertificates,
    codec=Codec(
        read_request=_read_block,
        write_request=_write_block,
        read_result=no_result,
        write_result=lambda _result: pb.BlockCertificatesResponse(),
    ),
    permission=on_cluster(Operation.ALTER_CLUSTER),
    audit=Audit(_block_record, all_applied),
    is_dry_run=no_dry_run,
    partition_mutations=no_partitions,
    execute=lambda controller, request: submit(controller, replace(request, time_ms=controller.time_ms())),
    is_visible=_block_is_visible,
    retry=RESEND,
)


# Restore.


def _read_import(message: pb.ImportRightsRequest) -> ImportRights:
    return ImportRights(
        users=tuple(map(_read_new_user, message.users)),
        acls=tuple(map(acl_from_pb, message.acls)),
        quotas=tuple(QuotaChange(*quota_from_pb(change)) for change in message.quotas),
        certificates={certificate.fingerprint: certificate.expires_ms for certificate in message.certificates},
        validate_only=message.validate_only,
        standby_source=message.standby_source,
        deleted_users=tuple(message.deleted_users),
        deleted_acls=tuple(map(acl_from_pb, message.deleted_acls)),
        unblocked_fingerprints=tuple(message.unblocked_fingerprints),
    )


def _write_import(request: ImportRights) -> pb.ImportRightsRequest:
    return pb.ImportRightsRequest(
        users=map(_write_new_user, request.users),
        acls=map(acl_to_pb, request.acls),
        quotas=[quota_to_pb(*change) for change in request.quotas],
        certificates=_write_block(BlockCertificates(certificates=request.certificates)).certificates,
        validate_only=request.validate_only,
        standby_source=request.standby_source,
        deleted_users=request.deleted_users,
        deleted_acls=map(acl_to_pb, request.deleted_acls),
        unblocked_fingerprints=request.unblocked_fingerprints,
    )


def _import_record(request: ImportRights) -> AuditRecord:
    change = {
        "superusers": [user.name for user in request.users if user.is_super],
        "acls": list(map(_acl_text, request.acls)),
        "quotas": list(map(_quota_text, request.quotas)),
        "certificates": list(request.certificates),
    }
    if request.standby_source:
        change["deleted_users"] = list(request.deleted_users)
        change["deleted_acls"] = list(map(_acl_text, request.deleted_acls))
        change["unblocked_certificates"] = list(request.unblocked_fingerprints)
    return AuditRecord("import_rights", [user.name for user in request.users], change)


def _import_outcomes(record: AuditRecord, result: ImportRightsResult) -> list[Outcome]:
    kept = frozenset(result.kept_users)
    return [Outcome(record._replace(targets=[name for name in record.targets if name not in kept]))]


async def _import_rights(controller: ActiveController, request: ImportRights) -> ImportRightsResult:
    seals, existing = controller.seals, controller.driver.committed.rights.users
    users = []
    for user in request.users:
        known = existing[user.name].access_keys if user.name in existing else ()
        users.append(replace(user, access_keys=seals.prefer_usable(user.access_keys, known)))
    result = cast(ImportRightsResult, await controller.driver.create_user(replace(request, users=tuple(users))))
    locked = [user.name for user in users if not all(map(seals.is_usable, user.access_keys))]
    return replace(result, locked_key_users=tuple(locked))


def _import_is_visible(request: ImportRights, result: ImportRightsResult, image: MetadataImage) -> bool:
    rights = image.rights
    return (
        (bool(result.kept_users) or all(user.name in rights.users for user in request.users))
        and all(acl in rights.acls for acl in request.acls)
        and all(acl not in rights.acls or acl in request.acls for acl in request.deleted_acls)
        and all(value is None or name in rights.quotas.get(key, {}) for key, name, value in request.quotas)
        and all(fingerprint in rights.blocked_certificates for fingerprint in request.certificates)
    )


IMPORT_RIGHTS: Final = AdminOperation[ImportRights, ImportRightsResult](
    rpc=RIGHTS_SERVICE.rpc("ImportRights"),
    request_type=ImportRights,
    codec=Codec(
        read_request=_read_import,
        write_request=_write_import,
        read_result=lambda message: ImportRightsResult(
            kept_users=tuple(message.kept_users),
            was_open=message.was_open,
            locked_key_users=tuple(message.locked_key_users),
        ),
        write_result=lambda result: pb.ImportRightsResponse(
            kept_users=result.kept_users, was_open=result.was_open, locked_key_users=result.locked_key_users
        ),
    ),
    permission=Authorization(
        Operation.ALTER_CLUSTER,
        lambda _request: ("",),
        lambda request, _image: [(Operation.ALTER_CLUSTER_CONFIG, "")] if request.quotas else [],
    ),
    audit=Audit(_import_record, _import_outcomes),
    is_dry_run=if_validate_only,
    partition_mutations=no_partitions,
    execute=_import_rights,
    is_visible=_import_is_visible,
    retry=RESEND,
)


# Handled by the broker that receives the request.

DESCRIBE_USERS: Final = LocalOperation(rpc=RIGHTS_SERVICE.rpc("DescribeUsers"), permission=Operation.DESCRIBE_CLUSTER)
DESCRIBE_ACLS: Final = LocalOperation(rpc=RIGHTS_SERVICE.rpc("DescribeAcls"), permission=Operation.DESCRIBE_CLUSTER)
CHECK_ACL: Final = LocalOperation(rpc=RIGHTS_SERVICE.rpc("CheckAcl"), permission=Operation.AUTHENTICATE)
DESCRIBE_QUOTAS: Final = LocalOperation(
    rpc=RIGHTS_SERVICE.rpc("DescribeQuotas"), permission=Operation.DESCRIBE_CLUSTER_CONFIG
)
LIST_BLOCKED_CERTIFICATES: Final = LocalOperation(
    rpc=RIGHTS_SERVICE.rpc("ListBlockedCertificates"), permission=Operation.DESCRIBE_CLUSTER
)
