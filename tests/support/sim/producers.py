"""What the tests of `Send` and `SendBatches` share."""

from __future__ import annotations

from contextlib import AsyncExitStack

from logcluster.rpc.credentials import PasswordCredentials
from logcluster.wire.gen.logcluster.v1 import messaging_pb2 as pb
from logcluster.wire.gen.logcluster.v1.messaging_pb2 import OutgoingRecord as Record
from logcluster_sim.workload.messaging.client import MessagingClient
from support.sim.teams import PASSWORD, with_teams


def with_topic(partitions=1, brokers=3, **config):
    """Call a test with the cluster, and a client of `ann` for each broker. The topic is `t`."""

    def decorate(script):
        async def play(teams):
            settings = {name.replace("_", "."): str(value) for name, value in config.items()}
            await teams.root.admin.create_topic("t", partitions=partitions, config=settings)
            world, identity = teams.world, PasswordCredentials("ann", PASSWORD)
            await world.sleep_ms(200)
            async with AsyncExitStack() as stack:
                clients = [MessagingClient(world, world.driver, brokers=[n], identity=identity) for n in teams.nodes]
                await script(teams, [await stack.enter_async_context(client) for client in clients])

        return with_teams(brokers)(play)

    return decorate


def numbered(count, size=0, **fields):
    return [Record(key=b"k%d" % n, value=(b"%d" % n).ljust(size), **fields) for n in range(count)]


async def open_token(client, abandoned=b""):
    return (await client.call("OpenProducer", pb.OpenProducerRequest(topic="t", abandoned_token=abandoned))).token


def leader_of(teams, seen_by=0):
    return teams.image(seen_by).topic_by_name("t").partitions[0].leader_id
