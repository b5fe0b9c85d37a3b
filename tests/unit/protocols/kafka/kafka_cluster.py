"""A broker whose changes a real controller decides at once, for handlers of Kafka's clients."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from support.core.controller_bench import Bench

from logcluster.broker.requests.access import Access
from logcluster.broker.requests.admin import AdminRequests
from logcluster.core.metadata.image import MetadataImage
from logcluster.model.errors import LogClusterError
from logcluster.protocols.kafka.brokers import KafkaBrokers


class Cluster:
    """Three brokers; `requests` are those of broker 1.

    Attributes:
        changes: what the controller was asked, in order.
        error: refuses every change.
        log_starts: by topic and partition, for those that are led here: where the log starts after a deletion.
    """

    def __init__(self, *, access: Access | None = None) -> None:
        self.bench: Any = Bench(3, demands_proof_of_nodes=True)
        for broker_id in range(3):
            self.bench.beat(broker_id, demands_proof_of_nodes=True)
        self.changes: list[Any] = []
        self.error: LogClusterError | None = None
        self.log_starts: dict[tuple[str, int], int | LogClusterError] = {}
        self.deleted: list[Any] = []
        played: Any = self
        self.requests = AdminRequests(
            broker_id=1, driver=played, client=played, loader=played, replicas=played, access=access or Access()
        )
        self.brokers = KafkaBrokers(lambda: self.image, broker_id=1)

    @property
    def image(self) -> MetadataImage:
        """As the loader has it."""
        image: MetadataImage = self.bench.image
        return image

    # -- the driver, the loader and the replicas -----------------------------------------------------------------------

    is_active = True

    async def submit(self, request: Any) -> Any:
        self.changes.append(request)
        if self.error is not None:
            raise self.error
        return self.bench.do(request)

    create_user = submit

    async def wait_until(self, condition: Callable[[MetadataImage], bool], *, timeout_ms: int) -> bool:
        return condition(self.image)

    async def delete_records(self, topic: str, partition: int, before_offset: int | None) -> int:
        self.deleted.append((topic, partition, before_offset))
        log_start = self.log_starts[topic, partition]
        if isinstance(log_start, LogClusterError):
            raise log_start
        return log_start
