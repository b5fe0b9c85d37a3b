"""Scenarios of changes that are large for their cluster, in which work takes virtual time."""

from __future__ import annotations

from typing import Final

from logcluster.client.client import Client
from logcluster_sim.ablations import ABLATIONS
from logcluster_sim.scenarios.scenario import Scenario
from logcluster_sim.scenarios.stage import Stage, StageOptions
from logcluster_sim.workload.expensive import EXPENSIVE_NAMES, ExpensiveRequests

PARTITION_COUNT: Final = 660
WORK_FACTOR: Final = 150
"""So the roles of that many partitions take 5 s, which outlasts any election: as those of 100,000 on a real machine."""


async def _large_topic(stage: Stage) -> None:
    first, second, third = stage.others()
    await stage.create_topic("orders", [first, second, third])
    writer = await stage.writer()
    await stage.send(writer, "orders", 3)
    active_term = stage.controller(), _term(stage)

    async def create(client: Client) -> None:
        await client.admin.create_topic("large", assignments=[[active_term[0]]] * PARTITION_COUNT)

    await stage.ask(create)
    await stage.wait_until(
        lambda: stage.log_is_there(active_term[0], "large", PARTITION_COUNT - 1),
        "the broker on the controller's node has every partition",
    )
    await stage.send(writer, "orders", 3)
    stage.expect(
        (stage.controller(), _term(stage)) == active_term, "script-controller-deposed", "by the creation of a topic"
    )


def _term(stage: Stage) -> int:
    node = stage.machine(stage.controller()).node
    assert node is not None and node.controller is not None
    return node.controller.term


async def _expensive_requests(stage: Stage) -> None:
    requests = ExpensiveRequests(stage.ledger, stage.world.stream("expensive"), "expensive", timeout_ms=5_000)

    async def send(client: Client) -> None:
        await requests.prepare(client.admin, brokers=len(stage.world.nodes))
        await stage.wait_until(
            lambda: all(stage.log_is_there(node, requests.topic) for node in stage.others()), "the topic exists"
        )
        leader = client._open().connections.stubs(stage.partition(requests.topic).replicas[0])
        for name in EXPENSIVE_NAMES:
            await requests.produce(leader, name)
        await requests.fetch(leader, 0)

    with stage.counting_work():
        await stage.ask(send)


SCENARIOS: Final = (
    Scenario(
        name="large-topic",
        title="Creating a topic with very many partitions blocks a node until every replica has its role",
        source="8,000 partitions on three brokers",
        safeguard="a large metadata change is applied in parts, one per turn of the event loop",
        ablation="roles-in-turns",
        expected=frozenset({"script-controller-deposed"}),
        play=_large_topic,
        options=StageOptions(work_factor=WORK_FACTOR),
    ),
    Scenario(
        name="many-tiny-records",
        title="Validating a small batch of very many records blocks a broker",
        source="a million empty records in 745 KiB",
        safeguard=ABLATIONS["check-in-steps"].safeguard,
        ablation="check-in-steps",
        expected=frozenset({"turn-too-long"}),
        play=_expensive_requests,
    ),
    Scenario(
        name="large-typed-fetch",
        title="Decoding very many records for one fetch blocks a broker",
        source="a million empty records in 745 KiB",
        safeguard=ABLATIONS["unpack-in-steps"].safeguard,
        ablation="unpack-in-steps",
        expected=frozenset({"turn-too-long"}),
        play=_expensive_requests,
    ),
    Scenario(
        name="many-expensive-batches",
        title="Each step of a request is short, but all run in one turn and block a broker",
        source="a million empty records in 745 KiB",
        safeguard=ABLATIONS["full-turn-takes-no-more"].safeguard,
        ablation="full-turn-takes-no-more",
        expected=frozenset({"turn-too-long"}),
        play=_expensive_requests,
    ),
)
