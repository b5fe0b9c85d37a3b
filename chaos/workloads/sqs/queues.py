"""What the SQS workloads share: their queues, the form of a message, and calls to a random broker."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from concurrent.futures import ThreadPoolExecutor
from typing import Any, ClassVar, Final

from chaos.workloads.worker import Count, Options, Worker
from logcluster.client.client import Client
from logcluster.model.cloud import queues
from logcluster.testing.devcluster.layout import NodePorts, listener_url
from logcluster_sim.check.sqs_checks import Message
from logcluster_sim.recording.voice import Operation, Voice

PREFIX: Final = "chaos-"
TOPIC_PREFIX: Final = queues.TOPIC_PREFIX + PREFIX
STANDARD: Final = f"{PREFIX}standard"
STANDARD_TOPIC: Final = queues.TOPIC_PREFIX + STANDARD
FIFO: Final = f"{PREFIX}ordered.fifo"
REDRIVEN: Final = f"{PREFIX}redriven"
DEAD: Final = f"{PREFIX}dead"
QUEUES: Final = (DEAD, STANDARD, FIFO, REDRIVEN)
RECEIVES_MAX: Final = 2
"""Of a message in `REDRIVEN`, before it moves to `DEAD`."""
RETRY_PAUSE_MS: Final = 100
THREADS: Final = 32


class SqsOptions(Options, frozen=True, kw_only=True):
    """Options of the SQS workloads. `port`: of every SQS listener; 0 selects the ports of a local cluster."""

    port: Count = 0


class CallFailed(Exception):
    """A call failed, or an entry of its batch did. `is_refusal`: with a client error, which SDKs do not retry."""

    def __init__(self, text: str, *, is_refusal: bool = False) -> None:
        super().__init__(text)
        self.is_refusal = is_refusal

    @classmethod
    def of_entry(cls, entry: dict[str, Any]) -> CallFailed:
        """Describe an element of a response's `Failed`."""
        return cls(f"{entry['Code']}: {entry.get('Message')}", is_refusal=entry["SenderFault"])

    def record(self, voice: Voice, operation: Operation) -> None:
        """Make this the outcome of an operation."""
        (voice.refused if self.is_refusal else voice.doubted)(operation, str(self))


class SqsWorker(Worker, ABC):
    """A workload that sends each request to a random broker."""

    options_type: ClassVar[type[Options]] = SqsOptions

    @abstractmethod
    async def use_queues(self) -> None:
        """Do the work."""

    async def work(self, client: Client) -> None:
        from chaos.foreign.boto_client import sqs_client

        assert isinstance(self._common, SqsOptions)
        identity, self._clients = self.identity, []
        for broker in await client.admin.list_brokers():
            port = self._common.port or NodePorts(broker.grpc_port, broker.lane_port, broker.http_port).sqs
            url = listener_url("sqs", broker.host, port, is_tls=bool(identity.ca_file))
            self._clients.append(sqs_client(url, identity.access_key(), identity.ca_file))
        self._threads = ThreadPoolExecutor(THREADS)
        try:
            await self.use_queues()
        finally:
            self._threads.shutdown(wait=False)

    async def call(self, action: str, queue: str | None, **parameters: Any) -> dict[str, Any]:
        """Make one attempt.

        Raises:
            CallFailed: it failed.
        """
        from botocore.exceptions import BotoCoreError, ClientError

        sqs = self.rng.choice(self._clients)
        url = sqs.meta.endpoint_url
        if queue is not None:
            parameters["QueueUrl"] = f"{url}/000000000000/{queue}"
        try:
            return await asyncio.wrap_future(self._threads.submit(getattr(sqs, action), **parameters))
        except ClientError as error:
            is_client_error = error.response["ResponseMetadata"]["HTTPStatusCode"] < 500
            is_throttled = "Throttl" in error.response["Error"]["Code"]
            raise CallFailed(f"{url}: {error}", is_refusal=is_client_error and not is_throttled) from error
        except BotoCoreError as error:
            raise CallFailed(f"{url}: {error}") from error


def content_of(message: Message) -> dict[str, Any]:
    """Return the body and the attributes to send."""
    attributes = {"number": {"DataType": "Number", "StringValue": str(message.number)}}
    return {"MessageBody": f"{message.queue} {message.group} {message.number}", "MessageAttributes": attributes}


def message_of(received: dict[str, Any]) -> Message:
    """Identify a received message. One that no sender can have written gets the number -1."""
    match received["Body"].split(" "):
        case [queue, group, number] if number.isdecimal():
            message = Message(queue, group, int(number))
            if received.get("MessageAttributes") == content_of(message)["MessageAttributes"]:
                return message
    return Message("", received["Body"], -1)
