"""What each kind of SQS client does while the faults last."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from logcluster_sim.check.sqs_book import Delivery, Message, Queue
from logcluster_sim.workload.sqs.client import SqsClient, address, arn

BATCH_MAX: Final = 10
LONG_LEASE_S: Final = 6
TIMEOUTS_S: Final = (0, 1, 1, 2, 4, LONG_LEASE_S)
OLD_RECEIPTS_MAX: Final = 30
GOOD_ENDINGS: Final = ("COMPLETED", "CANCELLED")


async def produce(client: SqsClient, queues: Sequence[Queue], *, delays_s: Sequence[int]) -> None:
    """Send batches. The client has FIFO groups of its own, and repeats their messages until they are acknowledged."""
    rng, shared = client.rng, client.shared
    groups = [f"{client.process.number}-{number}" for number in range(rng.choice((1, 3, 8)))]
    pause_ms = rng.choice((200, 500))
    sent: list[Message] = []
    while not shared.is_calm:
        queue, size = rng.choice(queues), rng.choice((1, 1, 2, 4, BATCH_MAX))
        if queue.is_fifo:
            batch = [shared.message(queue, group=rng.choice(groups)) for _ in range(size)]
            duplicates = [rng.choice(sent)] if sent and rng.random() < 0.3 else []
            await client.send_surely(([one for one in duplicates if one.queue is queue] + batch)[:BATCH_MAX])
            sent += [message for message in batch if message.sends]
        else:
            delays = [rng.choice(delays_s) if rng.random() < 0.3 else None for _ in range(size)]
            batch = [shared.message(queue, delay_s=delay_s) for delay_s in delays]
            if not await client.send(batch) and rng.random() < 0.3:
                await client.send(batch)
        await client.pause(pause_ms)


async def consume(client: SqsClient, queues: Sequence[Queue], *, keep_share: float) -> None:
    """Receive, and then delete, release, extend or keep the messages. Kept receipts are used much later, or never."""
    rng, shared = client.rng, client.shared
    kept: list[Delivery] = []
    while not shared.is_calm:
        if batch := await _receive(client, rng.choice(queues)):
            if rng.random() >= keep_share:
                await _settle(client, batch[-BATCH_MAX:] if rng.random() < 0.7 else rng.sample(batch, 1), queues)
            kept = (kept + batch)[-OLD_RECEIPTS_MAX:]
        if kept and rng.random() < 0.4:
            await _settle(client, [rng.choice(kept)], queues)
        await client.pause(150)


async def _receive(client: SqsClient, queue: Queue) -> list[Delivery]:
    rng, attempts = client.rng, 1
    parameters: dict[str, Any] = {"MaxNumberOfMessages": rng.choice((1, 3, BATCH_MAX))}
    if rng.random() < 0.8:
        parameters["VisibilityTimeout"] = rng.choice(TIMEOUTS_S)
    if queue.is_fifo and rng.random() < 0.4:
        parameters["ReceiveRequestAttemptId"], attempts = f"{rng.getrandbits(64):x}", rng.randint(1, 3)
    if rng.random() < 0.3:
        parameters["WaitTimeSeconds"] = 2
        return await client.receive(queue, parameters, attempts=attempts, patience_ms=rng.choice((20, 150, 400)))
    return await client.receive(queue, parameters, attempts=attempts)


async def _settle(client: SqsClient, deliveries: Sequence[Delivery], queues: Sequence[Queue]) -> None:
    rng, first = client.rng, deliveries[0]
    (step,) = rng.choices(("delete", "release", "extend", "alter", "misdirect"), (10, 4, 5, 2, 1))
    if step == "delete":
        await client.delete(deliveries)
    elif step == "release":
        await client.change_visibility(deliveries, 0)
    elif step == "extend":
        await client.change_visibility(deliveries, rng.choice((1, 4, LONG_LEASE_S)))
    elif step == "alter":
        index = rng.randrange(len(first.receipt))
        other = "1" if first.receipt[index] == "0" else "0"
        await client.misuse(first.queue, first.receipt[:index] + other + first.receipt[index + 1 :])
    else:
        await client.misuse(rng.choice([queue for queue in queues if queue is not first.queue]), first.receipt)


async def drain(client: SqsClient, queue: Queue) -> None:
    """Delete everything that arrives."""
    parameters = {"MaxNumberOfMessages": BATCH_MAX, "VisibilityTimeout": 2, "WaitTimeSeconds": 1}
    while client.shared.is_draining:
        if batch := await client.receive(queue, parameters):
            await client.delete(batch)
        else:
            await client.pause(40)


async def purge(client: SqsClient, queue: Queue) -> None:
    """Purge a queue now and then."""
    while not client.shared.is_calm:
        await client.purge(queue)
        await client.pause(2_000)


async def alter(client: SqsClient, choices: Sequence[tuple[Queue, str, Sequence[int]]]) -> None:
    """Change attributes."""
    while not client.shared.is_calm:
        queue, name, values = client.rng.choice(choices)
        await client.alter(queue, name, client.rng.choice(values))
        await client.pause(1_500)


async def move(client: SqsClient, destination: Queue) -> None:
    """Move a queue's dead letters back to it, and cancel some of the tasks."""
    rng, source = client.rng, destination.dead_letters
    assert source is not None
    while not client.shared.is_calm:
        await client.pause(2_000)
        parameters: dict[str, Any] = {"SourceArn": arn(source)}
        if rng.random() < 0.5:
            parameters["DestinationArn"] = arn(destination)
        if rng.random() < 0.5:
            parameters["MaxNumberOfMessagesPerSecond"] = 20
        answer = await client.call("StartMessageMoveTask", parameters)
        if answer.call.is_acknowledged and rng.random() < 0.3:
            await client.pause(300)
            await client.call("CancelMessageMoveTask", {"TaskHandle": answer.document["TaskHandle"]})


async def leftovers(client: SqsClient, queue: Queue) -> list[str]:
    """Describe the messages of a queue, and the move tasks that have failed or are still running."""
    names = [f"ApproximateNumberOfMessages{kind}" for kind in ("", "NotVisible", "Delayed")]
    document = await client.insist("GetQueueAttributes", {**address(queue), "AttributeNames": names})
    counts: Mapping[str, str] = document["Attributes"]
    found = [f"{queue.name} has {name} {counts[name]}" for name in names if counts[name] != "0"]
    if queue.is_moved and queue.dead_letters is None:
        tasks = await client.insist("ListMessageMoveTasks", {"SourceArn": arn(queue), "MaxResults": 10})
        found += [f"move task {one}" for one in tasks.get("Results", ()) if one["Status"] not in GOOD_ENDINGS]
    return found
