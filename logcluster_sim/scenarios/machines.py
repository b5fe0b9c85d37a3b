"""Scenarios of machines with several brokers that fail together."""

from __future__ import annotations

from typing import Final

from logcluster_sim.scenarios.scenario import Scenario
from logcluster_sim.scenarios.stage import Stage, StageOptions

PARTITIONS: Final = 12
"""With two replicas each, some have both on one machine when nobody cares."""


async def _machine_loses_power(stage: Stage) -> None:
    await stage.create_placed_topic("orders", PARTITIONS, 2, flush_mode="async")
    writer = await stage.writer()
    for number in range(PARTITIONS):
        await stage.acked([writer.send("orders", partition=number) for _ in range(5)])
    together = [number for number in range(PARTITIONS) if _machines(stage, number) == 1]
    victim = stage.partition("orders", together[0] if together else 0).replicas[0]
    stage.power_off(*stage.sharing_machine(victim))
    await stage.sleep(3_000)


def _machines(stage: Stage, number: int) -> int:
    """On how many machines a partition has replicas."""
    replicas = stage.partition("orders", number).replicas
    return len({stage.world.machine_of(node) for node in replicas})


SCENARIOS: Final = (
    Scenario(
        name="machine-loses-power",
        title="Replicas are on different brokers of the same machine, and the machine loses power",
        source="HDFS and Kafka place by rack; KAFKA-1215",
        safeguard="the replicas of a partition are placed on different machines where possible",
        ablation="replicas-on-different-machines",
        expected=frozenset({"lost-write"}),
        play=_machine_loses_power,
        options=StageOptions(brokers=6, machines=3),
    ),
)
