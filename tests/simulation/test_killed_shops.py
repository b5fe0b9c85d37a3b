"""Orders are in a database and in the log, or in neither, while programs and brokers are killed at random."""

from __future__ import annotations

import random
from contextlib import suppress

import pytest

from logcluster.client.client import Client
from logcluster.client.producer import Producer
from logcluster.model.errors import LogClusterError
from logcluster_sim.process import Process
from logcluster_sim.world import World, WorldOptions

pytestmark = pytest.mark.medium

SETTINGS = {
    "transactions.partitions": 4,
    "transactions.check_back_delay_ms": 300,
    "transactions.check_back_delay_max_ms": 2_000,
    "transactions.check_back_count_max": 1_000,
    "broker.leader_rebalance_interval_ms": 60_000,
}
SHOPS = 4
KILLS = 25
SEEDS = range(1, 4)


class Database:
    """What survives every program: orders, and the outcome of every token; the first to write one decides."""

    def __init__(self) -> None:
        self.orders: list[bytes] = []
        self.outcomes: dict[str, bool] = {}

    def place(self, order: bytes, token: str) -> bool:
        """Write an order; False: somebody was asked, and has decided that there is none."""
        if self.outcomes.setdefault(token, True):
            self.orders.append(order)
        return self.outcomes[token]

    def decide(self, token: str) -> bool:
        return self.outcomes.setdefault(token, False)


class Market:
    """Programs that place orders, and answer for those of programs that are gone."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.database = Database()
        self.shops: list[Process] = []
        self.generator = world.stream("market")
        self.order_count = 0

    def open_shop(self, index: int) -> Process:
        shop = self.world.process(f"shop-{index}")
        shop.spawn(self._run(shop, index), name="shop")
        return shop

    async def _run(self, shop: Process, index: int) -> None:
        generator = random.Random(self.generator.random())

        async def decide(token: str) -> bool | None:
            await shop.clock.sleep_ms(generator.randrange(50))
            return None if generator.random() < 0.2 else self.database.decide(token)

        async with (
            self.world.connect(shop) as client,
            client.check_back("shop", decide),
        ):
            while True:
                with suppress(LogClusterError):
                    async with client.producer(
                        transactional_id=f"shop-{index}", transaction_timeout_ms=3_000
                    ) as producer:
                        while True:
                            await self._place(shop, client, producer, generator)

    async def _place(self, shop: Process, client: Client, producer: Producer, generator: random.Random) -> None:
        self.order_count += 1
        order = b"order %d" % self.order_count
        async with producer.transaction(prepare=True) as txn:
            txn.send_nowait("orders", order)
            token = await txn.prepare("shop")
        await shop.clock.sleep_ms(generator.choice((0, 20, 500)))
        if self.database.place(order, token):
            await shop.clock.sleep_ms(generator.choice((0, 20, 500)))
            await client.resume(token).commit()


@pytest.mark.parametrize("seed", SEEDS)
def test_database_and_log_agree(seed: int) -> None:
    world = World(seed, WorldOptions(settings=SETTINGS))

    async def main() -> None:
        await world.start()
        market, generator = Market(world), world.stream("kills")
        reader = world.process("reader")

        async def prepare_topic() -> None:
            async with world.connect(reader) as client:
                await client.admin.create_topic("orders", partitions=3)

        await reader.spawn(prepare_topic(), name="topic")
        shops = [market.open_shop(index) for index in range(SHOPS)]
        for _ in range(KILLS):
            await world.sleep_ms(generator.randrange(50, 1_500))
            if generator.random() < 0.3:
                node = generator.choice(list(world.nodes.values()))
                node.crash()
                await world.sleep_ms(generator.randrange(2_000))
                node.start()
                await world.wait(
                    lambda: all(node.is_active for node in world.nodes.values()), timeout_ms=60_000, what="brokers"
                )
            else:
                index = generator.randrange(SHOPS)
                shops[index].kill()
                shops[index] = market.open_shop(index)
        for shop in shops:
            shop.kill()

        async def settle() -> list[bytes | None]:
            async with world.connect(reader) as client:

                async def decide(token: str) -> bool:
                    return market.database.decide(token)

                async with client.check_back("shop", decide):
                    while await client.admin.transactions.prepared():
                        await reader.clock.sleep_ms(100)
                while await client.admin.transactions.list(states=["ongoing", "committing", "aborting"]):
                    await reader.clock.sleep_ms(100)
                consumer = client.consumer("orders", start="earliest", until="end", isolation="read_committed")
                async with consumer:
                    return [record.value async for record in consumer]

        logged = await reader.spawn(settle(), name="settle")
        assert sorted(value or b"" for value in logged) == sorted(market.database.orders)
        assert len(logged) > KILLS

    world.run(main)
