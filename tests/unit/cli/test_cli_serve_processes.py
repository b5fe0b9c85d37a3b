"""Looking after several brokers: those that end are started again, and the exit code says how it went."""

from __future__ import annotations

import asyncio
import os
import signal
from pathlib import Path

import pytest

from logcluster.cli.serve import processes
from logcluster.cli.serve.processes import LASTING_MS, PAUSE_MS_MAX, PAUSE_MS_MIN, BrokerProcess, Supervisor
from logcluster.config import load
from logcluster.model.backoff import Backoff

BASE = ("cluster.id=c", "node.id=0", 'quorum.voters=["0@a:7071"]', "data.dir=/d", "node.processes=2")
CONFIGS = load(None, BASE).each_process

RUNS = "trap 'exit 0' TERM; echo x >> {mark}; while :; do sleep 0.02; done"
"""Like a broker: until SIGTERM. The mark says that it listens to signals."""


def brokers(tmp_path: Path, *scripts: str) -> list[BrokerProcess]:
    return [
        BrokerProcess(config, ["/bin/sh", "-c", script.format(mark=tmp_path / str(number))], backoff=Backoff(1, 1_000))
        for number, (config, script) in enumerate(zip(CONFIGS, scripts, strict=True))
    ]


def starts(tmp_path: Path, number: int) -> int:
    """How often this one has begun."""
    path = tmp_path / str(number)
    return path.read_text().count("x") if path.exists() else 0


async def begun(tmp_path: Path, *counts: int) -> None:
    """Wait until each has begun at least so often."""
    while any(starts(tmp_path, number) < count for number, count in enumerate(counts)):
        await asyncio.sleep(0.005)


def test_a_stop_reaches_all_and_ends_well(tmp_path: Path) -> None:
    async def main() -> int:
        supervisor = Supervisor(brokers(tmp_path, RUNS, RUNS), environment=os.environ)
        running = asyncio.ensure_future(supervisor.run())
        await begun(tmp_path, 1, 1)
        supervisor.stop()
        return await running

    assert asyncio.run(main()) == 0


def test_one_that_ends_is_started_again_while_the_other_goes_on(tmp_path: Path) -> None:
    async def main() -> tuple[int, int, int]:
        both = brokers(tmp_path, RUNS, RUNS)
        supervisor = Supervisor(both, environment=os.environ)
        running = asyncio.ensure_future(supervisor.run())
        await begun(tmp_path, 1, 1)
        while both[0].child is None or both[1].child is None:
            await asyncio.sleep(0)  # a script may run before who started it knows
        other = both[0].child
        both[1].child.send_signal(signal.SIGKILL)
        await begun(tmp_path, 1, 2)
        assert both[0].child is other
        supervisor.stop()
        return await running, starts(tmp_path, 0), starts(tmp_path, 1)

    assert asyncio.run(main()) == (0, 1, 2)


def test_one_that_cannot_start_makes_the_exit_code_say_so(tmp_path: Path) -> None:
    async def main() -> int:
        both = brokers(tmp_path, RUNS, "echo x >> {mark}; exit 3")
        supervisor = Supervisor(both, environment=os.environ)
        running = asyncio.ensure_future(supervisor.run())
        await begun(tmp_path, 1, 3)
        while both[1].exit_code is None:
            await asyncio.sleep(0)
        supervisor.stop()
        return await running

    assert asyncio.run(main()) == 3


@pytest.mark.parametrize(("failures", "exit_code"), [(0, 0), (1, 3)])
def test_a_stop_during_a_start_keeps_the_exit_code_of_the_last_failure(tmp_path, failures, exit_code):
    script = f"echo x >> {{mark}}; [ $(wc -l < {{mark}}) -le {failures} ] && exit 3; exec sleep 600"

    async def main():
        supervisor = Supervisor(brokers(tmp_path, RUNS, script), environment=os.environ)
        running = asyncio.ensure_future(supervisor.run())
        await begun(tmp_path, 1, failures + 1)
        supervisor.stop()
        return await running

    assert asyncio.run(main()) == exit_code


def test_when_none_can_start_it_ends_by_itself(tmp_path: Path) -> None:
    async def main() -> int:
        return await Supervisor(brokers(tmp_path, "exit 3", "exit 4"), environment=os.environ).run()

    assert asyncio.run(main()) == 3


def test_pauses_grow_until_a_broker_lasts() -> None:
    one = BrokerProcess(CONFIGS[0], [])
    pauses = [one.note_end(1, ran_ms=10) for _ in range(9)]
    assert pauses[:3] == [PAUSE_MS_MIN, 2 * PAUSE_MS_MIN, 4 * PAUSE_MS_MIN]
    assert pauses[-1] == PAUSE_MS_MAX
    assert not one.has_lasted
    assert one.note_end(-9, ran_ms=LASTING_MS) == PAUSE_MS_MIN
    assert (one.has_lasted, one.exit_code) == (True, 137)


def test_each_broker_is_told_which_one_it_is(monkeypatch: pytest.MonkeyPatch) -> None:
    seen: list[BrokerProcess] = []

    class Recorded:
        def __init__(self, brokers: list[BrokerProcess], **_: object) -> None:
            seen.extend(brokers)

        async def run(self) -> int:
            return 0

        def stop(self) -> None:
            raise AssertionError

    monkeypatch.setattr(processes, "Supervisor", Recorded)
    assert processes.supervise(load(None, BASE), Path("/etc/node.toml"), ["log.level=debug"]) == 0
    tail = ["serve", "--config", "/etc/node.toml", "--set", "log.level=debug", "--set"]
    assert [one.command[4:] for one in seen] == [
        [*tail, "node.process=0", "--exit-with-parent"],
        [*tail, "node.process=1", "--exit-with-parent"],
    ]
