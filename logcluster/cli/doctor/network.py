"""Network access for `logcluster doctor`: name lookups, connections and single calls, without retries or caching.

A normal client fails over to the next broker. Here, each address is tested on its own.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, Any, Literal, Protocol, TypeVar

from logcluster.apps.overview.node_pages import NodePages
from logcluster.model.errors import BrokerNotAvailable, Disconnected, LogClusterError, TlsHandshakeFailed
from logcluster.wire.grpc_details import root_cause

if TYPE_CHECKING:
    from logcluster.client.admin.descriptions import QuorumFacts
    from logcluster.client.admin.transactions import TransactionFacts
    from logcluster.client.client import Client
    from logcluster.client.connections import Stubs
    from logcluster.client.metadata_cache import Answer, BrokerFacts
    from logcluster.model.ids import Endpoint
    from logcluster.model.tls import Tls
    from logcluster.wire.gen.logcluster.v1.metadata_pb2 import GetNodeStatusResponse

Result = TypeVar("Result")
Carrier = Literal["lane", "grpc"]
MIN_IN_SYNC = "min.insync.replicas"


class Network(Protocol):
    """The network operations that checks need. Each method raises `OSError` or `LogClusterError` on failure."""

    async def resolve(self, host: str) -> list[str]:
        """IP addresses of a host."""
        ...

    async def connect(self, endpoint: Endpoint) -> None:
        """Open a TCP connection, and close it again."""
        ...

    async def metadata(self, endpoint: Endpoint) -> Answer:
        """Fetch the brokers and all topics over gRPC."""
        ...

    async def identity(self, endpoint: Endpoint, carrier: Carrier) -> tuple[int, str]:
        """Node id and cluster id of the process at an address."""
        ...

    async def status(self, endpoint: Endpoint, carrier: Carrier) -> GetNodeStatusResponse:
        """Fetch a node's status, with the problems that it reports although it is ready."""
        ...

    async def quorum(self, endpoint: Endpoint) -> QuorumFacts:
        """Describe the metadata quorum over gRPC."""
        ...

    async def min_in_sync(self, endpoint: Endpoint, topic: str) -> int:
        """Fetch a topic's `min.insync.replicas` over gRPC."""
        ...

    async def open_transactions(self, endpoint: Endpoint) -> list[TransactionFacts]:
        """Fetch the incomplete transactions that a broker coordinates, over gRPC."""
        ...

    async def metrics(self, broker: BrokerFacts) -> str:
        """Fetch a broker's `/metrics` page."""
        ...

    async def ask(self, endpoint: Endpoint, question: Callable[[Client], Awaitable[Result]]) -> Result:
        """Run `question` with a gRPC client that bootstraps from this broker."""
        ...

    async def close(self) -> None:
        """End all connections."""
        ...


class RealNetwork:
    """The `Network` that uses this machine's resolver and sockets.

    Args:
        timeout_ms: The deadline of one call. The caller limits all other waiting.
        tls: The TLS settings, or None for plaintext.
        login: The credentials, as keyword arguments of `logcluster.connect`.
        pages: The HTTP client that fetches the metrics.

    Raises:
        InvalidConfig: A TLS file cannot be used.
    """

    def __init__(
        self,
        *,
        timeout_ms: int,
        tls: Tls | None = None,
        login: Mapping[str, Any] | None = None,
        pages: NodePages | None = None,
    ) -> None:
        from logcluster.client.carriers import real_sources
        from logcluster.rpc.credentials import credentials_of
        from logcluster.runtime.clock import SystemClock

        self._tls = tls
        self._pages = pages or NodePages()
        self._login = login or {}
        self._timeout_ms = timeout_ms
        identity = credentials_of(**self._login)
        self._pools = real_sources(clock=SystemClock(), connect_timeout_ms=timeout_ms, tls=tls, identity=identity)

    async def resolve(self, host: str) -> list[str]:
        found = await asyncio.get_running_loop().getaddrinfo(host, None, type=socket.SOCK_STREAM)
        return list(dict.fromkeys(str(address[0]) for *_, address in found))

    async def connect(self, endpoint: Endpoint) -> None:
        _, writer = await asyncio.open_connection(endpoint.host, endpoint.port)
        writer.close()
        await writer.wait_closed()

    async def metrics(self, broker: BrokerFacts) -> str:
        return await self._pages.fetch(broker.host, broker.http_port, "/metrics")

    async def metadata(self, endpoint: Endpoint) -> Answer:
        from logcluster.client.metadata import answer_from_wire
        from logcluster.wire.gen.logcluster.v1 import metadata_pb2

        request = metadata_pb2.GetMetadataRequest(all_topics=True, include_internal=True)
        stub = self._stubs(endpoint).metadata
        return answer_from_wire(await self._first_call(endpoint, stub.GetMetadata, request))

    async def identity(self, endpoint: Endpoint, carrier: Carrier) -> tuple[int, str]:
        status = await self.status(endpoint, carrier)
        return status.node_id, status.cluster_id

    async def status(self, endpoint: Endpoint, carrier: Carrier) -> GetNodeStatusResponse:
        from logcluster.wire.gen.logcluster.v1 import metadata_pb2

        stub = self._stubs(endpoint, carrier).metadata
        request = metadata_pb2.GetNodeStatusRequest()
        status: GetNodeStatusResponse = await self._first_call(endpoint, stub.GetNodeStatus, request)
        return status

    async def quorum(self, endpoint: Endpoint) -> QuorumFacts:
        from logcluster.client.admin.descriptions import quorum_facts
        from logcluster.client.connections import call
        from logcluster.wire.gen.logcluster.v1 import metadata_pb2

        stub = self._stubs(endpoint).metadata
        request = metadata_pb2.DescribeQuorumRequest()
        return quorum_facts(await call(stub.DescribeQuorum, request, timeout_ms=self._timeout_ms))

    async def min_in_sync(self, endpoint: Endpoint, topic: str) -> int:
        from logcluster.client.connections import call
        from logcluster.wire.gen.logcluster.v1 import admin_pb2

        request = admin_pb2.DescribeTopicConfigRequest(topic=topic)
        response: admin_pb2.DescribeTopicConfigResponse = await call(
            self._stubs(endpoint).admin.DescribeTopicConfig, request, timeout_ms=self._timeout_ms
        )
        return next((int(entry.value) for entry in response.entries if entry.key == MIN_IN_SYNC), 1)

    async def open_transactions(self, endpoint: Endpoint) -> list[TransactionFacts]:
        from logcluster.client.admin.transactions import STATES, transaction_facts
        from logcluster.client.connections import call
        from logcluster.model.limits import TRANSACTIONS_PER_REQUEST_MAX
        from logcluster.wire.gen.logcluster.v1 import transactions_pb2 as pb

        stub = self._stubs(endpoint).transactions
        states = [state for state in STATES if state != "empty"]
        listed: pb.ListTransactionsResponse = await call(
            stub.ListTransactions, pb.ListTransactionsRequest(states=states), timeout_ms=self._timeout_ms
        )
        oldest = sorted(listed.transactions, key=lambda item: item.open_ms, reverse=True)[:TRANSACTIONS_PER_REQUEST_MAX]
        request = pb.DescribeTransactionsRequest(transactional_ids=[item.transactional_id for item in oldest])
        described: pb.DescribeTransactionsResponse = await call(
            stub.DescribeTransactions, request, timeout_ms=self._timeout_ms
        )
        # One that has ended meanwhile is shown as such; one that has moved has an error.
        return [transaction_facts(item) for item in described.transactions if not item.error.code]

    async def ask(self, endpoint: Endpoint, question: Callable[[Client], Awaitable[Result]]) -> Result:
        import logcluster

        timeout_ms = self._timeout_ms
        async with logcluster.connect(
            str(endpoint),
            transport="grpc",
            connect_timeout_ms=timeout_ms,
            request_timeout_ms=timeout_ms,
            tls=self._tls or False,
            **self._login,
        ) as client:
            return await question(client)

    async def _first_call(
        self, endpoint: Endpoint, method: Callable[..., Awaitable[Result]], request: object
    ) -> Result:
        """Make the first call to an address. If the connection is closed, check whether TLS is the cause."""
        from logcluster.client.connections import call
        from logcluster.rpc.tls import diagnose

        try:
            return await call(method, request, timeout_ms=self._timeout_ms)
        except (BrokerNotAvailable, Disconnected) as error:
            if isinstance(error, TlsHandshakeFailed):
                raise
            raise (await diagnose(endpoint, self._tls)) or error from error

    async def close(self) -> None:
        for pool in self._pools.values():
            await pool.close()

    def _stubs(self, endpoint: Endpoint, carrier: Carrier = "grpc") -> Stubs:
        from logcluster.client.connections import Stubs

        return Stubs(self._pools[carrier].channel(endpoint))


def reason_of(error: OSError | UnicodeError | LogClusterError, timeout_ms: int) -> str:
    """Describe a failure in a few words."""
    if isinstance(error, socket.gaierror):
        return f"cannot be resolved: {error.strerror}"
    if isinstance(error, UnicodeError):
        return "cannot be resolved: not a host name"
    if isinstance(error, TimeoutError):
        return f"no response within {timeout_ms / 1000:g} s"
    if isinstance(error, ConnectionRefusedError):
        return "connection refused: no process is listening on this port"
    if isinstance(error, TlsHandshakeFailed):
        return f"{error.message} ({type(error).__name__})"
    if isinstance(error, LogClusterError):
        return f"{root_cause(error.message)} ({type(error).__name__})"
    return error.strerror or str(error)
