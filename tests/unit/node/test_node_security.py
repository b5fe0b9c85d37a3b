"""What a node says of itself when others can reach it, and how it follows the metadata."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from logcluster.config import load
from logcluster.config.sections import is_loopback
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.model.rights import User
from logcluster.node import security as node_security
from logcluster.node.security import LOOK_INTERVAL_MS, NodeSecurity
from logcluster.rpc.cluster_secret import make_secret_file
from logcluster.runtime.clock import SystemClock
from logcluster.runtime.disk import ThreadedDisk

NODE = ["cluster.id=c", "node.id=1", 'quorum.voters=["1@127.0.0.1:7071"]', "data.dir=/tmp/x"]
OPEN = RightsImage()
CLOSED = RightsImage(users={"root": User(name="root", is_super=True)})


class Steps(SystemClock):
    """Sleeps end when the next of the states is there; behind the last one nothing happens any more."""

    def __init__(self, states: list[RightsImage | None]) -> None:
        super().__init__()
        self.states = states
        self.seen: list[Any] = []
        self.at_rest: Any = None

    def rights(self) -> RightsImage | None:
        return self.states[0]

    async def sleep_ms(self, duration_ms: int) -> None:
        assert duration_ms == LOOK_INTERVAL_MS
        if len(self.states) == 1:
            self.at_rest.set()
            await super().sleep_ms(600_000)
        self.states.pop(0)


async def told(
    monkeypatch: pytest.MonkeyPatch, settings: list[str], states: list[RightsImage | None], field: str = ""
) -> list[str]:
    """The warnings of a node with these settings, while the metadata go through these states."""
    events: list[str] = []
    monkeypatch.setattr(
        node_security, "log", SimpleNamespace(warning=lambda event, **fields: events.append(fields.get(field, event)))
    )
    clock, disk = Steps(states), ThreadedDisk(threads_max=1)
    clock.at_rest = asyncio.Event()
    async with NodeSecurity(load(None, [*NODE, *settings]), clock=clock, disk=disk, network=None) as security:
        security.watch(clock.rights)
        if security._config.listeners.is_beyond_loopback:
            async with asyncio.timeout(20):
                await clock.at_rest.wait()
    disk.close()
    return events


async def test_a_node_that_others_reach_warns_of_what_is_missing(monkeypatch):
    states = [None, OPEN, CLOSED, OPEN]
    settings = ["listeners.host=0.0.0.0", "security.open=true"]
    assert await told(monkeypatch, settings, states) == ["nodes_not_proven", "no_users", "no_users"]


@pytest.mark.parametrize("is_required", [False, True])
async def test_the_hint_for_the_first_user_authenticates_if_that_is_required(monkeypatch, tmp_path, is_required):
    make_secret_file(tmp_path / "secret")
    settings = ["listeners.host=::", f"security.secret_file={tmp_path / 'secret'}"]
    settings.append(f"security.open={str(not is_required).lower()}")
    (hint,) = await told(monkeypatch, settings, [OPEN], field="hint")
    assert ("--user __node --password-file" in hint) is is_required


async def test_with_a_secret_and_users_there_is_nothing_to_warn_of(monkeypatch, tmp_path):
    make_secret_file(tmp_path / "secret")
    settings = ["listeners.host=::", f"security.secret_file={tmp_path / 'secret'}"]
    assert await told(monkeypatch, settings, [None, CLOSED]) == []
    settings += ["security.accept_unproven_nodes=true", "security.open=true"]
    assert await told(monkeypatch, settings, [CLOSED]) == ["nodes_not_proven"]


async def test_on_this_machine_alone_a_node_without_users_is_nothing_odd(monkeypatch):
    assert await told(monkeypatch, [], [OPEN]) == []


@pytest.mark.parametrize(
    ("host", "expected"),
    [
        ("127.0.0.1", True),
        ("127.1.2.3", True),
        ("::1", True),
        ("localhost", True),
        ("0.0.0.0", False),
        ("::", False),
        ("broker-1", False),
        ("10.0.0.1", False),
    ],
)
def test_what_only_this_machine_reaches(host, expected):
    assert is_loopback(host) is expected
