"""A simulated broker for tests that run against each client port."""

import asyncio
import inspect

import pytest

from logcluster.core.metadata.records import UserRecord
from logcluster.core.rights import scram
from logcluster.model.rights import User
from logcluster.protocols.kafka.component import Kafka
from logcluster_sim.world import World, WorldOptions
from support.sim.port_clients import CLIENTS, PASSWORD, SERVED

PORTS = ("kafka", "amqp", "mqtt", "sqs", "lane")
SLOTS = 10
KAFKA_IDLE_S = 20
VERIFIER = scram.verifier_of(PASSWORD, scram.SHA_256, salt=bytes(16), iterations=4_096)


class Broker:
    """A simulated broker with the users ann and bob."""

    def __init__(self, port, secret_file, brokers):
        settings = {f"{section}.connections_max": SLOTS for section in ("listeners", "mqtt", "sqs")}
        settings["security.secret_file"] = str(secret_file)
        serves = {f"serves_{port}": True} if port != "lane" else {}
        self.port, self.world = port, World(1, WorldOptions(brokers=brokers, settings=settings, **serves))
        self.node, self.access_keys = self.world.nodes[0], {"ann": ("key", "secret")}

    async def start(self):
        await self.world.start()
        self.context = self.node.node.context
        for component in self.context.components:
            if isinstance(component, Kafka):  # ten idle minutes take too long, even in virtual time
                assert component.listener.rules.handshake_timeout_ms == 600_000
                component.listener.rules = component.listener.rules._replace(handshake_timeout_ms=KAFKA_IDLE_S * 1_000)
        pool = "delivery_buffers" if self.port in ("amqp", "mqtt") else "connection_buffers"
        self.buffers, seals = self.context.pools[pool], self.context.authentication.seals
        for name in ("ann", "bob"):
            key = seals.new_key(name, name.upper(), 0)
            self.access_keys[name] = key.key_id, seals.secret_of(name, key)
            self.apply(UserRecord(user=User(name=name, verifiers=(VERIFIER,), is_super=True, access_keys=(key,))))

    def apply(self, record):
        loader, image = self.context.loader, self.context.image()
        loader._replay._shared = None  # the controller's image lacks these records
        self.node.process.call(loader._publish, *image.apply([record], offset=image.offset, term=image.term))

    async def until(self, condition, timeout_s=10):
        await self.world.wait(condition, timeout_ms=timeout_s * 1_000, what="the condition holds", poll_ms=100)

    async def connect(self):
        endpoint = getattr(self.node, f"{self.port}_endpoint")
        return await self.world.network.connect("127.0.0.1", lambda: CLIENTS[self.port](self), endpoint)

    async def attempt(self, *login):
        return await (await self.connect()).log_in(*login)

    async def session(self, user):
        client = await self.connect()
        assert await client.log_in(user) == SERVED
        return client

    def isolate(self):
        for other in ("node-1", "node-2"):
            self.world.cut("node-0", other)
            self.world.cut(other, "node-0")


def clause(ports=PORTS, *, brokers=1, starts=True):
    """Run a coroutine in virtual time for each port. Its first argument is the broker."""

    def decorate(script):
        def test(port, tmp_path, **fixtures):
            (secret_file := tmp_path / "secret").write_text("0123456789abcdef" * 3)
            secret_file.chmod(0o600)
            broker = Broker(port, secret_file, brokers)

            async def main():
                if starts:
                    await broker.start()
                try:
                    await script(broker, **fixtures)
                finally:
                    for transport in list(broker.world.network._transports):
                        if transport.source == "127.0.0.1":
                            transport.abort()
                    await asyncio.sleep(0.1)

            broker.world.run(main)

        names = ["port", "tmp_path", *list(inspect.signature(script).parameters)[1:]]
        test.__signature__ = inspect.Signature([inspect.Parameter(n, inspect.Parameter.KEYWORD_ONLY) for n in names])
        return pytest.mark.parametrize("port", ports)(test)

    return decorate
