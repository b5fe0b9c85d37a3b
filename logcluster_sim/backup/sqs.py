"""The SQS messages that a restored cluster owes."""

from __future__ import annotations

from logcluster.protocols.sqs.queues import moves
from logcluster_sim.backup.waiting import until_none_missing
from logcluster_sim.check.sqs_book import Queue
from logcluster_sim.check.sqs_rules import may_be_removed
from logcluster_sim.workload.sqs.client import Shared, SqsClient, address
from logcluster_sim.workload.sqs.roles import BATCH_MAX
from logcluster_sim.world import World


class SqsMessages:
    """Implements `Messages`. A message may arrive in its queue or as a dead letter."""

    name = "sqs"

    def __init__(self, shared: Shared) -> None:
        self._shared = shared
        self._begin_ms = self._end_ms = 0.0

    def begin(self) -> None:
        self._begin_ms = self._shared.world.loop.time() * 1000

    def end(self) -> None:
        self._end_ms = self._shared.world.loop.time() * 1000

    async def check(self, restored: World) -> tuple[int, list[str]]:
        owed = [
            message
            for message in self._shared.messages
            if any(send.call.end_ms < self._begin_ms for send in message.acknowledged)
            and not may_be_removed(message, self._end_ms)
        ]
        shared, found = Shared(restored, self._shared.ledger, self._shared.report, is_calm=True), set[int]()
        queues = {queue: None for one in owed for queue in (one.queue, one.queue.dead_letters) if queue is not None}
        clients = {queue: SqsClient(shared, f"restored-{queue.name}") for queue in queues}
        for queue, client in clients.items():
            client.process.spawn(_drain(client, queue, found), name="sqs")

        def missing() -> list[str]:
            return [f"{one} in queue {one.queue.name}" for one in owed if one.number not in found]

        # A move task is not restored, but its leases are, and they hide their messages until they end.
        unhidden_ms = int(self._end_ms) + moves.LEASE_MS
        lost = await until_none_missing(restored, missing)
        if lost and all(one.queue.is_moved for one in owed if one.number not in found):
            await restored.sleep_ms(max(0, unhidden_ms - restored.now_ms))
            lost = await until_none_missing(restored, missing)
        for client in clients.values():
            client.process.kill()
        return len(owed), lost


async def _drain(client: SqsClient, queue: Queue, found: set[int]) -> None:
    parameters = {**address(queue), "MaxNumberOfMessages": BATCH_MAX, "VisibilityTimeout": 2, "WaitTimeSeconds": 1}
    while True:
        if items := (await client.call("ReceiveMessage", parameters)).document.get("Messages"):
            found.update(int(item["Body"]) for item in items)
            await client.each("DeleteMessage", queue, [{"ReceiptHandle": item["ReceiptHandle"]} for item in items])
        else:
            await client.pause(100)
