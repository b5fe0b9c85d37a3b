"""Runs with users: the application has only the permissions that it needs, and a guest may only describe."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final
from unittest.mock import patch

from logcluster.model.errors import LogClusterError
from logcluster.model.rights import Acl, AclOperation, ResourceType
from logcluster.node import security
from logcluster.rpc.credentials import PasswordCredentials
from logcluster.runtime.entropy import SeededEntropy, SystemEntropy
from logcluster.wire.gen.logcluster.v1 import messaging_pb2 as pb
from logcluster_sim.check.payload import encode
from logcluster_sim.workload.messaging.actor import MessagingActor
from logcluster_sim.workload.messaging.batch_sender import BatchSender
from logcluster_sim.workload.messaging.book import EVENTS, RESULTS, WORKERS
from logcluster_sim.workload.messaging.client import MessagingClient, Sender, Stored, Transactor
from logcluster_sim.workload.messaging.subscription import Subscription
from logcluster_sim.world import World

SETTINGS: Final = {"security.secret_file": "/simulated/secret"}
PASSWORD: Final = "simulated-password"
PROPAGATION_MS: Final = 300
ACLS: Final = (
    Acl.allow("User:app", AclOperation.READ, ResourceType.TOPIC, "app-", prefixed=True),
    Acl.allow("User:app", AclOperation.WRITE, ResourceType.TOPIC, "app-", prefixed=True),
    Acl.allow("User:app", AclOperation.READ, ResourceType.GROUP, "app-", prefixed=True),
    Acl.allow("User:app", AclOperation.WRITE, ResourceType.TRANSACTIONAL_ID, "app.", prefixed=True),
    Acl.allow("User:guest", AclOperation.DESCRIBE, ResourceType.TOPIC, "app-", prefixed=True),
)


@contextmanager
def simulated_secrets(seed: int) -> Iterator[None]:
    """Provide the cluster secret without a file, and draw salts and nonces from the seed."""
    with (
        patch.object(security, "read_secrets", lambda _path: (2 * PASSWORD,)),
        patch.object(SystemEntropy, "random_id", SeededEntropy(seed).random_id),
    ):
        yield


async def create_users(world: World) -> None:
    """Enable access control. From now on, the world's Python clients connect as a super user."""
    async with world.connect(world.driver) as client:
        await client.admin.create_user("root", PASSWORD)
    world.identity = PasswordCredentials("root", PASSWORD)
    await world.sleep_ms(PROPAGATION_MS)
    async with world.connect(world.driver) as client:
        for name in ("app", "guest"):
            await client.admin.create_user(name, PASSWORD)
        await client.admin.create_acls(ACLS)
    await world.sleep_ms(PROPAGATION_MS)


class GuestActor(MessagingActor):
    """Must be refused by every broker, including one that has just started."""

    async def use(self, client: MessagingClient) -> None:
        await client.clock.sleep_ms(self.pause_ms(400))
        method = self.rng.choice(("Send", "SendBatches", "Subscribe", "Receive", "Transact"))
        with suppress(LogClusterError):
            if await self._succeeds(client, method):
                self.report("messaging-unauthorized", f"{method} has succeeded at node {client.broker_id}")
        self.is_stopping = self.book.is_calm

    async def _succeeds(self, client: MessagingClient, method: str) -> bool:
        records = [pb.OutgoingRecord(value=encode(self.name))]
        if method in {"Send", "SendBatches"}:
            sender = Sender(client, EVENTS) if method == "Send" else BatchSender(client, EVENTS)
            return isinstance((await sender.send(records))[0], Stored)
        if method == "Subscribe":
            return bool(await Subscription(client, EVENTS).take())
        if method == "Receive":
            return bool((await client.receive(WORKERS, EVENTS)).leases)
        return await Transactor(client).transact({RESULTS: records})
