"""A simulated cluster with real users: `root`, and `ann` and `bob`, who may do everything until a test denies it."""

from __future__ import annotations

from contextlib import AsyncExitStack, asynccontextmanager

from logcluster.client.client import Client
from logcluster.model.caller import Caller
from logcluster.model.rights import Acl, AclOperation, Permission, ResourceType
from logcluster.protocols.sqs.queues.component import CloudMessaging
from logcluster.rpc.channels import ChannelPool
from logcluster.rpc.cluster_secret import make_secret_file
from logcluster.rpc.credentials import PasswordCredentials
from support.sim.cloud_queues import CloudCluster

PASSWORD = "a long enough password"
ROOT, ANN, BOB = (Caller(name, "sqs", "10.0.0.7", "") for name in ("root", "ann", "bob"))
SETTINGS = {f"{name}.partitions": 1 for name in ("groups", "queues", "transactions", "schedules")}


def with_teams(brokers=1, **settings):
    """Turn a coroutine function that takes a `Teams` into a test."""

    def decorate(script):
        def test(tmp_path):
            make_secret_file(tmp_path / "secret")
            all_settings = {**SETTINGS, "security.secret_file": str(tmp_path / "secret"), **settings}
            Teams(brokers=brokers, settings=all_settings).run(lambda teams: teams.play(script))

        return test

    return decorate


class Teams(CloudCluster):
    """The attributes `root`, `ann` and `bob` are clients."""

    async def play(self, script):
        async with self.world.connect(self.world.driver) as client:
            await client.admin.create_user("root", PASSWORD)
        async with AsyncExitStack() as stack:
            self.root = await stack.enter_async_context(await self._client("root"))
            kinds = ResourceType.TOPIC, ResourceType.GROUP, ResourceType.TRANSACTIONAL_ID
            for name in ("ann", "bob"):
                await self.root.admin.create_user(name, PASSWORD)
                await self.root.admin.create_acls(
                    [Acl.allow(f"User:{name}", AclOperation.ALL, one, "*") for one in kinds]
                )
                setattr(self, name, await stack.enter_async_context(await self._client(name)))
            await script(self)

    async def _client(self, name):
        await self.world.sleep_ms(100)
        process = self.world.driver
        pool = ChannelPool(clock=process.clock, network=process.network, identity=PasswordCredentials(name, PASSWORD))
        endpoints = [node.client_endpoint for node in self.nodes.values()]
        generator = process.entropy.stream(name)
        return Client(endpoints, sources={"lane": pool, "grpc": pool}, clock=process.clock, generator=generator)

    @asynccontextmanager
    async def denied(self, topic, operation=AclOperation.WRITE):
        """Deny `ann` an operation until the block ends."""
        await self.root.admin.create_acls([Acl.deny("User:ann", operation, ResourceType.TOPIC, topic)])
        await self.world.sleep_ms(100)
        yield
        await self.root.admin.delete_acls(principal="User:ann", permission=Permission.DENY)

    async def records(self, topic):
        async with self.root.consumer(topic, start="earliest", until="end") as consumer:
            return [record async for record in consumer]

    async def values(self, topic, after_ms=0):
        await self.world.sleep_ms(after_ms)
        return [record.value for record in await self.records(topic)]

    async def reject(self, topic, group):
        """Reject one record as a native worker."""
        async with self.root.queue(topic, group=group) as queue:
            (delivery,) = await queue.read(1, timeout_ms=5_000)
            await delivery.reject()

    async def ask(self, method, *arguments, via=0, caller=ROOT):
        return await super().ask(method, *arguments, via=via, caller=caller)

    async def messages(self, method, name, *arguments, via=0, **options):
        messages = self.nodes[via].node.components.require(CloudMessaging).messages
        return await self.on(via, getattr(messages, method)(ROOT, await self.ask("find", name), *arguments, **options))
