"""A stream of SQS clients, which stay with a broker until it reports an error, disconnects or times out."""

from __future__ import annotations

import asyncio
from contextlib import closing
from functools import partial
from http import HTTPStatus
from typing import Any, Final

from logcluster_sim.lasting.stream import TIMEOUT_MS, Stream
from logcluster_sim.process import Process
from logcluster_sim.simulated_node import SimulatedNode
from logcluster_sim.workload.sqs.connection import Connection

LONG_POLL_S: Final = 20


class _Connection(Connection):
    async def call(self, action: str, **parameters: object) -> dict[str, Any]:
        async with asyncio.timeout(TIMEOUT_MS / 1000):
            status, document = await self.request(action, parameters)
        if status != HTTPStatus.OK:
            raise ConnectionError(f"{action} at {self._host}: {status} {document}")
        return document

    def close(self) -> None:
        self._transport.abort()


async def _connect(process: Process, broker: SimulatedNode) -> closing[_Connection]:
    make = partial(_Connection, broker.name)
    return closing(await process.network.connect(make, broker.sqs_endpoint, ssl_context=None))


class SqsStream(Stream):
    """A sender, and a receiver that uses long polling and deletes each message."""

    kind = "sqs"
    steps = (*Stream.steps, "deletion")

    @staticmethod
    async def create_queue(process: Process, broker: SimulatedNode, name: str) -> None:
        with await _connect(process, broker) as connection:
            await connection.call("CreateQueue", QueueName=name)

    @property
    def _url(self) -> str:
        return f"http://node-0/000000000000/{self.name}"

    async def write(self, broker: SimulatedNode) -> None:
        with await _connect(self.process, broker) as connection:
            while True:
                message = await self.next_message()
                await connection.call("SendMessage", QueueUrl=self._url, MessageBody=message.decode())
                self.acknowledged(message)

    async def read(self, broker: SimulatedNode) -> None:
        with await _connect(self.process, broker) as connection:
            while True:
                response = await connection.call("ReceiveMessage", QueueUrl=self._url, WaitTimeSeconds=LONG_POLL_S)
                for message in response.get("Messages", ()):
                    self.delivered(message["Body"].encode())
                    await connection.call("DeleteMessage", QueueUrl=self._url, ReceiptHandle=message["ReceiptHandle"])
                    self.note("deletion")
