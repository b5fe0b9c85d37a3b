"""A simulated cluster with users, and AMQP clients that speak frames."""

from pamqp.body import ContentBody
from pamqp.commands import Basic, Channel, Confirm, Connection, Queue
from pamqp.header import ContentHeader, ProtocolHeader

from logcluster.broker.relay.carriers import LaneCarrier
from logcluster.model.errors import Disconnected
from logcluster.rpc.cluster_secret import make_secret_file
from logcluster_sim.lasting.amqp import _Connection, _take
from support.sim.teams import PASSWORD, SETTINGS, Teams

FRAME_BYTES = 100_000


class Client(_Connection):
    def publish(self, key, size=1, exchange="", **properties):
        bodies = [ContentBody(bytes(min(FRAME_BYTES, size - start))) for start in range(0, size, FRAME_BYTES)]
        header = ContentHeader(0, size, Basic.Properties(**properties))
        self.send(Basic.Publish(exchange=exchange, routing_key=key), header, *bodies)

    async def is_stored(self, *message, **properties):
        self.publish(*message, **properties)
        return isinstance(await self.call((Basic.Ack, Basic.Nack)), Basic.Ack)

    async def declare(self, name, **options):
        return (await self.call(Queue.DeclareOk, Queue.Declare(queue=name, **options))).message_count

    async def fan_out(self, count, **options):
        """Bind new queues to `amq.fanout`."""
        names = [f"site-{number}" for number in range(count)]
        for name in names:
            await self.declare(name, **options)
            await self.call(Queue.BindOk, Queue.Bind(queue=name, exchange="amq.fanout"))
        return names

    def arrived(self, kind):
        return [one for one in iter(lambda: _take(self._received), None) if isinstance(one, kind)]


class Scene(Teams):
    async def play(self, script):
        self.clients = []
        try:
            await super().play(script)
        finally:
            for client in self.clients:
                client.close()
            await self.world.sleep_ms(500)
        for via, machine in self.nodes.items():
            for name in ("amqp_channels", "amqp_commands", "amqp_messages", "unconfirmed_messages"):
                assert machine.node is None or self.pool(name, via).used_bytes == 0, name

    async def connect(self, user, via=0, *, confirms=True):
        client = await self.world.driver.network.connect(Client, self.nodes[via].amqp_endpoint, ssl_context=None)
        self.clients.append(client)
        await client.call(Connection.Start, ProtocolHeader(), channel=0)
        tune = await client.call(Connection.Tune, Connection.StartOk(response=f"\0{user}\0{PASSWORD}"), channel=0)
        await client.call(Connection.OpenOk, Connection.TuneOk(100, tune.frame_max, 0), Connection.Open(), channel=0)
        await client.call(Channel.OpenOk, Channel.Open())
        if confirms:
            await client.call(Confirm.SelectOk, Confirm.Select())
        return client

    def pool(self, name, via=0):
        return self.nodes[via].node.context.pools[name]

    def refusals(self, name, via=0):
        return self.nodes[via].node.context.pools.refusals[f"pools.{name}_bytes_max"]

    def cut_off(self, prefix):
        """Make the queues with this prefix unreachable until the returned list is cleared."""
        prefixes, send = [prefix], LaneCarrier.send

        def send_some(carrier, broker, parcels, results):
            if any(parcel.queue.name.startswith(tuple(prefixes)) for parcel in parcels):
                results([Disconnected("no route")] * len(parcels))
            else:
                send(carrier, broker, parcels, results)

        self.patch(LaneCarrier, "send", send_some)
        return prefixes


def with_pools(brokers=1, replicas=100, **sizes):
    def decorate(script):
        def test(tmp_path, monkeypatch):
            make_secret_file(tmp_path / "secret")
            settings = {**SETTINGS, **{f"pools.{name}_bytes_max": size for name, size in sizes.items()}}
            settings["security.secret_file"] = str(tmp_path / "secret")
            settings["broker.replicas_per_user_max"] = replicas
            scene = Scene(brokers=brokers, settings=settings, serves_amqp=True)
            scene.patch = monkeypatch.setattr
            # The simulator has neither TLS nor loopback addresses.
            scene.patch("logcluster.broker.authentication.authenticator.may_send_passwords", lambda _: True)
            scene.run(lambda _: scene.play(script))

        return test

    return decorate
