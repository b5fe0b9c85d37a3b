"""What a node tells systemd, and when."""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from logcluster.cli.serve.processes import BrokerProcess
from logcluster.cli.serve.systemd import (
    CATCH_UP_WAIT_MS,
    CONTROLLER_WAIT_MS,
    Notifier,
    ProcessHealth,
    Startup,
    status_text,
)
from logcluster.config import load

READY = ProcessHealth(node_id=0, reasons=[], has_controller=True)
RECOVERING = ProcessHealth(node_id=0, reasons=["recovering"], is_recovering=True)
ALONE = ProcessHealth(node_id=0, reasons=["no leader"])
BEHIND = ProcessHealth(node_id=1000, reasons=["not in sync"], has_controller=True)
DAY_MS = 24 * 3_600_000


class InstantClock:
    def monotonic_ms(self) -> int:
        return 0

    async def sleep_ms(self, delay_ms: int) -> None:
        pass


def test_recovery_is_waited_for_without_a_limit_and_does_not_use_up_other_waits() -> None:
    startup = Startup(0)
    assert not startup.is_complete([READY, RECOVERING], DAY_MS)
    assert not startup.is_complete([READY, ALONE], DAY_MS + 1)
    assert startup.is_complete([READY, READY], DAY_MS + 2)


def test_the_first_machine_of_a_cluster_does_not_wait_for_the_others() -> None:
    startup = Startup(0)
    assert not startup.is_complete([ALONE], CONTROLLER_WAIT_MS - 1)
    assert startup.is_complete([ALONE], CONTROLLER_WAIT_MS)


def test_a_restart_waits_for_replicas_even_across_an_election_but_not_forever() -> None:
    startup = Startup(0)
    assert not startup.is_complete([READY, BEHIND], 2 * CONTROLLER_WAIT_MS)
    assert not startup.is_complete([ALONE, ALONE], 2 * CONTROLLER_WAIT_MS + 1)
    assert startup.is_complete([READY, BEHIND], CATCH_UP_WAIT_MS)


async def test_a_crashed_process_is_reported_and_not_waited_for() -> None:
    config = load(None, ["cluster.id=c", "node.id=0", 'quorum.voters=["0@a:7071"]', "data.dir=/d"])
    broker = BrokerProcess(config, [])
    broker.note_end(1, ran_ms=0)
    processes = [await broker.health(), replace(READY, node_id=1000)]
    assert Startup(0).is_complete(processes, 0)
    assert status_text(processes) == "not ready: node 0: exited with code 1"


def test_a_reason_cannot_add_fields_or_exceed_the_message_size() -> None:
    text = status_text([replace(ALONE, reasons=["x\nREADY=1", "\N{GRINNING FACE}" * 5_000])])
    assert "\n" not in text and len(text.encode()) < 4_000


@pytest.fixture(params=["path", "abstract"])
def manager(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[socket.socket]:
    monkeypatch.chdir(tmp_path)  # the path of a socket is limited to 107 bytes
    address = "notify" if request.param == "path" else f"@logcluster-test-{os.getpid()}"
    monkeypatch.setenv("NOTIFY_SOCKET", address)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(address.replace("@", "\0"))
        listener.setblocking(False)
        yield listener


async def test_changes_are_sent_once_and_nothing_follows_the_stop(manager: socket.socket) -> None:
    notifier = Notifier(os.environ, InstantClock())
    states = [RECOVERING, RECOVERING, READY, READY, BEHIND]

    async def observe() -> list[ProcessHealth]:
        if not states:
            notifier.stopping()
        return [states.pop(0) if states else READY]

    await notifier.report(observe)

    assert [manager.recv(4096).decode() for _ in range(4)] == [
        "STATUS=not ready: recovering",
        "READY=1\nSTATUS=ready",
        "READY=1\nSTATUS=not ready: not in sync",
        "STOPPING=1\nSTATUS=shutting down",
    ]
    with pytest.raises(BlockingIOError):
        manager.recv(4096)


async def test_without_a_service_manager_nothing_is_observed_or_raised(tmp_path: Path) -> None:
    await Notifier({}, InstantClock()).report(lambda: pytest.fail("observed"))
    Notifier({"NOTIFY_SOCKET": str(tmp_path / "gone")}, InstantClock()).stopping()


def test_the_unit_waits_for_the_notification_without_a_limit() -> None:
    unit = (Path(__file__).parents[4] / "deploy" / "systemd" / "logcluster.service").read_text().splitlines()
    assert {"Type=notify", "TimeoutStartSec=infinity"} <= set(unit)
