"""A handler that the client has cancelled has not processed its record, even if it then returns."""

import asyncio
from contextlib import suppress

import pytest
from support.sim import backups

from logcluster.model.errors import LogClusterError


@pytest.mark.parametrize("ending", ["close", "cancel"])
@pytest.mark.parametrize("kind", ["consumer", "queue"])
def test_the_record_is_delivered_again(kind, ending):
    async def script(_world, client):
        await client.admin.create_topic("t", partitions=1)
        await backups.send(client, "t", [b"job"])
        started = asyncio.Event()

        async def handle(_record):
            started.set()
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(600)

        async with getattr(client, kind)("t", group="g") as reader:
            processing = asyncio.create_task(reader.process(handle))
            await started.wait()
            if ending == "close":
                await reader.close(timeout_ms=500)
            else:
                processing.cancel()
            with suppress(asyncio.CancelledError, LogClusterError):
                await processing
        async with getattr(client, kind)("t", group="g") as reader:
            assert [record.value for record in await reader.read(1, timeout_ms=60_000)] == [b"job"]

    backups.play(script)
