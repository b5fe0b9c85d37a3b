"""Finds the topics and queues in which the dead letters of a group are kept."""

from __future__ import annotations

from contextlib import aclosing
from itertools import compress
from typing import Final

from logcluster.client.admin.cluster import Admin
from logcluster.client.admin.dead_letter_topics import is_amqp_queue, is_cloud_queue
from logcluster.client.redrive.letter_queues import LetterQueue
from logcluster.client.redrive.targets import RedriveTargets
from logcluster.core.metadata.group_config import DEAD_LETTER_TOPIC_KEY, parking_topic
from logcluster.model.errors import GroupAuthorizationFailed, InvalidRequest
from logcluster.model.names import DEAD_LETTER_TOPICS
from logcluster.model.queue_names import QueueName, cloud_name
from logcluster.runtime.fan_out import fan_out

CONCURRENT_REQUESTS: Final = 16
NO_DEAD_LETTER_QUEUE: Final = "no-dead-letter-queue"
"""The fact `reason` of the error for a queue whose dead letters are not kept."""
_HINTS: Final = {
    "amqp": "give it a dead-letter exchange that routes to a queue without a time to live, for example with a policy",
    "sqs": "give it a RedrivePolicy with SetQueueAttributes",
}


async def configured_topic(admin: Admin, group: str) -> str:
    """Return the group's `queue.dead.letter.topic` setting."""
    return (await admin.describe_group_config(group))[DEAD_LETTER_TOPIC_KEY].value


async def named_queue(admin: Admin, topic: str) -> QueueName | None:
    """Return the AMQP or SQS queue that a topic belongs to, if any."""
    if await is_cloud_queue(admin, topic):
        return cloud_name(topic)
    if not await is_amqp_queue(admin, topic):
        return None
    found = [name for name in await admin.queues.find(topic) if name.group == topic]
    return found[0] if found else QueueName(name=topic, group=topic, protocol="amqp")


async def locate(admin: Admin, group: str, topic: str | None, *, is_source: bool = False) -> str | LetterQueue:
    """Return the dead-letter topic of a group, which may not exist yet, or the queue that holds its dead letters.

    Args:
        is_source: the caller means the group's own failures, even if it is also a dead-letter queue.

    Raises:
        InvalidRequest: The group is an AMQP or SQS queue without a dead-letter queue, or it is unclear which is meant.
    """
    if topic is None:
        source = await named_queue(admin, group)
        if source is not None and source.protocol == "amqp" and (found := await _of_amqp_queue(admin, source)):
            return found
        topic = await configured_topic(admin, group)
        if source is not None and topic.startswith(DEAD_LETTER_TOPICS) and topic not in await admin.list_topics():
            return await _as_dead_letter_queue(admin, source)
        if source is not None and source.protocol == "sqs" and not is_source and await _sources_of(admin, source):
            raise InvalidRequest(
                f"{source.name!r} is a dead-letter queue, and also has dead letters of its own",
                hint=f"add `--topic {group}` for the messages in it, or `--topic {topic}` for those that failed there",
            )
    holder = await named_queue(admin, topic)
    return topic if holder is None else await LetterQueue.open(admin, holder)


async def locate_all(
    admin: Admin, group: str, topic: str | None, *, is_source: bool = False
) -> list[str | LetterQueue]:
    """As `locate`. Unless a topic is named, the one in which brokers have parked letters of the group follows."""
    first = await locate(admin, group, topic, is_source=is_source)
    if topic is None and (parking := parking_topic(group, topic_of(first))) in await admin.list_topics():
        return [first, parking]
    return [first]


def topic_of(source: str | LetterQueue) -> str:
    """Return the name of a topic or queue that `locate` has found."""
    return source.topic if isinstance(source, LetterQueue) else source


async def targets_of(
    admin: Admin, group: str, source: str | LetterQueue, *, named_topic: str | None = None, only_group: bool = False
) -> RedriveTargets:
    """Return what decides where the dead letters that `locate` has found may go."""
    sources = None
    if isinstance(source, LetterQueue) and source.topic == group:
        sources = await _sources_of(admin, source.name)
    return RedriveTargets(admin, group, named_topic=named_topic, only_group=only_group, sources=sources)


async def _sources_of(admin: Admin, holder: QueueName) -> set[str]:
    """Return the queues that send their dead letters to a queue, among those that the caller may describe."""
    directory = await admin.queues.directory()
    if holder.protocol == "amqp":
        return {group for group, topics in directory.dead_letter_queues.items() if holder.group in topics}

    async def is_source(group: str) -> bool:
        try:
            return await configured_topic(admin, group) == holder.group
        except GroupAuthorizationFailed:
            return False

    groups = [name.group for name in directory.names.values() if name.protocol == "sqs"]
    return set(compress(groups, await fan_out(is_source, groups, limit=CONCURRENT_REQUESTS)))


async def _as_dead_letter_queue(admin: Admin, queue: QueueName) -> LetterQueue:
    if await _sources_of(admin, queue):
        return await LetterQueue.open(admin, queue)
    raise InvalidRequest(
        f"{queue.kind} {queue.name!r} neither has a dead-letter queue nor is one, among the queues that you may see",
        hint=f"{_HINTS[queue.protocol]}; if it holds those of a deleted queue, add `--topic {queue.group}`",
        reason=NO_DEAD_LETTER_QUEUE,
    )


async def _of_amqp_queue(admin: Admin, queue: QueueName) -> LetterQueue | None:
    directory = await admin.queues.directory()
    topics = directory.dead_letter_queues.get(queue.group, ())
    if not topics:
        return None
    holders = await fan_out(
        lambda topic: LetterQueue.open(admin, directory.name_of(topic)), topics, limit=CONCURRENT_REQUESTS
    )
    if len(holders) == 1:
        return holders[0]
    found = [holder for holder in holders if await _holds_any(holder, queue.group)]
    if len(found) > 1:
        raise InvalidRequest(
            f"the dead letters of {queue.name!r} are in several queues, which may hold copies of the same messages",
            hint=f"choose one with `--topic`: {', '.join(holder.topic for holder in found)}",
        )
    return (found or holders)[0]


async def _holds_any(holder: LetterQueue, group: str) -> bool:
    async with aclosing(holder.messages(holder.span)) as messages:
        async for message in messages:
            if holder.letter_of(message.record, group) is not None:
                return True
    return False
