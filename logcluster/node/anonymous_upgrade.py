"""Keeps the first start after an upgrade from locking out anonymous clients. It changes nothing on the disk.

Before 0.15.0, a node beyond loopback served such clients by default, and `User:*` included them.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import grpc

from logcluster.broker.rebuild.stored_metadata import stored_image
from logcluster.config.node import NodeConfig
from logcluster.core.metadata.image import EMPTY, MetadataImage
from logcluster.core.rights.anonymous import anonymous_copies, anonymous_grants
from logcluster.core.rights.wording import rule_text
from logcluster.model.acl_filters import AclFilter
from logcluster.model.errors import InvalidConfig, LogClusterError
from logcluster.model.ids import Endpoint
from logcluster.model.rights import Acl
from logcluster.node.security import NodeSecurity
from logcluster.rpc.channels import ChannelPool
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.scope import TaskScope
from logcluster.storage.checkpoints import BOOT_FILE, QUORUM_DIRECTORY
from logcluster.storage.inspection.files import ReadOnlyFiles, read_if_valid
from logcluster.storage.inspection.quorum_copy import is_quorum_store, read_quorum_store
from logcluster.storage.last_run import was_open_by_default
from logcluster.wire.gen.logcluster.v1 import rights_pb2 as pb, rights_pb2_grpc
from logcluster.wire.rights_messages import acl_from_pb, filter_to_pb

ASK_TIMEOUT_MS: Final = 3_000
_SEE: Final = 'see "Anonymous clients" in docs/operations.md'


class Rules(NamedTuple):
    """What decided about anonymous clients under the older release."""

    has_users: bool
    acls: Collection[Acl]


async def check_keeps_anonymous_clients(config: NodeConfig, security: NodeSecurity, disk: DiskExecutor) -> None:
    """Raise `InvalidConfig` if an older release ran here last, and served clients that this one would reject."""
    if config.security.require_authentication or not await disk.run(partial(_has_older_data, config)):
        return
    stored = await disk.run(partial(_stored_metadata, config))
    brokers = [Endpoint(broker.host, broker.lane_port) for broker in stored.brokers.values() if broker.host]
    async with security.separate_channels() as channels:
        # The running nodes come first: the operator may have added ACLs since this one stopped.
        rules = await _ask_any(channels, {*config.voter_endpoints().values(), *brokers})
    if rules is None and stored.offset:
        rules = Rules(bool(stored.rights.users), stored.rights.acls)
    check_rules(rules, is_closed=config.requires_authentication)


def check_rules(rules: Rules | None, *, is_closed: bool) -> None:
    """Raise `InvalidConfig` if anonymous clients would lose access. `rules` is None if they are unknown."""
    if is_closed:
        if rules is None:
            why = "no voter says whether the cluster has any"
        elif not rules.has_users:
            why = "the previous release served them, because there are no users"
        elif anonymous_grants(rules.acls) or anonymous_copies(rules.acls):
            why = "the previous release served them, through ACLs for User:* or User:anonymous"
        else:
            return
        raise InvalidConfig(
            f"without security.open, this node would reject anonymous clients; {why}",
            hint="set security.open = true to keep serving them, or security.require_authentication = true to reject "
            f"them; {_SEE}",
        )
    if rules is not None and rules.has_users and (missing := anonymous_copies(rules.acls).difference(rules.acls)):
        more = f", and {len(missing) - 1} more" if len(missing) > 1 else ""
        raise InvalidConfig(
            f"User:* no longer includes anonymous clients, which would lose access without the ACL "
            f"`{rule_text(min(missing))}`{more}",
            hint="add the ACLs of User:* for `anonymous` too, or reject such clients with "
            f"security.require_authentication = true instead of security.open; {_SEE}",
        )


def _has_older_data(config: NodeConfig) -> bool:
    try:
        return was_open_by_default(read_if_valid(ReadOnlyFiles(), config.data.dir, BOOT_FILE))
    except OSError:
        return False  # opening the directory reports it


def _stored_metadata(config: NodeConfig) -> MetadataImage:
    """The metadata of this machine's voter; empty if it has none that can be read."""
    directory = Path(config.data.dir)
    store = str((directory.parent if config.node.process else directory) / QUORUM_DIRECTORY)
    try:
        return stored_image(read_quorum_store(store)) if is_quorum_store(store) else EMPTY
    except LogClusterError, OSError:
        return EMPTY


async def _ask_any(channels: ChannelPool, endpoints: Iterable[Endpoint]) -> Rules | None:
    async with TaskScope("rules") as scope:
        for task in [scope.spawn(_ask(channels, endpoint), name=str(endpoint)) for endpoint in sorted(endpoints)]:
            rules: Rules | None = await task
            if rules is not None:
                return rules
    return None


async def _ask(channels: ChannelPool, endpoint: Endpoint) -> Rules | None:
    stub: rights_pb2_grpc.RightsServiceAsyncStub = rights_pb2_grpc.RightsServiceStub(channels.channel(endpoint))
    timeout_s = ASK_TIMEOUT_MS / 1000
    try:
        users = await stub.DescribeUsers(pb.DescribeUsersRequest(), timeout=timeout_s)
        acls = await stub.DescribeAcls(pb.DescribeAclsRequest(filter=filter_to_pb(AclFilter())), timeout=timeout_s)
    except grpc.aio.AioRpcError:
        return None
    return Rules(bool(users.users), [acl_from_pb(acl) for acl in acls.acls])
