"""The admin requests of a node, with a fake controller."""

from __future__ import annotations

from typing import Any

from logcluster.broker.requests.access import Access
from logcluster.broker.requests.admin import AdminRequests
from logcluster.broker.requests.admin.catalog import CHANGES, operation_of
from logcluster.core.controller.requests import (
    TopicResult,
)
from logcluster.core.metadata.image import EMPTY, MetadataImage
from logcluster.core.metadata.records import ConfigRecord, GroupConfigRecord, PartitionRecord, TopicRecord
from logcluster.model.errors import (
    InvalidTopic,
    LogClusterError,
)
from logcluster.model.ids import TopicId

TOPIC_ID = TopicId(b"orders-topic-id!")
MADE = TopicResult(name="orders", topic_id=TOPIC_ID, partitions=2, replication_factor=1)
REFUSED = TopicResult(name="__timers", error=InvalidTopic("no", topic="__timers"))
ORDERS, _ = EMPTY.apply(
    [
        TopicRecord(name="orders", topic_id=TOPIC_ID),
        ConfigRecord(topic="orders", key="retention.ms", value="5"),
        GroupConfigRecord(group="jobs", key="queue.paused", value="true"),
        *(
            PartitionRecord(topic_id=TOPIC_ID, partition=index, replicas=(1,), in_sync_replicas=(1,), leader_id=1)
            for index in range(2)
        ),
    ],
    offset=1,
    term=1,
)


def read_request(message: Any) -> Any:
    """Decode the request message of any admin operation."""
    (operation,) = (change for change in CHANGES if f"{change.rpc.method}Request" == type(message).__name__)
    return operation.codec.read_request(message)


class Peer:
    """The active controller, as a channel shows it; answers each method with one message."""

    def __init__(self, result: Any) -> None:
        self.result = result
        self.asked: list[tuple[Any, dict[str, Any]]] = []

    def unary_unary(self, _path: str, **_codec: Any) -> Any:
        async def call(message: Any, **options: Any) -> Any:
            request = read_request(message)
            self.asked.append((request, options))
            return operation_of(request).codec.write_result(self.result)

        return call


class Node:
    """One node: its driver, what it knows of the controller, its metadata."""

    def __init__(self, *, is_active: bool | None, image: MetadataImage = ORDERS, result: Any = (MADE,)) -> None:
        self.is_active = is_active
        self.leader_id: int | None = 3
        self.controller_id = 3
        self.result = result
        self.peer = Peer(result)
        self.image = image
        self.made: list[Any] = []
        self.noted: list[Any] = []
        self.conditions: list[bool] = []
        played: Any = self
        self.requests = AdminRequests(
            broker_id=1,
            driver=None if is_active is None else played,
            client=played,
            loader=played,
            replicas=played,
            access=Access(),
        )

    async def submit(self, request: Any) -> Any:
        if isinstance(self.result, LogClusterError):
            raise self.result
        self.made.append(request)
        return self.result

    create_user = submit

    def note_failure(self, error: Any) -> None:
        self.noted.append(error)

    async def call(self, send: Any, *, timeout_ms: int, retry_unknown: bool) -> Any:
        assert not retry_unknown, "a change whose outcome is unknown must not be made twice"
        return await send(self.peer, timeout_ms / 1000)

    async def wait_until(self, condition: Any, *, timeout_ms: int) -> bool:
        self.conditions.append(condition(self.image))
        return self.conditions[-1]
