"""Connections to Kafka brokers: aiokafka does TLS, SASL and framing, and kafka-python encodes the messages.

aiokafka's own messages are too old to carry topic IDs, or the leader epochs that reveal a truncation.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections import defaultdict
from collections.abc import Mapping
from contextvars import ContextVar
from io import BytesIO
from typing import Any, Final, NamedTuple

from aiokafka import errors as kafka_errors
from aiokafka.conn import AIOKafkaConnection, create_conn
from aiokafka.protocol.api import RequestHeader_v1, RequestHeader_v2, ResponseHeader_v0, ResponseHeader_v1

from logcluster.apps.standby.kafka.properties import Security
from logcluster.model.errors import (
    AuthenticationFailed,
    Disconnected,
    InvalidConfig,
    LogClusterError,
    UnsupportedVersion,
)
from logcluster.model.ids import Endpoint

CLIENT_ID: Final = "logcluster-standby"
REQUEST_TIMEOUT_MS: Final = 15_000
_FAILURES: Final = (kafka_errors.KafkaError, OSError, EOFError, ValueError)

_is_connecting: Final = ContextVar("is_connecting_to_kafka", default=False)
# At level DEBUG, aiokafka logs the SASL exchange, which has the password. Its other connections keep their log.
logging.getLogger("aiokafka.conn").addFilter(lambda _: not _is_connecting.get())


class Api(NamedTuple):
    """The response class of a request, and the versions whose fields the caller can fill and read."""

    response: Any
    version_min: int
    version_max: int


class _Exchange:
    """Presents a request of kafka-python to aiokafka's connection as one of its own."""

    def __init__(self, request: Any, api: Api) -> None:
        self._request = request
        self._api = api
        self.API_KEY = request.API_KEY
        self.API_VERSION = api.version_max
        self.RESPONSE_TYPE = self

    def prepare(self, versions: Mapping[int, tuple[int, int]]) -> _Exchange:
        lowest, highest = versions.get(self.API_KEY, (0, -1))
        self.API_VERSION = min(highest, self._api.version_max)
        if max(lowest, self._api.version_min) > self.API_VERSION:
            raise UnsupportedVersion(
                f"the Kafka broker supports no {self._request.name} of versions "
                f"{self._api.version_min} to {self._api.version_max}",
                hint="the source must be a broker listener of Kafka 2.1 or later",
            )
        return self

    def build_request_header(self, correlation_id: int, client_id: str) -> Any:
        header: Any = RequestHeader_v2 if self._request.flexible_version_q(self.API_VERSION) else RequestHeader_v1
        return header(self, correlation_id=correlation_id, client_id=client_id)

    def encode(self) -> bytes:
        return bytes(self._request.encode(version=self.API_VERSION))

    def parse_response_header(self, frame: BytesIO) -> Any:
        is_flexible = self._request.flexible_version_q(self.API_VERSION)
        return (ResponseHeader_v1 if is_flexible else ResponseHeader_v0).decode(frame)

    def decode(self, frame: BytesIO) -> Any:
        return self._api.response.decode(frame, version=self.API_VERSION)


class Connections:
    """One connection to each broker, opened on demand. Kafka handles the requests of a connection one at a time."""

    def __init__(self, security: Security, *, timeout_ms: int = REQUEST_TIMEOUT_MS) -> None:
        self._security = security
        self._timeout_ms = timeout_ms
        self._open: dict[Endpoint, AIOKafkaConnection] = {}
        self._locks: defaultdict[Endpoint, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def call(self, address: Endpoint, request: Any, api: Api) -> Any:
        """Send a request in the highest version that both sides support, and return the response.

        Raises:
            LogClusterError: there is no response. It is retriable unless the settings are at fault.
        """
        connection = await self.connect(address)
        try:
            return await connection.send(_Exchange(request, api))
        except _FAILURES as error:
            connection.close()
            raise self._translated(error, address) from None

    async def connect(self, address: Endpoint) -> AIOKafkaConnection:
        """Return an authenticated connection. Raises as `call` does."""
        async with self._locks[address]:
            connection = self._open.get(address)
            if connection is None or not connection.connected():
                connection = self._open[address] = await self._connect(address)
            return connection

    async def _connect(self, address: Endpoint) -> AIOKafkaConnection:
        security = self._security
        token = _is_connecting.set(True)
        try:
            connection: AIOKafkaConnection = await create_conn(
                *address,
                client_id=CLIENT_ID,
                request_timeout_ms=self._timeout_ms,
                security_protocol=security.protocol,
                ssl_context=security.tls,
                sasl_mechanism=security.mechanism,
                sasl_plain_username=security.user,
                sasl_plain_password=security.password,
            )
        except _FAILURES as error:
            raise self._translated(error, address) from None
        finally:
            _is_connecting.reset(token)
        return connection

    def _translated(self, error: Exception, address: Endpoint) -> LogClusterError:
        security, broker = self._security, f"the Kafka broker at {address}"
        if isinstance(error, kafka_errors.SaslAuthenticationFailed):
            return AuthenticationFailed(
                f"{broker} rejected user {security.user!r} with {security.mechanism}",
                hint="check the user name, the password and sasl.mechanism in the file of --source-config",
            )
        if isinstance(error, kafka_errors.UnsupportedSaslMechanismError | kafka_errors.IllegalSaslStateError):
            return InvalidConfig(
                f"{broker} does not offer {security.mechanism} on this listener",
                hint="check security.protocol and sasl.mechanism in the file of --source-config",
            )
        if isinstance(error, ssl.SSLCertVerificationError):
            return InvalidConfig(
                f"the certificate of {broker} is not trusted: {error.verify_message}",
                hint="check the host name, and ssl.truststore.location in the file of --source-config",
            )
        if isinstance(error, OSError) and not isinstance(error, ssl.SSLError | ConnectionResetError | TimeoutError):
            return Disconnected(
                f"cannot connect to {broker}: {error.strerror or error}",
                hint="check that Kafka is running, and that its advertised.listeners can be reached from this machine",
            )
        return Disconnected(
            f"{broker} {'did not respond' if isinstance(error, TimeoutError) else 'closed the connection'}",
            hint=f"if it is running, its listener may not accept security.protocol={security.protocol} as configured; "
            "pass the properties file of a working Kafka client with --source-config FILE",
        )

    async def aclose(self) -> None:
        """Close all connections."""
        closing = [connection.close() for connection in self._open.values()]
        self._open.clear()
        if closing:
            await asyncio.wait(closing, timeout=1)
