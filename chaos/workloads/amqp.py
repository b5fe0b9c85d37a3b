"""What the AMQP workloads share: the names of their queues, the brokers' addresses, and the record of a publication.

The workloads import pika and Celery only when they run, because the suite's image has neither.
"""

from __future__ import annotations

from typing import Final

from chaos.workloads.worker import Count, Options, Worker
from logcluster.client.client import Client
from logcluster.testing.devcluster.layout import NodePorts
from logcluster_sim.recording.voice import Operation, Voice

PREFIX: Final = "chaos."
TOPIC_PREFIX: Final = f"amqp.{PREFIX}"
WORK_QUEUES: Final = (f"{PREFIX}red", f"{PREFIX}green", f"{PREFIX}blue")
DEAD_QUEUE: Final = f"{PREFIX}dead"
TASK_QUEUE: Final = f"{PREFIX}tasks"
Address = tuple[str, int]


class AmqpOptions(Options, frozen=True, kw_only=True):
    """Options of the AMQP workloads. `port`: of every AMQP listener; 0 selects the ports of a local cluster."""

    port: Count = 0

    def coordinated_groups(self) -> tuple[str, ...]:
        return tuple(f"amqp.{queue}" for queue in (*WORK_QUEUES, TASK_QUEUE))


class AmqpWorker(Worker):
    """A workload that connects to the AMQP listeners."""

    async def addresses(self, client: Client) -> list[Address]:
        """The AMQP listeners of all brokers, in random order."""
        assert isinstance(self._common, AmqpOptions)
        found = [
            (broker.host, self._common.port or NodePorts(broker.grpc_port, broker.lane_port, broker.http_port).amqp)
            for broker in await client.admin.list_brokers()
        ]
        self.rng.shuffle(found)
        return found


def url_of(address: Address) -> str:
    """The AMQP URL of a listener."""
    return f"amqp://{address[0]}:{address[1]}"


def begin_publish(voice: Voice, message: str, queues: list[str]) -> Operation:
    """Record an attempt to publish a message that should reach these queues."""
    return voice.invoke("publish", message, queues=queues)
