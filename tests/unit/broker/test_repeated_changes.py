"""Changes whose outcome was unknown, made again for clients that would take that for a refusal."""

from __future__ import annotations

from typing import Any

import pytest

from logcluster.broker.requests.access import Access
from logcluster.broker.requests.admin import AdminRequests
from logcluster.core.controller.requests import (
    AlterTopicConfig,
    CreatePartitions,
    CreateTopics,
    DeleteTopics,
    NewTopic,
    TopicResult,
)
from logcluster.core.metadata.image import EMPTY, MetadataImage
from logcluster.core.metadata.records import PartitionRecord, TopicRecord
from logcluster.model.caller import NOBODY
from logcluster.model.errors import (
    Disconnected,
    InvalidPartitions,
    LogClusterError,
    RequestTimedOut,
    TopicAlreadyExists,
    UnknownTopicId,
    UnknownTopicOrPartition,
)
from logcluster.model.ids import TopicId

TOPIC_ID = TopicId(b"orders-topic-id!")


def with_partitions(count: int) -> MetadataImage:
    image, _ = EMPTY.apply(
        [
            TopicRecord(name="orders", topic_id=TOPIC_ID),
            *(
                PartitionRecord(topic_id=TOPIC_ID, partition=index, replicas=(1,), in_sync_replicas=(1,), leader_id=1)
                for index in range(count)
            ),
        ],
        offset=1,
        term=1,
    )
    return image


TWO, THREE = with_partitions(2), with_partitions(3)
CREATE = CreateTopics(topics=(NewTopic(name="orders", partitions=2),))
DELETE = DeleteTopics(names=("orders",))
GROW = CreatePartitions(topic="orders", partitions=3)
ALTER = AlterTopicConfig(topic="orders", set_values={"retention.ms": "5"})
LOST = Disconnected("the connection ended before the answer came")
EXISTS = (TopicResult(name="orders", error=TopicAlreadyExists("there is one")),)
GONE = (TopicResult(name="orders", error=UnknownTopicOrPartition("there is none")),)


class Controllers:
    """Answer one after another; metadata are `before`, and `after` once somebody waits for them."""

    def __init__(self, *answers: Any, before: MetadataImage = EMPTY, after: MetadataImage | None = None) -> None:
        self.answers = list(answers)
        self.asked: list[Any] = []
        self.image = before
        self.after = before if after is None else after
        played: Any = self
        requests = AdminRequests(
            broker_id=1, driver=played, client=played, loader=played, replicas=played, access=Access()
        )
        self.once, self.requests = requests, requests.repeating()

    is_active = True

    async def submit(self, request: Any) -> Any:
        self.asked.append(request)
        answer = self.answers.pop(0)
        if isinstance(answer, LogClusterError):
            raise answer
        return answer

    async def wait_until(self, condition: Any, *, timeout_ms: int) -> bool:
        self.image = self.after
        return bool(condition(self.image))


@pytest.mark.parametrize("lost", [LOST, RequestTimedOut("no answer")])
async def test_a_change_is_made_again_when_nobody_said_what_became_of_it(lost: LogClusterError) -> None:
    controllers = Controllers(lost, None, before=TWO)
    assert await controllers.requests.change(NOBODY, ALTER) is None
    assert controllers.asked == [ALTER, ALTER]


async def test_others_are_told_at_once_and_decide_themselves() -> None:
    controllers = Controllers(LOST, None, before=TWO)
    with pytest.raises(Disconnected):
        await controllers.once.change(NOBODY, ALTER)


async def test_a_refusal_is_told_at_once() -> None:
    refusal = InvalidPartitions("no")
    controllers = Controllers(refusal, None, before=TWO)
    with pytest.raises(InvalidPartitions):
        await controllers.requests.change(NOBODY, GROW)


async def test_it_ends_when_no_controller_lives_long_enough() -> None:
    controllers = Controllers(*[LOST] * 99, before=TWO)
    with pytest.raises(Disconnected):
        await controllers.requests.change(NOBODY, ALTER)
    assert 1 < len(controllers.asked) < 10


@pytest.mark.parametrize(
    ("change", "second", "before", "after", "partitions"),
    [
        (CREATE, EXISTS, EMPTY, TWO, 2),
        (DELETE, GONE, TWO, EMPTY, 2),
        (GROW, InvalidPartitions("it has 3"), TWO, THREE, 3),
    ],
)
async def test_the_trace_of_the_first_attempt_is_no_refusal(
    change: Any, second: Any, before: MetadataImage, after: MetadataImage, partitions: int
) -> None:
    controllers = Controllers(LOST, second, before=before, after=after)
    result = await controllers.requests.change(NOBODY, change)
    (made,) = result if isinstance(result, tuple) else (result,)
    assert isinstance(made, TopicResult)
    assert (made.error, made.topic_id, made.partitions) == (None, TOPIC_ID, partitions)


@pytest.mark.parametrize(
    ("change", "second", "image"),
    [
        (CREATE, EXISTS, TWO),
        (DELETE, (TopicResult(name="orders", error=UnknownTopicId("another topic is called so now")),), TWO),
        (CreateTopics(topics=CREATE.topics, validate_only=True), EXISTS, EMPTY),
        (GROW, InvalidPartitions("it has 3"), THREE),
        (GROW, UnknownTopicOrPartition("it is gone"), TWO),
    ],
)
async def test_what_was_so_before_is_a_refusal(change: Any, second: Any, image: MetadataImage) -> None:
    controllers = Controllers(LOST, second, before=image, after=TWO if image is EMPTY else image)
    if isinstance(second, LogClusterError):
        with pytest.raises(type(second)):
            await controllers.requests.change(NOBODY, change)
    else:
        assert await controllers.requests.change(NOBODY, change) == second


async def test_a_topic_that_was_made_again_under_the_name_is_not_deleted() -> None:
    known = Controllers(LOST, GONE, before=TWO)
    await known.requests.change(NOBODY, DELETE)
    assert [request.topic_ids for request in known.asked] == [{}, {"orders": TOPIC_ID}]

    unknown = Controllers(LOST, GONE, before=EMPTY)
    with pytest.raises(Disconnected):
        await unknown.requests.change(NOBODY, DELETE)
    assert len(unknown.asked) == 1
