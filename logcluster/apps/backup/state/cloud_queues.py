"""Saves and restores the definitions of cloud queues: their attributes, tags and times, but not their move tasks.

A queue's messages and progress are its topic and that topic's queue state, which are restored like any other.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Final

from google.protobuf.message import DecodeError

from logcluster.apps.backup.omissions import Omission
from logcluster.apps.backup.state import sections
from logcluster.apps.backup.state.sections import ReadSection, WriteSection, encode_pairs, read_pairs
from logcluster.client.admin.calls import AdminCalls
from logcluster.client.context import Context
from logcluster.model.cloud.queues import TOPIC_PREFIX
from logcluster.model.errors import BackupDamaged, InvalidRequest, PreconditionFailed
from logcluster.runtime.window import for_each
from logcluster.wire.gen.logcluster.v1 import backup_state_pb2 as pb
from logcluster.wire.gen.logcluster.v1.cloud_queues_pb2 import CloudQueueDefinition

_QUEUE_KEY: Final = b"queue"
_COUNT_NAME: Final = "sqs_queues"
_IMPORTS_MAX: Final = 32
_TIMEOUT_MS: Final = 120_000


async def save_cloud_queues(
    context: Context, write_section: WriteSection, topic_ids: Mapping[str, bytes]
) -> dict[str, int]:
    """Write the definitions that belong to the topics of a cut, if there are any, and return their count."""
    if not any(name.startswith(TOPIC_PREFIX) for name in topic_ids):
        return {}
    calls, saved = AdminCalls(context), list[CloudQueueDefinition]()
    request = pb.ExportCloudQueuesRequest()
    while page := (await calls.ask(lambda stubs: stubs.backup_state.ExportCloudQueues, request)).queues:
        # They are read after the cut, so a queue may be newer than the topic of its name.
        saved += [queue for queue in page if queue.topic_id == topic_ids.get(TOPIC_PREFIX + queue.name)]
        request = pb.ExportCloudQueuesRequest(after_name=page[-1].name)
    if not saved:
        return {}

    async def parts() -> AsyncIterator[bytes]:
        for queue in saved:
            yield encode_pairs([(_QUEUE_KEY, queue.SerializeToString(deterministic=True))])

    await write_section(sections.CLOUD_QUEUES, parts())
    return {_COUNT_NAME: len(saved)}


async def read_cloud_queues(read_section: ReadSection) -> dict[str, CloudQueueDefinition]:
    """Return the saved definitions by topic."""
    values = [value async for key, value in read_pairs(read_section, sections.CLOUD_QUEUES) if key == _QUEUE_KEY]
    try:
        return {TOPIC_PREFIX + queue.name: queue for queue in map(CloudQueueDefinition.FromString, values)}
    except DecodeError as error:
        raise BackupDamaged(f"section {sections.CLOUD_QUEUES!r} of the backup is malformed") from error


async def restore_cloud_queues(
    context: Context, queues: Sequence[CloudQueueDefinition], warnings: list[str], standby_source: str = ""
) -> dict[str, int]:
    """Create the queues, and return their count. Each adopts its restored topic. It may be repeated."""
    calls, problems = AdminCalls(context), dict[str, str]()

    async def restore(queue: CloudQueueDefinition) -> None:
        request = pb.ImportCloudQueueRequest(queue=queue, standby_source=standby_source)
        try:
            await calls.ask(lambda stubs: stubs.backup_state.ImportCloudQueue, request, timeout_ms=_TIMEOUT_MS)
        except (InvalidRequest, PreconditionFailed) as error:
            problems[queue.name] = error.message

    await for_each(queues, restore, count_max=_IMPORTS_MAX)
    if problems:
        name, others = min(problems), len(problems) - 1
        subject = f"SQS queue {name!r} and {others} more were" if others else f"SQS queue {name!r} was"
        warnings.append(Omission(f"{subject} restored only as a topic: {problems[name]}"))
    return {_COUNT_NAME: len(queues) - len(problems)} if queues else {}
