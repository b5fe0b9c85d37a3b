"""An SQS client that writes each of its calls into the book."""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, NamedTuple

from logcluster_sim.check.sqs_book import Call, Delivery, Message, Queue, Send, Write
from logcluster_sim.simulated_node import SimulatedNode
from logcluster_sim.workload.ledger import Ledger
from logcluster_sim.workload.sqs.connection import Connection
from logcluster_sim.world import World

PATIENCE_MS: Final = 3_000
BUSY_PATIENCE_MS: Final = (300, 300, 1_000, PATIENCE_MS)
"""Mostly short, or else all clients would sit out a failover in one request."""
HASTY_MS: Final = (1, 3, 10, 30, 100)
HASTY_SHARE: Final = 0.15
RECONNECT_SHARE: Final = 0.2
RETRY_MS_MAX: Final = 100
EXPECTED_ERRORS: Final = {
    "ChangeMessageVisibility": {"MessageNotInflight", "InvalidParameterValue"},
    "StartMessageMoveTask": {"UnsupportedOperation"},
    "CancelMessageMoveTask": {"UnsupportedOperation", "ResourceNotFoundException"},
}
"""The client errors that a valid request can get."""
INVALID_RECEIPT: Final = "ReceiptHandleIsInvalid"


@dataclass(slots=True)
class Shared:
    """The state of all SQS clients of a run.

    Attributes:
        is_calm: the faults are over. Clients no longer hang up early, and delete whatever they receive.
    """

    world: World
    ledger: Ledger
    report: Callable[[str, str], None]
    messages: list[Message] = field(default_factory=list)
    is_calm: bool = False
    is_draining: bool = False

    def message(self, queue: Queue, group: str | None = None, delay_s: int | None = None) -> Message:
        self.messages.append(Message(len(self.messages), queue, group, delay_s))
        return self.messages[-1]


class Answer(NamedTuple):
    """The outcome of a request or of an entry. `error` is the code of a client error, and otherwise empty."""

    call: Call
    document: Mapping[str, Any]
    error: str = ""


class SqsClient:
    """A process with one connection, to a broker that changes often."""

    def __init__(self, shared: Shared, name: str) -> None:
        self.shared = shared
        self.rng: random.Random = shared.world.stream(f"workload/sqs-{name}")
        self.process = shared.world.process(f"client-sqs-{name}")
        self._connection: Connection | None = None
        self._pin: tuple[SimulatedNode, int] | None = None

    @property
    def now_ms(self) -> float:
        return self.shared.world.loop.time() * 1000

    async def pause(self, longest_ms: int) -> None:
        await self.process.clock.sleep_ms(self.rng.randint(1, longest_ms))

    # Requests.

    async def request(self, action: str, parameters: dict[str, Any], patience_ms: int | None = None) -> Answer:
        """Send one request, and hang up if it takes too long."""
        start_ms = self.now_ms
        patience_ms = patience_ms or self._patience_ms(parameters.get("WaitTimeSeconds", 0))
        try:
            async with asyncio.timeout(patience_ms / 1000):
                status, document = await (await self._connect()).request(action, parameters)
        except OSError, TimeoutError:
            self.hang_up()
            self.shared.ledger.count(f"sqs.{action}", "unanswered")
            return Answer(Call(start_ms), {})
        self.shared.ledger.count(f"sqs.{action}", "ok" if status == 200 else str(status))
        if status == 500:
            self.shared.ledger.find("internal-error", f"sqs: {action}: {document}", "crash")
        if status >= 500:
            return Answer(Call(start_ms), {})
        error = "" if status == 200 else str(document["__type"]).rpartition("#")[2]
        return Answer(Call(start_ms, self.now_ms, status == 200), document, error)

    async def call(self, action: str, parameters: dict[str, Any], patience_ms: int | None = None) -> Answer:
        """Send a request that is valid."""
        answer = await self.request(action, parameters, patience_ms)
        self._check_accepted(action, answer)
        return answer

    async def insist(self, action: str, parameters: dict[str, Any]) -> Mapping[str, Any]:
        """Repeat a request that may be applied twice until it succeeds."""
        while not (answer := await self.call(action, parameters)).call.is_acknowledged:
            await self.pause(RETRY_MS_MAX)
        return answer.document

    async def each(self, action: str, queue: Queue, entries: Sequence[dict[str, Any]]) -> list[Answer]:
        """Send entries as a batch. A lone entry is usually sent by the action for one message."""
        if len(entries) == 1 and self.rng.random() < 0.8:
            return [await self.request(action, {**address(queue), **entries[0]})]
        numbered = [{"Id": str(index), **entry} for index, entry in enumerate(entries)]
        whole = await self.request(f"{action}Batch", {**address(queue), "Entries": numbered})
        answers = [whole] * len(entries)
        for entry in whole.document.get("Successful", ()):
            answers[int(entry["Id"])] = Answer(whole.call, entry)
        for entry in whole.document.get("Failed", ()):
            refused = Answer(whole.call._replace(is_acknowledged=False), entry, entry["Code"].rpartition(".")[2])
            answers[int(entry["Id"])] = refused if entry["SenderFault"] else Answer(Call(whole.call.start_ms), entry)
        if whole.call.is_acknowledged and any(answer is whole for answer in answers):
            self.shared.report("sqs-protocol", f"{action}Batch does not answer every entry: {whole.document}")
        return answers

    def hang_up(self) -> None:
        if self._connection is not None:
            self._connection.hang_up()
        self._connection = None

    @contextmanager
    def pinned(self, node: SimulatedNode, patience_ms: int) -> Iterator[None]:
        """Use only this broker, and wait this long for each answer."""
        self.hang_up()
        self._pin = node, patience_ms
        try:
            yield
        finally:
            self._pin = None

    def _patience_ms(self, wait_s: int) -> int:
        if self._pin is not None:
            return self._pin[1]
        if self.shared.is_calm:
            return PATIENCE_MS + 1000 * wait_s
        return self.rng.choice(HASTY_MS if self.rng.random() < HASTY_SHARE else BUSY_PATIENCE_MS)

    async def _connect(self) -> Connection:
        if self._connection is None or not self._connection.is_open or self.rng.random() < RECONNECT_SHARE:
            self.hang_up()
            nodes = list(self.shared.world.nodes.values()) if self._pin is None else [self._pin[0]]
            endpoint = self.rng.choice(nodes).sqs_endpoint
            make = partial(Connection, str(endpoint))
            self._connection = await self.process.network.connect(make, endpoint, ssl_context=None)
        return self._connection

    def _check_accepted(self, action: str, answer: Answer) -> None:
        if answer.error and answer.error not in EXPECTED_ERRORS.get(action, ()):
            self.shared.report("sqs-protocol", f"{action} was refused: {answer.document}")

    # Queues.

    async def create(self, queue: Queue, values: Mapping[str, int]) -> None:
        attributes = _attributes(queue, values) | ({"FifoQueue": "true"} if queue.is_fifo else {})
        await self.insist("CreateQueue", {"QueueName": queue.name, "Attributes": attributes})
        queue.attributes = {name: [Write(Call(0, self.now_ms, True), value)] for name, value in values.items()}

    async def alter(self, queue: Queue, name: str, value: int) -> None:
        parameters = {**address(queue), "Attributes": _attributes(queue, {name: value})}
        # The write is noted first, because it can take effect before its answer.
        writes, index = queue.attributes[name], len(queue.attributes[name])
        writes.append(Write(Call(self.now_ms), value))
        writes[index] = Write((await self.call("SetQueueAttributes", parameters)).call, value)

    async def purge(self, queue: Queue) -> None:
        queue.purges.append((await self.call("PurgeQueue", address(queue))).call)

    # Messages.

    async def send(self, messages: Sequence[Message]) -> bool:
        """Make one attempt to send messages of one queue. Return whether all were acknowledged."""
        queue = messages[0].queue
        answers = await self.each("SendMessage", queue, [_entry(message) for message in messages])
        for message, answer in zip(messages, answers, strict=True):
            self._check_accepted("SendMessage", answer)
            message.sends.append(Send(answer.call, answer.document.get(_identity_field(queue))))
        return all(answer.call.is_acknowledged for answer in answers)

    async def send_surely(self, messages: Sequence[Message]) -> None:
        while not await self.send(messages):
            await self.pause(self.rng.choice((1, RETRY_MS_MAX)))

    async def receive(
        self, queue: Queue, parameters: dict[str, Any], *, attempts: int = 1, patience_ms: int | None = None
    ) -> list[Delivery]:
        """Receive with these parameters, so many times. Repeats need a `ReceiveRequestAttemptId`."""
        parameters = {**address(queue), "MessageSystemAttributeNames": ["All"], **parameters}
        deliveries: dict[str, Delivery] = {}
        doubtful: list[Write] = []
        for _ in range(attempts):
            answer = await self.call("ReceiveMessage", parameters, patience_ms)
            timeout_s = parameters.get("VisibilityTimeout", min(queue.values("VisibilityTimeout", answer.call)))
            timeout = Write(answer.call, timeout_s)
            if not answer.call.is_acknowledged:
                doubtful.append(timeout)
                continue
            batch: list[Delivery] = []
            for item in answer.document.get("Messages", ()):
                if (known := deliveries.get(item["ReceiptHandle"])) is not None:
                    self.shared.ledger.count("sqs.delivery", "repeated")
                    known.timeouts.append(timeout)
                elif (delivery := self._note(queue, item, timeout, batch)) is not None:
                    deliveries[delivery.receipt] = delivery
            for delivery in deliveries.values():
                if delivery.timeouts[-1] is not timeout:
                    delivery.omissions.append(answer.call)
        for delivery in deliveries.values():
            delivery.timeouts += doubtful
        return list(deliveries.values())

    def _note(self, queue: Queue, item: Mapping[str, Any], timeout: Write, batch: list[Delivery]) -> Delivery | None:
        fields, body, messages = {**item, **item["Attributes"]}, item["Body"], self.shared.messages
        message = messages[int(body)] if body.isdigit() and int(body) < len(messages) else None
        if message is None or queue not in (message.queue, message.queue.dead_letters):
            self.shared.report("sqs-protocol", f"{queue.name} delivered a message that it was not sent: {item}")
            return None
        if fields.get("MessageGroupId") != message.group:
            self.shared.report("sqs-protocol", f"{message} has another group: {item}")
        identity, count = fields[_identity_field(queue)], int(fields["ApproximateReceiveCount"])
        delivery = Delivery(message, queue, identity, item["ReceiptHandle"], count, timeout.call, batch, [timeout])
        batch.append(delivery)
        message.deliveries.append(delivery)
        kind = "dead-letter" if queue is not message.queue else "first" if count == 1 else "again"
        self.shared.ledger.count("sqs.delivery", kind)
        return delivery

    async def delete(self, deliveries: Sequence[Delivery]) -> None:
        entries = [{"ReceiptHandle": delivery.receipt} for delivery in deliveries]
        answers = await self.each("DeleteMessage", deliveries[0].queue, entries)
        for delivery, answer in zip(deliveries, answers, strict=True):
            self._check_accepted("DeleteMessage", answer)
            delivery.deletes.append(answer.call)

    async def change_visibility(self, deliveries: Sequence[Delivery], timeout_s: int) -> None:
        entries = [{"ReceiptHandle": delivery.receipt, "VisibilityTimeout": timeout_s} for delivery in deliveries]
        answers = await self.each("ChangeMessageVisibility", deliveries[0].queue, entries)
        for delivery, answer in zip(deliveries, answers, strict=True):
            self._check_accepted("ChangeMessageVisibility", answer)
            delivery.timeouts.append(Write(answer.call, timeout_s))

    async def misuse(self, queue: Queue, receipt: str) -> None:
        """Use a receipt that the queue has not issued. The book omits the call, so any effect breaks another rule."""
        action, more = self.rng.choice((("DeleteMessage", {}), ("ChangeMessageVisibility", {"VisibilityTimeout": 0})))
        (answer,) = await self.each(action, queue, [{"ReceiptHandle": receipt, **more}])
        self.shared.ledger.count("sqs.forgery", answer.error or "other")
        if answer.call.is_acknowledged or answer.error not in ("", INVALID_RECEIPT):
            self.shared.report("sqs-forged-receipt", f"{action} on {queue.name} with {receipt}: {answer}")


def address(queue: Queue) -> dict[str, Any]:
    """Return the parameter that names a queue."""
    return {"QueueUrl": f"http://node-0/000000000000/{queue.name}"}


def arn(queue: Queue) -> str:
    """Return the name by which redrive policies and move tasks refer to a queue."""
    return f"arn:aws:sqs:us-east-1:000000000000:{queue.name}"


def _identity_field(queue: Queue) -> str:
    return "SequenceNumber" if queue.is_fifo else "MessageId"


def _attributes(queue: Queue, values: Mapping[str, int]) -> dict[str, str]:
    attributes = {name: str(value) for name, value in values.items()}
    if (limit := attributes.pop("maxReceiveCount", None)) is not None:
        assert queue.dead_letters is not None
        policy = {"deadLetterTargetArn": arn(queue.dead_letters), "maxReceiveCount": limit}
        attributes["RedrivePolicy"] = json.dumps(policy)
    return attributes


def _entry(message: Message) -> dict[str, Any]:
    entry: dict[str, Any] = {"MessageBody": str(message.number)}
    if message.group is not None:
        entry |= {"MessageGroupId": message.group, "MessageDeduplicationId": str(message.number)}
    if message.delay_s is not None:
        entry["DelaySeconds"] = message.delay_s
    return entry
