"""A failover at the worst moment: a queue's leader is cut off, receives each kind of request, and dies.

Random faults rarely strike between an answer and its write. The ordinary rules judge what this script records.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from logcluster_sim.check.sqs_book import Delivery, Queue
from logcluster_sim.simulated_node import SimulatedNode
from logcluster_sim.workload.sqs.client import SqsClient
from logcluster_sim.workload.sqs.roles import BATCH_MAX

LASTING_S: Final = 120
"""The timeout of the leases that must survive."""
DOUBTFUL_S: Final = 10
"""The timeout in requests to the doomed leader. It is longer than a failover."""
PATIENCE_MS: Final = 100


class Ambush:
    """The three steps of one client on an empty FIFO queue."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        self._lasting: list[Delivery] = []
        self._brief: list[Delivery] = []

    async def prepare(self, client: SqsClient) -> None:
        """Hold a first lease, a changed one and two brief ones. One message stays visible."""
        await client.send_surely([client.shared.message(self._queue, f"ambush-{number}") for number in range(5)])
        self._lasting = await self._receive(client, 2, LASTING_S)
        await client.change_visibility(self._lasting[:1], LASTING_S)
        self._brief = await self._receive(client, 2, 1)

    async def strike(self, client: SqsClient, leader: SimulatedNode) -> None:
        """Send requests to the leader that is cut off. It must acknowledge none that its successor cannot know."""
        message = client.shared.message(self._queue, "ambush-late")

        async def send_twice() -> None:
            await client.send([message])
            await client.send([message])

        steps: list[Callable[[], Awaitable[object]]] = [send_twice, lambda: self._receive(client, 1, DOUBTFUL_S)]
        if len(self._brief) == 2:
            steps.append(lambda: client.delete(self._brief[:1]))
            steps.append(lambda: client.change_visibility(self._brief[1:], DOUBTFUL_S))
        client.rng.shuffle(steps)
        with client.pinned(leader, PATIENCE_MS):
            for step in steps:
                await step()

    async def recover(self, client: SqsClient) -> None:
        """Repeat deleted messages at the new leader, see what it delivers, and use the receipts of the old one."""
        sent = [one for one in client.shared.messages if one.queue is self._queue and one.acknowledged]
        await client.send_surely(sent[:3] + client.rng.sample(sent, 3))
        await self._receive(client, BATCH_MAX, 0)
        while self._lasting and not any(call.is_acknowledged for call in self._lasting[0].deletes):
            await client.delete(self._lasting)
            await client.pause(PATIENCE_MS)

    async def _receive(self, client: SqsClient, count: int, timeout_s: int) -> list[Delivery]:
        parameters = {"MaxNumberOfMessages": count, "VisibilityTimeout": timeout_s, "WaitTimeSeconds": 2}
        return await client.receive(self._queue, parameters)
