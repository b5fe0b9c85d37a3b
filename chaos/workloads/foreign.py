"""What workloads of Kafka's own clients have in common: the process that has the client, and where it finds brokers.

The client works in a program of its own, in its own language (`chaos.foreign`); the history is written here.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, Final, Literal

from chaos.foreign.clients import KINDS, ForeignKind, Unavailable
from chaos.foreign.conversation import ForeignClient
from chaos.workloads.worker import Options, Worker
from logcluster.client.client import Client

ANSWER_TIMEOUT_S: Final = 120.0
"""Longer than any client tries by itself."""


class ForeignOptions(Options, frozen=True, kw_only=True):
    """Options of workloads with clients of Apache Kafka: which one; see `chaos.foreign.clients`."""

    client: Literal["confluent", "aiokafka", "kafka-python", "java", "go", "node"] = "confluent"

    def programs(self) -> tuple[ForeignKind, ...]:
        return (KINDS[self.client],)


class ForeignWorker(Worker):
    """Has a foreign client work."""

    @property
    def kind(self) -> str:
        """Which client it is."""
        assert isinstance(self._common, ForeignOptions)
        return self._common.client

    @asynccontextmanager
    async def foreign(self, client: Client) -> AsyncIterator[ForeignClient]:
        """The foreign client in a process of its own.

        Args:
            client: knows where the brokers are.
        """
        brokers = await client.admin.list_brokers()
        addresses = ",".join(f"{broker.host}:{broker.kafka_port}" for broker in brokers if broker.kafka_port)
        who = self.identity
        user = (who.user, who.password()) if who.user else None
        try:
            foreign = await asyncio.to_thread(ForeignClient, self.kind, addresses, user=user, ca_file=who.ca_file)
        except Unavailable as error:
            raise RuntimeError(f"{self.kind} cannot be used here: {error}") from error
        try:
            yield foreign
        finally:
            foreign.close()

    async def ask(self, foreign: ForeignClient, do: str, **request: Any) -> Any:
        """Ask, while the rest of this process goes on; as `ForeignClient.ask`."""
        return await asyncio.to_thread(foreign.ask, do, timeout_s=ANSWER_TIMEOUT_S, **request)


def as_text(content: bytes | None) -> str | None:
    """Bytes as the programs name them."""
    return None if content is None else content.decode("latin-1")


def as_bytes(text: str | None) -> bytes | None:
    """The other way round."""
    return None if text is None else text.encode("latin-1")
