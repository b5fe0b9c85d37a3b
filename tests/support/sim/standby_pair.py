"""Two simulated clusters, and a follower between them."""

import asyncio
from contextlib import asynccontextmanager, suppress

from logcluster.apps.standby import ClusterSource, FollowOptions, follow, promote, read_status
from logcluster.model.errors import ClusterAuthorizationFailed, LogClusterError
from logcluster_sim.world import World, WorldOptions
from support.sim.backups import log_of


class Side:
    """One cluster, and a client of it."""

    def __init__(self, world, client):
        self.world, self.client, self.admin = world, client, client.admin

    async def logs(self):
        """`log_of` every partition, except those of the journal."""
        await self.client._open().metadata.refresh()
        return {
            (name, partition.partition): await log_of(self.client, name, partition.partition)
            for name, topic in (await self.admin.list_topics()).items()
            for partition in topic.partitions
            if not name.startswith("__")
        }

    async def committed(self, topic):
        """The values that a `read_committed` consumer gets, in sorted order."""
        async with self.client.consumer(topic, start="earliest", until="latest", isolation="read_committed") as records:
            return sorted([record.value async for record in records])

    async def overrides(self, topic):
        config = await self.admin.describe_config(topic)
        return {key: entry.value for key, entry in config.items() if not entry.is_default}

    async def offsets(self, group):
        return {tuple(name): found.offset for name, found in (await self.admin.groups.offsets(group)).items()}

    async def follow_once(self, source, *, recopy=(), timeout_ms=20_000, **options):
        chosen = FollowOptions(**options)
        return await follow(
            self.client, self._source(source.client, chosen), chosen, once=True, recopy=recopy, timeout_ms=timeout_ms
        )

    def _source(self, client, options):
        return ClusterSource(client, options, standby_id=self.world.options.cluster_id)

    def start_follower(self, source, *, wrap=lambda source: source, **options):
        """Return a process that follows `source`, and its task, whose result is the error that ended it."""
        process = self.world.process("follower")
        chosen = FollowOptions(**options)

        async def run():
            async with self.world.connect(process) as client, source.world.connect(process) as other:
                try:
                    await follow(client, wrap(self._source(other, chosen)), chosen)
                except LogClusterError as error:
                    return error

        return process, process.spawn(run(), name="follow")

    @asynccontextmanager
    async def following(self, source, **options):
        _, task = self.start_follower(source, **options)
        await self.caught_up()
        try:
            yield task
        finally:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task

    async def status(self, condition=lambda status: True):
        """Wait for a status that meets the condition."""
        for _ in range(600):
            if condition(status := await read_status(self.client)):
                return status
            await self.world.sleep_ms(100)
        raise AssertionError(status)

    async def caught_up(self):
        """Wait until a cut that was taken after this call is sealed and applied."""
        time_ms = self.client._open().clock.now_ms()
        for _ in range(2):
            time_ms = (await self.status(lambda status: (status.cut_time_ms or 0) > time_ms)).cut_time_ms  # noqa: B023

    async def promote(self, source=None, **options):
        followed = (await self.status()).options
        promotion = await promote(self.client, source and self._source(source.client, followed), **options)
        await self.world.sleep_ms(300)  # until every broker has heard of it
        return promotion


async def with_standby(first, script, *, standby_brokers=1, **options):
    """Start a second cluster beside a running one, and run `script(primary, standby)`."""
    chosen = WorldOptions(brokers=standby_brokers, cluster_id="west", node_prefix="west", **options)
    second = World(first.seed, chosen, beside=first)
    await second.start()
    async with first.connect(first.driver) as one, second.connect(first.driver) as other:
        return await script(Side(first, one), Side(second, other))


def deny_handover(monkeypatch):
    """Act as a user who may not record the handover, so that a frozen source still accepts new topics."""

    async def deny(*_):
        raise ClusterAuthorizationFailed("the handover is denied")

    monkeypatch.setattr("logcluster.apps.standby.cluster_source.record_handover", deny)


def play(script, *, seed=1, brokers=1, standby_brokers=1, **options):
    """Run `script(primary, standby)` on two new clusters."""
    first = World(seed, WorldOptions(brokers=brokers, cluster_id="east", node_prefix="east", **options))

    async def main():
        await first.start()
        return await with_standby(first, script, standby_brokers=standby_brokers, **options)

    return first.run(main)
