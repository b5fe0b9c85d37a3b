"""The requests that several pages of a topic share."""

from __future__ import annotations

from typing import Final

from logcluster.apps.console.context import Context
from logcluster.apps.console.fields import InvalidInput
from logcluster.apps.console.pages.queue_names import name_of
from logcluster.apps.console.pages.topics.partitions import Contents, contents_of
from logcluster.client.admin.descriptions import ReplicaFacts
from logcluster.client.metadata_cache import TopicFacts
from logcluster.core.metadata.named_queues import NAMED_QUEUE_PREFIXES
from logcluster.model.queue_names import QueueName
from logcluster.runtime.fan_out import fan_out

BROKER_TIMEOUT_MS: Final = 2_000
BROKERS_AT_A_TIME: Final = 32


async def contents(ctx: Context, topic: TopicFacts) -> Contents:
    """Ask each broker of a topic separately, so that one that is down leaves only its own partitions unknown."""

    async def ask(broker_id: int) -> list[ReplicaFacts]:
        call = ctx.client.admin.describe_replicas([topic.name], broker_id=broker_id)
        return (await ctx.attempt(call, timeout_ms=BROKER_TIMEOUT_MS)).value or []

    brokers = {member for one in topic.partitions for member in one.replicas if member not in one.offline_replicas}
    answers = await fan_out(ask, sorted(brokers), limit=BROKERS_AT_A_TIME)
    return contents_of(topic, (replica for answer in answers for replica in answer))


async def stored_queue(ctx: Context, topic: str) -> QueueName | None:
    """The AMQP or SQS queue whose messages are in a topic."""
    name = await name_of(ctx, topic) if topic.startswith(NAMED_QUEUE_PREFIXES) else None
    return None if name is None or name.protocol == "native" or name.is_exclusive else name


async def previewed_topic(ctx: Context, name: str) -> TopicFacts:
    """The topic whose id is in the form.

    Raises:
        InvalidInput: The name now belongs to another topic.
    """
    topic = await ctx.client.admin.describe_topic(name)
    if topic.topic_id.hex() != ctx.form.text("topic_id"):
        raise recreated(name)
    return topic


def recreated(name: str) -> InvalidInput:
    return InvalidInput(
        f"topic {name} was deleted and created again after the page was loaded, so nothing was changed",
        hint="check that you mean the new topic, then try again",
        status=409,
    )
