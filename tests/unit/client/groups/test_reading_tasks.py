"""Which tasks count as the readers of a group consumer's current records."""

import asyncio

from logcluster.client.group.readers import Readers


async def test_tasks_that_wait_for_each_other_are_all_readers():
    readers, parent, included = Readers(), asyncio.current_task(), []

    async def read():
        readers.note_request()

    async def note():
        included.append(readers.include_current_task())

    async with asyncio.TaskGroup() as group:
        watchdog = group.create_task(asyncio.wait([parent]))
        await group.create_task(read())
        await note()
        await group.create_task(note())
        watchdog.cancel()
    assert included == [True, False]
