"""The part of a node's wiring that is about who comes in, and how the node shows others what it is; see `node`."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from ipaddress import ip_address
from types import TracebackType
from typing import Final, Self

from logcluster.broker.requests.access import Access
from logcluster.broker.requests.audit import Refusals
from logcluster.broker.requests.request_sizes import large_request_refusal
from logcluster.config import NodeConfig
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.core.rights.principal_rules import PrincipalRules
from logcluster.observability import logs
from logcluster.rpc.certificates import Certificates
from logcluster.rpc.cluster_secret import read_secrets
from logcluster.rpc.credentials import NodeCredentials
from logcluster.rpc.grpc_callers import GrpcCallers
from logcluster.rpc.lane.network import LaneNetwork
from logcluster.rpc.mixed_network import MixedNetwork, PlainCallers
from logcluster.rpc.node_tls import NodeTls
from logcluster.rpc.request_budget import RequestBudget
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.scope import TaskScope

LOOK_INTERVAL_MS: Final = 500
"""So long a certificate may be shut out before its connections end."""

log = logs.get_logger("node")


class NodeSecurity:
    """What all listeners and channels of a node have in common; `async with` keeps it up to date.

    Args:
        network: another one than TCP, for the simulator.

    Raises:
        InvalidConfig: a file that the configuration names cannot be used.
    """

    def __init__(self, config: NodeConfig, *, clock: Clock, disk: DiskExecutor, network: LaneNetwork | None) -> None:
        section = config.security
        self.tls = NodeTls(config.tls, clock=clock, disk=disk) if config.tls.is_on else None
        self.plain_callers = PlainCallers(clock) if config.tls.accept_plain else None
        self.network = MixedNetwork(self.plain_callers) if self.plain_callers and network is None else network
        self.secrets = read_secrets(section.secret_file) if section.secret_file else ()
        """Who knows one of them is a node; there is more than one while they change."""
        self.identity = NodeCredentials(self.secrets) if self.secrets else None
        """With what this node proves to others what it is; they may not ask for it yet."""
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
            requires_authentication=self._config.security.require_authentication,
            on_refused=Refusals(self._clock).note,
        )

    def request_budget(self, access: Access) -> RequestBudget:
        """Make the memory budget that the node's ports share."""
        refusal_of = partial(large_request_refusal, access=access, may_have_users=self._config.demands_proof_of_nodes)
        return RequestBudget(self._config.listeners.request_bytes_max, refusal_of=refusal_of)

    def watch(self, rights: Callable[[], RightsImage | None]) -> None:
        """Follow what the metadata say of certificates and users.

        Args:
            rights: None while the node does not know them.
        """
        host = self._config.listeners.host
        if not is_loopback(host) and not self._config.demands_proof_of_nodes:
            log.warning(
                "nodes_not_proven", host=host, hint="set security.secret_file on every node; see docs/security.md"
            )
        if not is_loopback(host) or self._config.tls.client_auth == "required":
            self._scope.spawn(self._follow(rights), name="follow")

    async def _follow(self, rights: Callable[[], RightsImage | None]) -> None:
        host, seen = self._config.listeners.host, None
        while True:
            known = rights()
            if known is not None and known is not seen:
                self.certificates.block(known.blocked_certificates)
                if known.is_open and (seen is None or not seen.is_open) and not is_loopback(host):
                    log.warning("no_users", host=host, hint="create the first user: logcluster user create NAME")
                seen = known
            await self._clock.sleep_ms(LOOK_INTERVAL_MS)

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


def is_loopback(host: str) -> bool:
    """Whether only this machine reaches who listens there; names that are not the usual one may be anything."""
    try:
        return ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return host.lower() == "localhost"
