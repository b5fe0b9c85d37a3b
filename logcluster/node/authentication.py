"""The part of a node's wiring that is about who is calling; see `node`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from types import TracebackType
from typing import TYPE_CHECKING, Final, Self

from logcluster.api.authentication_service import AuthenticationServicer
from logcluster.broker.authentication.authenticator import Authenticator
from logcluster.config import NodeConfig
from logcluster.config.sections import SecuritySection
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.node.component import RpcServer
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor, ThreadedDisk
from logcluster.runtime.entropy import Entropy
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.v1 import authentication_pb2_grpc

if TYPE_CHECKING:
    from logcluster.broker.authentication.tokens import OidcTokens

LOOK_INTERVAL_MS: Final = 500
"""How soon a connection is looked at when users have changed."""


class NodeAuthentication:
    """The authenticator of all listeners, and its service; `async with` has it look at the users' changes.

    Args:
        rights: what the metadata say now; None while the node does not know them.
        disk: in the simulator, nothing runs on threads.
        node_secrets: who knows one of them is a node.

    Raises:
        InvalidConfig: the keys of the tokens' issuer are in a file, and it cannot be used.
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
        self._rights = rights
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
        self._servicer = AuthenticationServicer(
            self.authenticator, rights=rights, now_ms=clock.now_ms, is_required=config.security.require_authentication
        )

    def on_first_user(self, ask_again: Callable[[], None]) -> None:
        """Have `ask_again` called when the first user comes or the last one goes: who may act as a node changes then.

        It looks at every connection, which would take too long for each rule that is added.
        """
        was_open: bool | None = None

        def look() -> None:
            nonlocal was_open
            rights = self._rights()
            is_open = None if rights is None else rights.is_open
            if is_open is not was_open:
                was_open = is_open
                ask_again()

        self.authenticator.on_change(look)

    def add_service(self, server: RpcServer) -> None:
        """Serve it on the lane or gRPC."""
        server.add_public(authentication_pb2_grpc.add_AuthenticationServiceServicer_to_server, self._servicer)

    async def _watch(self) -> None:
        while True:
            await self._clock.sleep_ms(LOOK_INTERVAL_MS)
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
