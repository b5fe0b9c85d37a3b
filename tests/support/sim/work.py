"""A queue in a simulated cluster, used through Receive and Settle."""

from __future__ import annotations

from contextlib import AsyncExitStack

import grpc
import pytest

from logcluster.model.caller import ANONYMOUS, Caller
from logcluster.model.transactions import TransactionIdentity
from logcluster.node.components.leases import LeasesComponent
from logcluster.node.components.queues import Queues
from logcluster.wire.gen.logcluster.v1 import leases_pb2, messaging_pb2 as pb, transactions_pb2
from logcluster.wire.gen.logcluster.v1.transactions_pb2_grpc import TransactionServiceStub
from logcluster.wire.status import error_from_rpc
from logcluster.wire.transaction_identity import OUTCOME_TO_MESSAGE, transaction_to_message
from logcluster_sim.workload.messaging.client import MessagingClient
from tests.support.sim.relays import Relays


class Scene(Relays):
    """The queue of group `g` on topic `jobs`. `via` is the broker that a call reaches."""

    async def open(self, stack, partitions, settings):
        world = self.world
        self.client = await stack.enter_async_context(world.connect(world.driver))
        await self.client.admin.create_topic("jobs", partitions=partitions)
        await self.configure(retry_jitter=0, **settings)
        self.producer = await stack.enter_async_context(self.client.producer())
        self.clients = {
            number: await stack.enter_async_context(MessagingClient(world, world.driver, brokers=[number]))
            for number in self.nodes
        }
        self.entry = next(number for number in self.nodes if number != self.leader(0, seen_by=0))
        assert await self.receive() == []

    async def configure(self, **settings):
        values = {"queue." + name.replace("_", "."): str(value) for name, value in settings.items()}
        await self.client.admin.alter_group_config("g", values)
        await self.world.sleep_ms(100)

    def leader(self, partition=0, seen_by=None):
        image = self.nodes[self.entry if seen_by is None else seen_by].node.context.image()
        return image.topic_by_name("jobs").partitions[partition].leader_id

    def core(self, partition=0):
        queues = self.nodes[self.leader(partition)].node.components.require(Queues).host.awake("g").queues
        return next(queue.core for queue in queues.values() if queue.name.partition == partition)

    async def send(self, *values, partition=0, key=None):
        for value in values:
            await self.producer.send("jobs", value.encode(), partition=partition, key=key)
        await self.producer.flush()

    async def ask(self, count=10, *, via=None, **fields):
        request = pb.ReceiveRequest(group="g", topic="jobs", max_records=count, **fields)
        return await self.clients[self.entry if via is None else via].stub.Receive(request, timeout=90)

    async def receive(self, count=10, **fields):
        return list((await self.ask(count, **fields)).leases)

    async def settle(self, action, lease, **fields):
        one = pb.ReceiptAction(receipt=lease.receipt, action=f"SETTLE_ACTION_{action.upper()}", **fields)
        (outcome,) = await self.clients[self.entry].settle("g", "jobs", [one])
        return leases_pb2.ReceiptOutcome.Name(outcome).removeprefix("RECEIPT_OUTCOME_").lower()

    def start(self, work):
        return self.world.driver.spawn(work, name="test")

    async def ask_coordinator(self, method, request):
        errors = {}
        for _ in range(30):
            for number, client in self.clients.items():
                try:
                    return await getattr(TransactionServiceStub(client._channel), method)(request, timeout=1)
                except grpc.aio.AioRpcError as error:
                    errors[number] = error_from_rpc(error)
            await self.world.sleep_ms(100)
        raise AssertionError(method, errors)

    async def begin(self, name):
        find = transactions_pb2.FindTransactionCoordinatorsRequest(transactional_ids=[name])
        await self.ask_coordinator("FindTransactionCoordinators", find)
        request = transactions_pb2.InitTransactionsRequest(transactional_id=name, timeout_ms=60_000, instance_id=b"i")
        response = await self.ask_coordinator("InitTransactions", request)
        return TransactionIdentity(name, response.producer_id, response.producer_epoch)

    async def end(self, transaction, outcome):
        request = transactions_pb2.EndTransactionRequest(
            transaction=transaction_to_message(transaction), outcome=OUTCOME_TO_MESSAGE[outcome]
        )
        await self.ask_coordinator("EndTransaction", request)

    async def accept(self, transaction, *receipts):
        requests = self.nodes[self.entry].node.components.require(LeasesComponent).requests
        caller = Caller(ANONYMOUS, "grpc", "127.0.0.1", "")
        return await self.on(self.entry, requests.accept_in_transaction(caller, "g", "jobs", receipts, transaction))

    async def fail_over(self):
        old = self.leader()
        self.nodes[old].crash()
        await self.wait(lambda: self.leader() not in (old, None))


def scenario(partitions=1, **settings):
    def decorate(function):
        async def run(scene):
            async with AsyncExitStack() as stack:
                await scene.open(stack, partitions, settings)
                await function(scene)

        def test():
            Scene().run(run)

        return test

    return decorate


async def error_of(call):
    with pytest.raises(grpc.aio.AioRpcError) as raised:
        await call
    return type(error_from_rpc(raised.value))


def seen(leases):
    return [(lease.record.value.decode(), lease.delivery_count) for lease in leases]
