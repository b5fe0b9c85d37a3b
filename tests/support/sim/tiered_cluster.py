"""A simulated cluster with an object store, and one tiered topic named `t`."""

import asyncio
import copy
from contextlib import AsyncExitStack

from logcluster.client.connections import call
from logcluster.model.errors import LogClusterError
from logcluster.wire.gen.logcluster.v1 import data_pb2
from logcluster.wire.status import error_from_detail
from logcluster_sim.tiering.store import Bucket, Outage, StoreClient
from logcluster_sim.world import World, WorldOptions

SETTINGS = {
    "tiering.url": "file:///store",
    "broker.retention_check_interval_ms": 500,
    "data.segment_bytes_max": 4096,
}
TIERED = {"remote.storage.enable": True, "local.retention.bytes": 0, "retention.ms": -1}


def values(count, first=0):
    """Records of which three fill a segment."""
    return [b"%04d" % number + b"x" * 1_200 for number in range(first, first + count)]


class TieredCluster:
    def __init__(self, world, bucket, client, clients=None):
        self.world, self.bucket, self.client, self.clients = world, bucket, client, clients

    async def create(self, config=None, *, topic="t", partitions=1):
        await self.client.admin.create_topic(topic, partitions=partitions, config={**TIERED, **(config or {})})

    async def send(self, records, *, topic="t", **options):
        async with self.client.producer(compression="none") as producer:
            for value in records:
                await producer.send(topic, value, **{"partition": 0, **options})

    async def fill(self, count=30, *, topic="t"):
        """Create a topic, and wait until all of its records but the last few are only in the store."""
        await self.create(topic=topic)
        await self.send(values(count), topic=topic)
        await self.wait(lambda: self.partition_on(self.leader_node(topic), topic).log.log_start_offset >= count - 3)

    def segment_at(self, offset, topic="t"):
        """The path of the segment that starts at an offset."""
        topic_id = self.partition_on(self.leader_node(topic), topic).topic_id_partition.topic_id
        paths = (path for path in self.objects("segment") if topic_id.hex() in path)
        return next(path for path in paths if self.bucket.objects[path][:8] == offset.to_bytes(8, "big"))

    def running(self):
        return [node for node in self.world.nodes.values() if node.node is not None and node.is_active]

    def partition_on(self, node, topic="t"):
        return node.node.replicas.partition(topic, 0)

    def leader_node(self, topic="t"):
        return next(node for node in self.replica_nodes(topic) if self.partition_on(node, topic).leadership is not None)

    def replica_nodes(self, topic="t"):
        return [node for node in self.running() if any(one.topic == topic for one in node.node.replicas.partitions)]

    @property
    def leader(self):
        """The leader's replica."""
        return self.partition_on(self.leader_node()).replica

    def objects(self, kind=None):
        return sorted(path for path in self.bucket.objects if kind in {None, path.rpartition(".")[2]})

    async def wait(self, condition, what="the condition", timeout_ms=60_000):
        def holds():
            try:
                return bool(condition())
            except StopIteration, LogClusterError:  # no leader yet
                return False

        await self.world.wait(holds, timeout_ms=timeout_ms, what=what)

    async def wait_until_only_the_tail_is_local(self):
        await self.wait(lambda: self.leader.log.segment_count == 1 and self.leader.log.log_start_offset > 0, "tiering")

    async def copy_disks(self):
        """Stop all nodes, copy their disks, and start them again."""
        return await self._while_stopped(lambda node: copy.deepcopy((node.disk._root, node.stores)))

    async def restore_disks(self, copies):
        def restore(node):
            node.disk._root, node.stores = copy.deepcopy(copies[node.node_id])

        await self._while_stopped(restore)

    async def _while_stopped(self, work):
        nodes = self.world.nodes.values()
        await asyncio.gather(*(node.stop() for node in nodes))
        results = {node.node_id: work(node) for node in nodes}
        for node in nodes:
            node.start()
        await self.wait(lambda: len(self.running()) == len(nodes) and self.leader_node(), "the start")
        self.client = await self.clients.enter_async_context(self.world.connect(self.world.driver))
        return results

    def outage(self, kind, node_id=None):
        return self.bucket.suffering(Outage(kind, node_id))

    async def fetch(self, offset, *others, topic="t", **fields):
        """One fetch of a topic from its leader, with any other (topic, offset). Returns the answers by topic."""
        wanted = [{"topic": name, "fetch_offset": at} for name, at in ((topic, offset), *others)]
        stubs = self.client._open().connections.stubs(self.leader_node(topic).node_id)
        response = await call(stubs.data.Fetch, data_pb2.FetchRequest(partitions=wanted, **fields), timeout_ms=20_000)
        return {answer.topic: answer for answer in response.partitions}

    async def fetch_error(self, offset, topic="t"):
        return error_from_detail((await self.fetch(offset, topic=topic, max_wait_ms=5_000))[topic].error)

    async def problems(self, topic="t"):
        """What the leader reports of its work on the store."""
        replicas = await self.client.admin.describe_replicas([topic], broker_id=self.leader_node(topic).node_id)
        return replicas[0].remote.problems


def play_tiered(script, *, seed=1, brokers=1, settings=None):
    """Run `script(cluster)`, and return its result."""
    world = World(seed, WorldOptions(brokers=brokers, settings={**SETTINGS, **(settings or {})}))
    bucket = Bucket(world)
    world.open_object_store = lambda node_id: StoreClient(bucket, node_id)

    async def main():
        await world.start()
        async with world.connect(world.driver) as client, AsyncExitStack() as clients:
            while True:
                try:
                    await client.admin.create_topic("probe", config=TIERED, validate_only=True)
                    break
                except LogClusterError:
                    await world.sleep_ms(200)
            return await script(TieredCluster(world, bucket, client, clients))

    return world.run(main)
