"""Builds a node's TLS, its credentials towards other nodes, and its access control."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from types import TracebackType
from typing import Final, Self

from logcluster.broker.requests.access import Access
from logcluster.broker.requests.audit import Refusals
from logcluster.broker.requests.request_sizes import large_request_refusal
from logcluster.config.node import NodeConfig
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.core.rights.principal_rules import PrincipalRules
from logcluster.rpc.certificates import Certificates
from logcluster.rpc.channels import ChannelPool
from logcluster.rpc.cluster_secret import read_secrets
from logcluster.rpc.credentials import NodeCredentials
from logcluster.rpc.grpc_callers import GrpcCallers
from logcluster.rpc.lane.network import LaneNetwork, LaneOptions
from logcluster.rpc.mixed_network import MixedNetwork, PlainCallers
from logcluster.rpc.node_tls import NodeTls
from logcluster.rpc.request_budget import RequestBudget
from logcluster.runtime import logs
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.scope import TaskScope

LOOK_INTERVAL_MS: Final = 500
"""The longest delay between blocking a certificate and closing its connections."""

log = logs.get_logger("node")


class NodeSecurity:
    """The security state that all listeners and channels of a node share. Inside `async with`, it is kept current.

    Args:
        network: replaces TCP in the simulator.

    Raises:
        InvalidConfig: a file named in the configuration cannot be used.
    """

    def __init__(self, config: NodeConfig, *, clock: Clock, disk: DiskExecutor, network: LaneNetwork | None) -> None:
        section = config.security
        self.tls = NodeTls(config.tls, clock=clock, disk=disk) if config.tls.is_on else None
        self.plain_callers = PlainCallers(clock) if config.tls.accept_plain else None
        self.network = MixedNetwork(self.plain_callers) if self.plain_callers and network is None else network
        self.secrets = read_secrets(section.secret_file) if section.secret_file else ()
        """The cluster secrets. A caller that has one is trusted as a node. There are several during a rotation."""
        self.identity = NodeCredentials(self.secrets) if self.secrets else None
        """The credentials with which this node authenticates to other nodes, even if they do not require it yet."""
        self.certificates = Certificates(
            rules=PrincipalRules(section.principal_rules), node_subjects=config.tls.node_subjects
        )
        self.grpc_callers = GrpcCallers(self.certificates)
        self._config = config
        self._clock = clock
        self._scope = TaskScope("security")

    def access(self, rights: Callable[[], RightsImage | None]) -> Access:
        """Make the object that decides, for all ports, what a caller may do."""
        return Access(
            rights=rights,
            demands_proof_of_nodes=self._config.demands_proof_of_nodes,
            requires_authentication=self._config.requires_authentication,
            allows_external_anonymous=self._config.external.allow_anonymous,
            on_refused=Refusals(self._clock).note,
        )

    def request_budget(self, access: Access) -> RequestBudget:
        """Make the memory budget that the node's ports share."""
        refusal_of = partial(large_request_refusal, access=access, may_have_users=self._config.demands_proof_of_nodes)
        return RequestBudget(self._config.listeners.request_bytes_max, refusal_of=refusal_of)

    @asynccontextmanager
    async def separate_channels(self) -> AsyncIterator[ChannelPool]:
        """A pool for checks before the start, so that a node that is not up yet does not delay the first real call."""
        channels = ChannelPool(
            clock=self._clock,
            ssl=self.tls.client_context if self.tls else None,
            options=LaneOptions(is_node=True),
            network=self.network,
            identity=self.identity,
        )
        try:
            yield channels
        finally:
            await channels.close()

    def watch(self, rights: Callable[[], RightsImage | None]) -> None:
        """Follow the blocked certificates and the users in the metadata, and warn if the node is unprotected.

        Args:
            rights: returns None while the node has not loaded them.
        """
        host, is_exposed = self._config.listeners.host, self._config.listeners.is_beyond_loopback
        if is_exposed and not self._config.demands_proof_of_nodes:
            log.warning(
                "nodes_not_proven", host=host, hint="set security.secret_file on every node; see docs/security.md"
            )
        if is_exposed or self._config.tls.client_auth == "required":
            self._scope.spawn(self._follow(rights), name="follow")

    async def _follow(self, rights: Callable[[], RightsImage | None]) -> None:
        listeners, seen = self._config.listeners, None
        while True:
            known = rights()
            if known is not None and known is not seen:
                self.certificates.block(known.blocked_certificates)
                if known.is_open and (seen is None or not seen.is_open) and listeners.is_beyond_loopback:
                    log.warning("no_users", host=listeners.host, hint=self._first_user_hint())
                seen = known
            await self._clock.sleep_ms(LOOK_INTERVAL_MS)

    def _first_user_hint(self) -> str:
        if self._config.requires_authentication and self._config.security.secret_file:
            return "create the first user: logcluster user create NAME --user __node --password-file SECRET_FILE"
        return "create the first user: logcluster user create NAME"

    async def __aenter__(self) -> Self:
        if self.tls is not None:
            await self.tls.__aenter__()
        return self

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self._scope.close()
        if self.tls is not None:
            await self.tls.__aexit__(error_type, error, traceback)
