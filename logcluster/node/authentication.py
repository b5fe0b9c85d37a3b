"""Builds the authenticator that all listeners of a node share."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from types import TracebackType
from typing import TYPE_CHECKING, Final, Self

from logcluster.broker.authentication.authenticator import Authenticator
from logcluster.broker.authentication.key_seals import KeySeals
from logcluster.config.node import NodeConfig
from logcluster.config.sections import SecuritySection
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.node.component import RpcServer
from logcluster.node.services.authentication_service import AuthenticationServicer
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor, ThreadedDisk
from logcluster.runtime.entropy import Entropy
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.ticks import wait_for_tick
from logcluster.wire.gen.logcluster.v1 import authentication_pb2_grpc

if TYPE_CHECKING:
    from logcluster.broker.authentication.tokens import OidcTokens

LOOK_INTERVAL_MS: Final = 500
"""How often the node checks whether the users have changed."""


class NodeAuthentication:
    """The authenticator of all listeners, and its service. Inside `async with`, it follows changes to the users.

    Args:
        rights: returns the current users and ACLs, or None while the node has not loaded them.
        disk: in the simulator, also runs the work that otherwise has its own thread.
        node_secrets: a caller that has one of these is trusted as a node.

    Raises:
        InvalidConfig: the file with the token issuer's keys cannot be used.
    """

    def __init__(
        self,
        config: NodeConfig,
        *,
        rights: Callable[[], RightsImage | None],
        clock: Clock,
        disk: DiskExecutor,
        entropy: Entropy,
        node_secrets: Sequence[str],
    ) -> None:
        self.rights = rights
        self._clock = clock
        self._worker = ThreadedDisk(threads_max=1, name="passwords") if isinstance(disk, ThreadedDisk) else disk
        self._scope = TaskScope("authentication")
        self._tokens = _tokens(config.security, clock=clock, disk=disk) if config.security.oidc_issuer else None
        self.authenticator = Authenticator(
            rights=rights,
            clock=clock,
            worker=self._worker,
            random_id=entropy.random_id,
            cluster_id=config.cluster.id,
            node_secrets=node_secrets,
            tokens=self._tokens,
        )
        self.seals = KeySeals(node_secrets, entropy.random_id)
        self._servicer = AuthenticationServicer(
            self.authenticator,
            rights=rights,
            now_ms=clock.now_ms,
            is_required=config.requires_authentication,
            allows_external_anonymous=config.external.allow_anonymous,
        )

    def is_loading(self) -> bool:
        """Return whether the node is still starting, and cannot authenticate any client."""
        return self.rights() is None

    def on_first_user(self, ask_again: Callable[[], None]) -> None:
        """Call `ask_again` when the first user is created or the last one is deleted, which changes who may act as a
        node.

        The callback rechecks every connection, which would be too slow to do for every new ACL.
        """
        was_open: bool | None = None

        def look() -> None:
            nonlocal was_open
            rights = self.rights()
            is_open = None if rights is None else rights.is_open
            if is_open is not was_open:
                was_open = is_open
                ask_again()

        self.authenticator.on_change(look)

    def add_service(self, server: RpcServer) -> None:
        """Register the authentication service."""
        server.add_public(authentication_pb2_grpc.add_AuthenticationServiceServicer_to_server, self._servicer)

    async def _watch(self) -> None:
        while True:
            await wait_for_tick(self._clock, LOOK_INTERVAL_MS)
            self.authenticator.look()

    async def __aenter__(self) -> Self:
        if self._tokens is not None:
            await self._tokens.__aenter__()
        self._scope.spawn(self._watch(), name="watch")
        return self

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self._scope.close()
        if self._tokens is not None:
            await self._tokens.__aexit__(error_type, error, traceback)
        if isinstance(self._worker, ThreadedDisk):
            self._worker.close()


def _tokens(security: SecuritySection, *, clock: Clock, disk: DiskExecutor) -> OidcTokens:
    from logcluster.broker.authentication.tokens import OidcTokens  # nodes without tokens do not wait for its library

    return OidcTokens(security, clock=clock, disk=disk)
