"""One pika connection and channel on the running event loop, with awaitable calls."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final

import pika
from pika.adapters.asyncio_connection import AsyncioConnection

from chaos.identity import Identity

CALL_TIMEOUT_S: Final = 30.0
PERSISTENT: Final = 2


class PikaSession:
    """Connects to one broker. Calls raise `ConnectionError` once the connection or the channel has closed."""

    def __init__(self, host: str, port: int, identity: Identity) -> None:
        parameters = pika.ConnectionParameters(host, port, heartbeat=10)
        if context := identity.tls_context():
            parameters.ssl_options = pika.SSLOptions(context, host)
        if identity.user:
            parameters.credentials = pika.PlainCredentials(identity.user, identity.password())
        loop = asyncio.get_running_loop()
        self._opened: asyncio.Future[Any] = loop.create_future()
        self._closed: asyncio.Future[str] = loop.create_future()
        self.channel: Any = None
        self._connection = AsyncioConnection(
            parameters,
            on_open_callback=self._opened.set_result,
            on_open_error_callback=self._on_closed,
            on_close_callback=self._on_closed,
            custom_ioloop=loop,
        )

    async def open(self) -> None:
        """Wait for the connection, and open the channel."""
        await self._wait(self._opened)
        self.channel = await self.call(lambda callback: self._connection.channel(on_open_callback=callback))
        self.channel.add_on_close_callback(self._on_closed)
        self.channel.add_on_cancel_callback(lambda frame: self._on_closed(None, frame.method))

    async def call(self, method: Callable[..., object], *arguments: Any, **options: Any) -> Any:
        """Call a method of pika that takes a `callback`, and return the broker's reply."""
        self.check()
        reply: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        method(*arguments, callback=reply.set_result, **options)
        return await self._wait(reply)

    def publish(self, exchange: str, routing_key: str, body: bytes, headers: dict[str, Any] | None = None) -> None:
        """Send a persistent message."""
        properties = pika.BasicProperties(delivery_mode=PERSISTENT, headers=headers)
        self.channel.basic_publish(exchange, routing_key, body, properties)

    def check(self) -> None:
        """Raise `ConnectionError` if the session has ended."""
        if self._closed.done():
            raise ConnectionError(self._closed.result())

    def close(self) -> None:
        """Start closing the connection."""
        if not (self._connection.is_closing or self._connection.is_closed):
            self._connection.close()

    def _on_closed(self, _source: object, reason: object) -> None:
        if not self._closed.done():
            self._closed.set_result(repr(reason))

    async def _wait(self, reply: asyncio.Future[Any]) -> Any:
        await asyncio.wait([reply, self._closed], timeout=CALL_TIMEOUT_S, return_when=asyncio.FIRST_COMPLETED)
        self.check()
        if not reply.done():
            raise ConnectionError(f"the broker did not reply within {CALL_TIMEOUT_S:.0f} s")
        return reply.result()
