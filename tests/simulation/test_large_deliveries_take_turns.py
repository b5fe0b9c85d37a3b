"""A call needs dozens of turns of the event loop, so few of them may contain a large delivery."""

import pytest
from support.amqp_socket import publish_frames
from support.sim.port_clients import AmqpClient
from support.sim.teams import PASSWORD, SETTINGS, Teams

from logcluster.broker.relay.consuming.dispatch import Dispatch
from logcluster.protocols.amqp.methods import Basic, Queue
from logcluster.rpc.cluster_secret import make_secret_file
from logcluster.runtime.loop_budget import LoopBudget


@pytest.mark.parametrize(("size_bytes", "rests"), [(1_000_000, False), (4_000_000, True)])
def test_only_large_deliveries_are_followed_by_free_turns(tmp_path, monkeypatch, size_bytes, rests):
    events = []

    def record(owner, name, letter):
        original = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda *args, **kwargs: events.append(letter) or original(*args, **kwargs))

    async def consume(teams):
        endpoint = teams.nodes[0].amqp_endpoint
        client = await teams.world.driver.network.connect(lambda: AmqpClient(None), endpoint, ssl_context=None)
        await client.log_in("root", PASSWORD)
        await client.call(Queue.Declare, queue="large")
        client.send(publish_frames("large", bytes(size_bytes)) * 2)
        await teams.world.sleep_ms(1_000)
        await client.call(Basic.Consume, queue="large")
        await teams.wait(lambda: len(client.received) > 2 * size_bytes)
        client.transport.abort()
        await teams.world.sleep_ms(500)

    record(Dispatch, "_send", "D")
    record(LoopBudget, "_begin_turn", ".")
    monkeypatch.setattr("logcluster.broker.authentication.authenticator.may_send_passwords", lambda _: True)
    make_secret_file(tmp_path / "secret")
    settings = {**SETTINGS, "security.secret_file": str(tmp_path / "secret")}
    Teams(brokers=1, settings=settings, serves_amqp=True).run(lambda teams: teams.play(consume))
    assert (len("".join(events).split("D")[1]) >= 30) == rests
