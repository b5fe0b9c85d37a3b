"""A simulated cluster with users and ACLs."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from judged_broker import JudgedBroker

from logcluster.client.client import Client
from logcluster.core.metadata.records import AclRecord, UserRecord
from logcluster.model.rights import Acl, AclOperation, PatternType, Permission, ResourceType, User
from logcluster_sim.world import World, WorldOptions

ROOT = UserRecord(user=User(name="root", is_super=True))


def allow(
    operation: AclOperation, name: str, kind: ResourceType = ResourceType.TOPIC, *, is_removed: bool = False
) -> AclRecord:
    """For anonymous callers, which these clients are."""
    acl = Acl("User:anonymous", "*", Permission.ALLOW, operation, kind, PatternType.PREFIXED, name)
    return AclRecord(acl=acl, is_removed=is_removed)


def play(script: Callable[[World, Client, JudgedBroker], Awaitable[None]]) -> None:
    """Run the script at a broker with some topics and a record in each."""
    world = World(1, WorldOptions(brokers=1))

    async def main() -> None:
        await world.start()
        node = world.nodes[0].node
        assert node is not None
        async with world.connect(world.driver) as client:
            for topic in ("orders-eu", "orders-us", "payments"):
                await client.admin.create_topic(topic, partitions=1)
                async with client.producer() as producer:
                    await producer.send(topic, topic.encode())
        broker = JudgedBroker(node)
        async with world.connect(world.driver) as client:
            await script(world, client, broker)

    world.run(main)
