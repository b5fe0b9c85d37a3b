"""`logcluster sim lasting`: the faults do what they say, and each check can fail."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from logcluster.client.group.consumer import GroupConsumer
from logcluster_sim.lasting import faults, run
from logcluster_sim.lasting.amqp import AmqpStream
from logcluster_sim.lasting.cases import CASES
from logcluster_sim.lasting.socket import Socket
from logcluster_sim.lasting.stream import Stream
from logcluster_sim.world import World


class Echo(Socket):
    def buffer_updated(self, nbytes):
        self.transport.write(self._space[:nbytes])


async def connect(world, source, target):
    return await world.network.connect(f"node-{source}", Socket, world.nodes[target].sqs_endpoint)


async def listen(world):
    for node in world.nodes.values():
        await world.network.node(node.name).listen(Echo, *node.sqs_endpoint, ssl_context=None)


async def outcome(world, socket, size):
    socket._received.clear()
    socket.transport.write(bytes(size))
    await world.sleep_ms(100)
    return "reset" if socket.transport.is_closing() else "ok" if socket._received else "silent"


@pytest.mark.parametrize(
    ("name", "size", "expected"),
    [
        ("one-way", 1, "silent silent ok"),
        ("port-drop", 1, "silent ok ok"),
        ("port-reject", 1, "reset ok ok"),
        ("link-reset", 1, "reset reset ok"),
        ("link-large", 1_400, "ok ok ok"),
        ("link-large", 1_401, "silent silent ok"),
        ("inbound-drop", 1, "ok silent ok"),
        ("outbound-reject", 1, "reset ok reset"),
        ("isolated-drop", 1, "silent silent silent"),
    ],
)
def test_a_network_fault_affects_only_its_connections(name, size, expected):
    world, fault = World(1), faults.FAULTS[name]

    async def main():
        await listen(world)
        sockets = [await connect(world, *ends) for ends in ((0, 1), (1, 0), (0, 2))]
        faults.inject(world, fault, [0, 1] if fault.scope == "link" else [0])
        for one in (size, 1):
            assert [await outcome(world, socket, one) for socket in sockets] == expected.split()
        world.heal_all()
        await world.sleep_ms(100)
        assert all(socket._received or socket.transport.is_closing() for socket in sockets)

    world.run(main)


def test_a_dropping_port_holds_back_connection_attempts_and_resets():
    world = World(1)
    world.network.drops_resets = True

    async def main():
        await listen(world)
        socket = await connect(world, 0, 1)
        faults.inject(world, faults.FAULTS["port-drop"], [0, 1])
        socket.close()
        attempt = world.driver.spawn(connect(world, 0, 1), name="attempt")
        await world.sleep_ms(1_000)
        assert not attempt.done()
        assert not socket.transport.other.is_closing()
        world.heal_all()
        await attempt
        assert socket.transport.other.is_closing()

    world.run(main)


def test_symmetric_cases_appear_once():
    def roles(prefix):
        return [name.removeprefix(prefix) for name in CASES if name.startswith(prefix)]

    assert roles("three/cut/") == ["controller-voter", "voter-voter"]
    assert len(roles("five/one-way/")) == 8


def test_a_case_passes_and_replays_in_another_process():
    arguments = ["sim", "lasting", "dedicated/killed/broker", "--hold", "3", "--json", "--invariants"]
    done = subprocess.run(
        [sys.executable, "-m", "logcluster", *arguments], capture_output=True, check=True, timeout=300
    )
    [result] = json.loads(done.stdout)["results"]
    assert result["fenced"] == result["faulty"]
    assert len(result["gaps_ms"]) == 8
    assert run.run_case(result["case"], hold_ms=3_000).trace_hash == result["trace_hash"]


def found(case, hold_ms):
    return {finding.name for finding in run.run_case(case, hold_ms=hold_ms).findings}


def test_damage_beyond_the_fault_is_found(monkeypatch):
    def kill_more(world, fault, faulty):
        faults.inject(world, fault, [*faulty, 3, 4])

    monkeypatch.setattr(run, "inject", kill_more)
    monkeypatch.setattr(run, "repair", lambda world: None)
    for name, value in {"CHANGES_MAX": 0, "RECOVERY_MS_MAX": 500, "TIMEOUT_MS": 0}.items():
        monkeypatch.setattr(run, name, value)
    expected = "stalled several-fenced healthy-fenced fencings controller-changes not-ready no-recovery"
    assert found("dedicated/killed/controller", 15_000) >= set(expected.split())


def test_a_lost_message_is_found(monkeypatch):
    monkeypatch.setattr(AmqpStream, "delivered", lambda self, one: one == b"2:" or Stream.delivered(self, one))
    monkeypatch.setattr(run, "RECOVERY_MS_MAX", 4_000)
    assert "lost" in found("three/killed/voter", 2_000)


def test_harm_to_clients_is_found(monkeypatch):
    def disturb(world):
        for transport in list(world.network._transports):
            if transport.target.startswith("amqp"):
                transport.close()
        monkeypatch.setattr(GroupConsumer, "member_epoch", -5)

    monkeypatch.setattr(run, "inject", lambda world, *_: world.loop.call_later(0.1, disturb, world))
    assert found("three/all-slow/all", 2_000) == {"connection-closed", "member-evicted"}
