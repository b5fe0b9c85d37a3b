"""One identity's connection to the cluster, with everything that was learned through it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Final, Self

from logcluster.apps.console.records.decoding import PageDecoder
from logcluster.apps.overview.monitor import Monitor
from logcluster.model.errors import (
    AuthenticationFailed,
    ClusterAuthorizationFailed,
    InconsistentClusterId,
    LogClusterError,
)
from logcluster.model.principals import acl_principal_key
from logcluster.model.rights import ANY, CLUSTER_NAME, EVERYBODY, ROLE, USER, AclOperation, Permission, ResourceType
from logcluster.runtime.fan_out import fan_out
from logcluster.runtime.scope import TaskScope

if TYPE_CHECKING:
    from logcluster.apps.overview.node_pages import NodePages
    from logcluster.client.admin.rights import CallerFacts
    from logcluster.client.client import Client
    from logcluster.runtime.clock import Clock

VERIFY_INTERVAL_MS: Final = 1_000
VERIFY_WAIT_MS: Final = 1_000
"""If the cluster takes longer, pages go on with the last known identity. The brokers still check every call."""
_ALL_FIGURES: Final = (
    (AclOperation.DESCRIBE, ResourceType.CLUSTER, CLUSTER_NAME),
    (AclOperation.DESCRIBE, ResourceType.GROUP, ANY),
    (AclOperation.READ, ResourceType.TOPIC, ANY),
)

Credentials = Mapping[str, str]
"""The arguments of `logcluster.connect` that identify a user. Empty for an anonymous client."""
Connect = Callable[[Credentials], tuple["Client", "NodePages"]]
"""Returns a client that is not open yet, and an HTTP client for the nodes, both with the given credentials."""


class Viewer:
    """A client and its monitor. Nothing here is shared between identities, so nobody sees what another may see."""

    def __init__(self, client: Client, pages: NodePages, clock: Clock, caller: CallerFacts) -> None:
        self.client = client
        self.caller = caller
        self.monitor = Monitor(client, clock, pages=pages)
        self.jobs = TaskScope("console/jobs")
        self.sees_all_figures = False
        """Whether no topic, group or broker is hidden. Known only with `checks_scope`."""
        self.checks_scope = False
        self._clock = clock
        self._scope = TaskScope("console/viewer")
        self.decoder = PageDecoder(client, self._scope, clock)
        self._is_revoked = self._is_monitoring = False
        self._verification: asyncio.Task[None] | None = None
        self._verification_ms = 0

    @classmethod
    async def open(cls, connect: Connect, credentials: Credentials, clock: Clock) -> Self:
        """Connect, and ask the cluster who this is.

        Raises:
            LogClusterError: The cluster is unreachable or rejects the credentials.
        """
        client, pages = connect(credentials)
        await client.__aenter__()
        try:
            return cls(client, pages, clock, await client.admin.who_am_i())
        except BaseException:
            await client.close()
            raise

    def start_monitor(self) -> None:
        if not self._is_monitoring:
            self._is_monitoring = True
            self._scope.spawn(self.monitor.run(), name="monitor")

    def invalidate(self) -> None:
        """Make the next page reflect a change that this viewer has just made."""
        self.monitor.invalidate()
        self._verification = None

    async def verify(self) -> bool:
        """Return False if the cluster no longer knows this client by the identity that it had when it connected."""
        if self._scope.is_closed:
            return False
        now_ms = self._clock.monotonic_ms()
        task = self._verification
        if task is None or (task.done() and now_ms - self._verification_ms >= VERIFY_INTERVAL_MS):
            task = self._verification = self._scope.spawn(self._ask_identity(), name="identity")
            self._verification_ms = now_ms
        if not task.done() and (left_ms := self._verification_ms + VERIFY_WAIT_MS - now_ms) > 0:
            await asyncio.wait([task], timeout=left_ms / 1000)
        return not self._is_revoked and not self._scope.is_closed

    async def _ask_identity(self) -> None:
        admin = self.client.admin
        try:
            caller = await admin.who_am_i()
            if (caller.principal, caller.rights_apply) != (self.caller.principal, self.caller.rights_apply):
                self._is_revoked = True
                return
            if caller != self.caller:
                self.monitor.invalidate()
            self.caller = caller
            self.sees_all_figures = self.checks_scope and await self._may_see_all_figures()
        except AuthenticationFailed, ClusterAuthorizationFailed, InconsistentClusterId:
            self._is_revoked = True
        except LogClusterError:
            pass  # the pages report that the cluster is unreachable

    async def _may_see_all_figures(self) -> bool:
        if self.caller.is_super:
            return True
        if not all(await fan_out(lambda right: self.may(*right), _ALL_FIGURES, limit=len(_ALL_FIGURES))):
            return False
        # A check of `*` does not consider the ACLs that deny single names.
        own = {acl_principal_key(USER + self.caller.principal), EVERYBODY, *(ROLE + role for role in self.caller.roles)}
        try:
            denials = await self.client.admin.acls(permission=Permission.DENY)
        except ClusterAuthorizationFailed:
            return False
        return not any(acl_principal_key(rule.principal) in own for rule in denials)

    async def may(self, operation: AclOperation, resource_type: ResourceType, name: str) -> bool:
        """Whether the cluster would allow the operation.

        Raises:
            LogClusterError: The cluster did not answer.
        """
        if self.caller.is_super or not self.caller.rights_apply:
            return True
        return (await self.client.admin.check_acl(operation, resource_type, name)).is_allowed

    async def close(self) -> None:
        """Cancel the jobs and disconnect."""
        await self._scope.close()
        await self.jobs.close()
        await self.client.close()
