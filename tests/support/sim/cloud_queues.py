"""A simulated cluster, seen through the cloud queue definitions of its brokers."""

from __future__ import annotations

from logcluster.model.caller import ANONYMOUS, Caller
from logcluster.model.cloud.messages import NewMessage
from logcluster.model.internal_topics import CATALOG_TOPIC
from logcluster.protocols.sqs.queues.component import CloudMessaging, CloudQueues
from support.sim.relays import Relays

CALLER = Caller(ANONYMOUS, "sqs", "127.0.0.1", "")


class CloudCluster(Relays):
    """`via` is the broker that handles a request."""

    def definitions(self, broker_id):
        return self.nodes[broker_id].node.components.require(CloudQueues).definitions

    async def ask(self, method, *arguments, via=0, caller=CALLER):
        return await self.on(via, getattr(self.definitions(via), method)(caller, *arguments))

    async def create(self, name, *, tags=None, via=0, **attributes):
        attributes.setdefault("is_fifo", name.endswith(".fifo"))
        return (await self.ask("create", name, attributes, tags or {}, via=via))[0]

    async def alter(self, name, *, via=0, **attributes):
        await self.ask("alter", name, attributes, via=via)

    def image(self, broker_id=0):
        return self.nodes[broker_id].node.context.image()

    def settings(self, name, broker_id=0):
        """Return the settings of a queue's topic and group in a broker's metadata."""
        image = self.image(broker_id)
        return {**image.topic_by_name("sqs." + name).config, **image.group_config("sqs." + name)}

    def coordinator_id(self, seen_by=0):
        return self.image(seen_by).topic_by_name(CATALOG_TOPIC).partitions[0].leader_id

    async def messages(self, method, name, *arguments, via=0, **options):
        queue = await self.ask("find", name, via=via)
        messages = self.nodes[via].node.components.require(CloudMessaging).messages
        return await self.on(via, getattr(messages, method)(CALLER, queue, *arguments, **options))

    async def send(self, name, numbers, *, via=0, groups=0, **fields):
        """Send numbered messages. For a FIFO queue, `groups` is the number of their groups."""
        messages = [
            NewMessage(b"%d" % number, group_id=f"g{number % groups}" if groups else None, **fields)
            for number in numbers
        ]
        sent = await self.messages("send", name, messages, via=via)
        assert not [one for one in sent if isinstance(one, Exception)]

    async def receive(self, name, *, via=0, count_max=1_000, hidden_s=30):
        return await self.messages(
            "receive", name, via=via, count_max=count_max, visibility_timeout_s=hidden_s, wait_s=0
        )

    async def drain(self, name, *, via=0):
        """Receive and delete all visible messages, and return their numbers."""
        numbers = []
        while received := await self.receive(name, via=via):
            numbers += [int(message.body) for message in received]
            handles = [message.receipt_handle for message in received]
            await self.messages("delete", name, handles, via=via, late="never")
        return numbers

    async def counts(self, name, *, via=0):
        return tuple(await self.messages("count", name, via=via))

    async def fail(self, name, *, via=0):
        """Let every visible message of a queue whose maximum receive count is 1 become a dead letter."""
        while any(await self.counts(name, via=via)):
            await self.receive(name, via=via, hidden_s=0)
            await self.world.sleep_ms(50)

    async def ended_move(self, source, *, via=0):
        """Wait for the end of a queue's newest move task, and return it."""
        await self.wait(lambda: not self.catalog(via).view.cloud_entries[source].active_move, timeout_ms=60_000)
        return (await self.ask("moves", source, via=via))[0]
