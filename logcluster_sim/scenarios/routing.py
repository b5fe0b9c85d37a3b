"""Scenarios in which a pause or a full queue makes a named queue look unused, although it has messages (P1, P7)."""

from __future__ import annotations

from collections.abc import Coroutine, Sequence
from typing import Any, Final, TypeVar

from logcluster.broker.relay.ports import ConsumerOptions
from logcluster.core.amqp.messages import Publication
from logcluster.model.errors import LogClusterError
from logcluster.model.routing.entries import DEFAULT_VIRTUAL_HOST, Binding, NamedQueue
from logcluster.model.routing.messages import Delivered
from logcluster.node.components.routing import Routing
from logcluster_sim.ablations import ABLATIONS
from logcluster_sim.scenarios.scenario import Scenario
from logcluster_sim.scenarios.stage import OffScript, Stage, StageOptions
from logcluster_sim.workload.routing.connection import catalog_of
from logcluster_sim.workload.routing.delays import DelayedMessages
from logcluster_sim.workload.routing.workload import CALLER, Unlisted

Result = TypeVar("Result")

PAUSE_MS: Final = 5_000
THREE: Final = StageOptions(settings={"queues.partitions": 1})
ONE: Final = StageOptions(brokers=1, settings={"queues.partitions": 1})


class _Client:
    """A connection to one broker. It is the receiver of its consumers, and takes no messages."""

    def __init__(self, stage: Stage, node_id: int) -> None:
        self._stage = stage
        self._machine = stage.machine(node_id)

    async def open(self) -> _Client:
        node = self._machine.node
        assert node is not None
        requests = node.components.require(Routing).requests
        self.session = await self.run(requests.open(CALLER, DEFAULT_VIRTUAL_HOST, Unlisted()))
        return self

    async def run(self, work: Coroutine[Any, Any, Result]) -> Result:
        assert self._machine.process is not None
        return await self._machine.process.spawn(work, name="client")

    async def declare(self, name: str, **options: Any) -> NamedQueue:
        return (await self.run(self.session.declare_queue(name, **{"arguments": {}, **options})))[0]

    async def publish(self, queue: NamedQueue) -> None:
        async def publish() -> LogClusterError | None:
            return await self.session.publish(queue, Publication("", queue.name, b"\0\0", b"confirmed", 0).message)

        if (error := await self.run(publish())) is not None:
            raise OffScript(f"a message was not confirmed: {error!r}")

    async def ready_count(self, name: str) -> int:
        """Count the messages of a queue; a deleted one has none."""
        await self.run(self.session.ready())
        if catalog_of(self._machine).view.queue(DEFAULT_VIRTUAL_HOST, name) is None:
            return 0
        return (await self.run(self.session.count_queue(name))).ready_count

    def receive(self, deliveries: Sequence[Delivered]) -> None:
        raise OffScript("a consumer without credit received a message")

    def cancelled(self, error: LogClusterError) -> None:
        """The script notices the end of a queue by its messages."""


async def _pause(stage: Stage, node_id: int) -> None:
    stage.machine(node_id).pause()
    await stage.wait_until(lambda: stage.image.brokers[node_id].is_fenced, "the paused broker is fenced")
    await stage.sleep(PAUSE_MS)
    stage.machine(node_id).resume()
    await stage.wait_until(lambda: stage.image.brokers[node_id].is_active, "the broker is back")


async def _consumer_is_paused(stage: Stage) -> None:
    queue = await (await _Client(stage, 0).open()).declare("updates", is_auto_delete=True)
    leader = stage.leader_of(queue.topic)
    assert leader is not None
    paused = stage.others(leader, stage.controller())[0]
    client = await _Client(stage, paused).open()
    await client.publish(queue)
    await client.run(client.session.consume(queue.name, client, ConsumerOptions()))
    await _pause(stage, paused)
    count = await client.ready_count(queue.name)
    stage.expect(count == 1, "routing-deleted-in-use", "an auto-delete queue was deleted under its consumer")


async def _owner_is_paused(stage: Stage) -> None:
    paused = stage.others(stage.controller())[0]
    client = await _Client(stage, paused).open()
    await client.publish(await client.declare("replies", is_exclusive=True))
    await _pause(stage, paused)
    count = await client.ready_count("replies")
    stage.expect(count == 1, "routing-deleted-in-use", "an exclusive queue was deleted under its connection")


async def _one_target_is_full(stage: Stage) -> None:
    client = await _Client(stage, 0).open()
    await client.declare("healthy")
    full = await client.declare("full", arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    await client.publish(full)
    for name in ("healthy", "full"):
        await client.run(client.session.bind(Binding(source="amq.fanout", destination=name)))
    arguments = {"x-message-ttl": 1, "x-dead-letter-exchange": "amq.fanout", "x-expires": 1_000}
    delay = await client.declare("delay", arguments=arguments)
    for _ in range(2):
        await client.publish(delay)
        await stage.sleep(300)
    count = await client.ready_count("healthy")
    stage.expect(count == 2, "routing-starved", f"a healthy target has {count} of 2 letters while another is full")
    await stage.sleep(1_000)
    await client.run(client.session.purge("full"))
    await stage.sleep(2_000)
    count = await client.ready_count("full")
    stage.expect(count == 1, "routing-lost", "a queue expired with the letters that it owed to a full target")


async def _power_fails_during_a_delay(stage: Stage) -> None:
    client = await _Client(stage, 0).open()
    messages = DelayedMessages(stage.world, lambda name, detail: stage.find(name, detail, "history"))
    await client.run(messages.declare(client.session))
    if (error := await client.run(messages.publish(client.session, 3_000))) is not None:
        raise OffScript(f"a message was not confirmed: {error!r}")
    stage.power_off(0)
    stage.start(0)
    await stage.running(0)
    client = await _Client(stage, 0).open()
    await client.run(messages.drain(client.session, 8_000))


def _scenario(ablation: str, **fields: Any) -> Scenario:
    known = ABLATIONS[ablation]
    return Scenario(
        source=known.source, safeguard=known.safeguard, ablation=ablation, expected=known.expected, **fields
    )


SCENARIOS: Final = (
    _scenario(
        "unused-queue-grace",
        name="consumer-on-a-paused-broker",
        title="The broker of an auto-delete queue's only consumer is paused and fenced",
        play=_consumer_is_paused,
        options=THREE,
    ),
    _scenario(
        "exclusive-queue-grace",
        name="owner-on-a-paused-broker",
        title="The broker of an exclusive queue is paused and fenced",
        play=_owner_is_paused,
        options=THREE,
    ),
    _scenario(
        "delay-before-confirm",
        name="delayed-message-and-power-loss",
        title="A broker loses power right after it has confirmed a delayed message",
        play=_power_fails_during_a_delay,
        options=StageOptions(brokers=1, settings={"queues.partitions": 1, "schedules.partitions": 1}),
    ),
    _scenario(
        "lane-per-target",
        name="dead-letters-behind-a-full-target",
        title="One of two dead-letter targets is full, and the other waits for it",
        play=_one_target_is_full,
        options=ONE,
    ),
    _scenario(
        "letters-before-deletion",
        name="queue-expires-with-its-dead-letters",
        title="A queue reaches its x-expires while its dead letters wait for a full target",
        play=_one_target_is_full,
        options=ONE,
    ),
)
