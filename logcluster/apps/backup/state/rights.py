"""Restores users, ACLs, quotas and blocked certificates without locking the restore out.

Normally they are one atomic change. If they exceed one request, the users come last, and super users first among them.
"""

from __future__ import annotations

from collections.abc import Sequence

from logcluster.client.admin.calls import AdminCalls
from logcluster.client.context import Context
from logcluster.client.retry import AfterUnknownOutcome
from logcluster.core.metadata.records import (
    AclRecord,
    BlockedCertificateRecord,
    MetadataRecord,
    QuotaRecord,
    RemoveUserRecord,
    UserRecord,
)
from logcluster.model.errors import BackupRefused, ClusterAuthorizationFailed
from logcluster.model.limits import METADATA_BATCH_RECORDS_MAX
from logcluster.wire.gen.logcluster.v1 import rights_pb2 as pb
from logcluster.wire.rights_messages import acl_to_pb, quota_to_pb, user_to_pb

TIMEOUT_MS = 120_000


class RightsRestore:
    """The rights of one backup.

    Args:
        standby_source: set by a standby, whose records also replace and remove rights.

    Attributes:
        kept_users: users of the backup that the cluster already has with another password or other privileges.
        locked_key_users: users with an access key that none of the cluster's secrets can decrypt.
    """

    def __init__(self, context: Context, records: Sequence[MetadataRecord], standby_source: str = "") -> None:
        self.kept_users: dict[str, None] = {}
        self.locked_key_users: dict[str, None] = {}
        self._calls = AdminCalls(context)
        self._user_count = sum(isinstance(record, UserRecord) for record in records)
        ordered = sorted(records, key=lambda item: 0 if not isinstance(item, UserRecord) else 2 - item.user.is_super)
        # Split from the end, so that the users share the last request if they fit.
        size = METADATA_BATCH_RECORDS_MAX
        self._requests = [_request(ordered[max(0, end - size) : end]) for end in range(len(ordered), 0, -size)][::-1]
        for request in self._requests:
            request.standby_source = standby_source

    @property
    def counts(self) -> dict[str, int]:
        """How many items of each kind the backup has."""
        kinds = ("users", "acls", "quotas", "certificates")
        return {kind: sum(len(getattr(request, kind)) for request in self._requests) for kind in kinds}

    async def check(self) -> None:
        """Raise what `run` would raise now. Even without rights, the caller needs the permission."""
        for request in self._requests or [pb.ImportRightsRequest()]:
            dry_run = pb.ImportRightsRequest()
            dry_run.CopyFrom(request)
            dry_run.validate_only = True
            response = await self._calls.ask(lambda stubs: stubs.rights.ImportRights, dry_run)
            self.locked_key_users.update(dict.fromkeys(response.locked_key_users))
            if response.was_open and self._user_count > METADATA_BATCH_RECORDS_MAX:
                raise BackupRefused(
                    f"the backup has {self._user_count} users, but a cluster without users can receive at most "
                    f"{METADATA_BATCH_RECORDS_MAX} at once",
                    hint="create a user with `logcluster user create NAME`, and restore as that user",
                )

    async def run(self) -> None:
        """Add the rights. Users that exist are left as they are."""
        for request in self._requests:
            try:
                response = await self._calls.ask(
                    lambda stubs: stubs.rights.ImportRights, request, repeats_ok=False, timeout_ms=TIMEOUT_MS
                )
            except AfterUnknownOutcome as doubt:
                # The caller had the permission until now, so the attempt without a response has taken effect.
                if request is self._requests[-1] and isinstance(doubt.error, ClusterAuthorizationFailed):
                    return
                raise doubt.error from None
            self.kept_users.update(dict.fromkeys(response.kept_users))
            self.locked_key_users.update(dict.fromkeys(response.locked_key_users))


def locked_keys_warning(users: Sequence[str], origin: str) -> str:
    """Say whose SQS and MNS clients this cluster will reject, and the remedy."""
    more = f" and {len(users) - 1} more" if len(users) > 1 else ""
    return (
        f"the access keys of user {users[0]!r}{more} do not work here; add the cluster secret of {origin} as a second "
        "line of security.secret_file on every node, and restart"
    )


def _request(records: Sequence[MetadataRecord]) -> pb.ImportRightsRequest:
    request = pb.ImportRightsRequest()
    for record in records:
        match record:
            case UserRecord(user=user):
                request.users.append(user_to_pb(user))
            case RemoveUserRecord():
                request.deleted_users.append(record.name)
            case AclRecord(is_removed=True):
                request.deleted_acls.append(acl_to_pb(record.acl))
            case BlockedCertificateRecord(is_removed=True):
                request.unblocked_fingerprints.append(record.fingerprint)
            case AclRecord():
                request.acls.append(acl_to_pb(record.acl))
            case QuotaRecord():
                request.quotas.append(quota_to_pb(record.key, record.name, record.value))
            case BlockedCertificateRecord():
                request.certificates.add(fingerprint=record.fingerprint, expires_ms=record.expires_ms)
    return request
