"""The requests that are being served, and what the listener learns about them from an API's calls to the broker.

An API gets `WatchedSignatures` and `WatchedMessages` in place of the broker's own objects. They find the request by
its task, so no API has to report its caller, or to handle a client that hangs up.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Literal, TypeAlias

from logcluster.model.caller import Caller
from logcluster.model.cloud.messages import ReceivedMessage
from logcluster.model.cloud.queues import CloudQueue
from logcluster.protocols.sqs.core.http import Request
from logcluster.protocols.sqs.listener.ports import Signatures
from logcluster.protocols.sqs.ports import CloudMessages


@dataclass(slots=True)
class Exchange:
    """One request, from its last byte to its response.

    Attributes:
        on_identified: called when the signature has been accepted.
        receiver: the request's task, while it receives messages.
    """

    on_identified: Callable[[Caller], None]
    receiver: asyncio.Task[Any] | None = None
    is_interrupted: bool = False

    def interrupt(self) -> None:
        """Make a receive return no messages, now or when it begins. Other operations run to their end."""
        self.is_interrupted = True
        if self.receiver is not None:
            self.receiver.cancel()
            self.receiver = None


Exchanges: TypeAlias = "dict[asyncio.Task[Any] | None, Exchange]"
"""By the task that serves each."""


class WatchedSignatures:
    """Tells a connection who has signed its request."""

    def __init__(self, signatures: Signatures, exchanges: Exchanges) -> None:
        self._signatures = signatures
        self._exchanges = exchanges

    def identify(self, request: Request, connected: Caller, scheme: Literal["sqs", "mns"]) -> Caller:
        caller = self._signatures.identify(request, connected, scheme)
        self._exchanges[asyncio.current_task()].on_identified(caller)
        return caller


class WatchedMessages:
    """`CloudMessages` whose receives can be interrupted."""

    def __init__(self, messages: CloudMessages, exchanges: Exchanges) -> None:
        self._receive = messages.receive
        self._exchanges = exchanges
        self.send = messages.send
        self.delete = messages.delete
        self.change_visibility = messages.change_visibility
        self.peek = messages.peek
        self.count = messages.count
        self.purge = messages.purge

    async def receive(self, caller: Caller, queue: CloudQueue, **options: Any) -> list[ReceivedMessage]:
        task = asyncio.current_task()
        if task is None or self._exchanges[task].is_interrupted:
            return []
        exchange = self._exchanges[task]
        exchange.receiver = task
        try:
            return await self._receive(caller, queue, **options)
        except asyncio.CancelledError:
            if not exchange.is_interrupted or task.uncancel():  # the cancellation is not, or not only, `interrupt`
                raise
            return []
        finally:
            exchange.receiver = None
