"""Lets a tenant bind queues, ends its permission in some way, and checks each broker's decisions during the faults."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from logcluster.broker.requests.access import Access, Operation
from logcluster.client.client import Client
from logcluster.core.catalog.records import key_of
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.model.caller import Caller
from logcluster.model.errors import LogClusterError, UserExists, UserNotFound
from logcluster.model.rights import PRODUCER_BYTE_RATE, Acl, AclOperation, Permission, QuotaKey, ResourceType
from logcluster.model.routing.entries import Binding, NamedQueue
from logcluster.node.components.catalog import CatalogComponent
from logcluster.rpc.credentials import PasswordCredentials
from logcluster_sim.process import Process
from logcluster_sim.workload.messaging.actor import BookActor
from logcluster_sim.workload.messaging.users import PASSWORD

TENANT: Final = "tenant"
ROLE: Final = "subscriber"
SOURCE: Final = "amq.fanout"
OWN, OTHER = (Binding(source=SOURCE, destination=name) for name in ("tenant", "other"))
"""The tenant makes both bindings, but can read only the first queue."""
READER: Final = Caller(TENANT, "", "", "")
READ_SOURCE: Final = Acl.allow(f"Role:{ROLE}", AclOperation.READ, ResourceType.TOPIC, f"amqp.{SOURCE}")
DENY_SOURCE: Final = Acl.deny(f"User:{TENANT}", AclOperation.READ, ResourceType.TOPIC, f"amqp.{SOURCE}")
READ_QUEUE: Final = Acl.allow(f"User:{TENANT}", AclOperation.READ, ResourceType.TOPIC, "amqp.tenant")
WRITE_QUEUES: Final = Acl.allow(f"User:{TENANT}", AclOperation.WRITE, ResourceType.TOPIC, "amqp.", prefixed=True)
LOOK_MS: Final = 50


class RevokingActor(BookActor):
    """Any step may fail, so each broker is judged by its own copy of the metadata."""

    async def work(self, client: Client, process: Process) -> None:
        looking = process.spawn(self._keep_looking(), name="look")
        try:
            for binding in (OWN, OTHER):
                await client.admin.routing.declare_queue(NamedQueue(name=binding.destination))
            while not self.is_stopping and not self.book.is_calm:
                await self._grant(client, process)
                await self._revoke(client)
                await self.rest(process, self.pause_ms(300))
            self.is_stopping = True
        finally:
            looking.cancel()

    async def _grant(self, client: Client, process: Process) -> None:
        await self._create(client)
        await client.admin.alter_user(TENANT, add_roles=[ROLE])
        await client.admin.delete_acls(principal=DENY_SOURCE.principal, permission=Permission.DENY)
        await client.admin.create_acls([READ_SOURCE, READ_QUEUE, WRITE_QUEUES])
        await client.admin.set_quotas({QuotaKey(user=TENANT): {PRODUCER_BYTE_RATE: 1e9}})
        await self.rest(process, LOOK_MS)
        identity = PasswordCredentials(TENANT, PASSWORD)
        async with self.world.connect(process, options=self.options, identity=identity) as tenant:
            for binding in (OWN, OTHER):
                await tenant.admin.routing.bind(binding)

    async def _create(self, client: Client) -> None:
        with suppress(UserExists):
            await client.admin.create_user(TENANT, PASSWORD)

    async def _revoke(self, client: Client) -> None:
        way = self.rng.choice(("acl", "deny", "role", "user"))
        if way == "acl":
            await client.admin.delete_acls(**READ_SOURCE._asdict())
        elif way == "deny":
            await client.admin.create_acls([DENY_SOURCE])
        elif way == "role":
            await client.admin.alter_user(TENANT, remove_roles=[ROLE])
        else:
            with suppress(UserNotFound):
                await client.admin.delete_user(TENANT)
            await self._create(client)
            await client.admin.create_acls([READ_QUEUE])
        self.ledger.count("messaging.revoked", way)

    async def _keep_looking(self) -> None:
        while True:
            await self.world.sleep_ms(LOOK_MS)
            for machine in self.world.nodes.values():
                node = machine.node if machine.state == "running" else None
                component = None if node is None else node.components.find(CatalogComponent)
                if node is not None and component is not None and (rights := node.context.access.rules) is not None:
                    with suppress(LogClusterError):  # it has not loaded the ACLs or the catalog yet
                        self._check(machine.name, component, node.context.access, rights)

    def _check(self, name: str, component: CatalogComponent, access: Access, rights: RightsImage) -> None:
        view, user = component.catalog.view, rights.users.get(TENANT)
        exchange = view.exchange("/", SOURCE)
        assert exchange is not None, "it is predeclared"
        routed = {queue.name for queue in view.route(exchange, [""], dict)}
        for binding in (OWN, OTHER):
            is_bound = view.entry(key_of(binding)) is not None and view.queue("/", binding.destination) is not None
            if is_bound and binding.destination not in routed:
                self.report("messaging-revocation", f"{name} does not route to the queue {binding.destination!r}")
        if OWN.destination in routed and READ_QUEUE in rights.acls:
            has_role = user is not None and ROLE in user.roles
            is_permitted = has_role and READ_SOURCE in rights.acls and DENY_SOURCE not in rights.acls
            if access.may(READER, Operation.READ_TOPIC, READ_QUEUE.resource_name) != is_permitted:
                what = "locks out a permitted" if is_permitted else "serves a revoked"
                self.report("messaging-revocation", f"{name} {what} tenant")
            self.ledger.count("messaging.tenant", "served" if is_permitted else "locked")
