"""One user fills every pool of a broker that is killed above 1 GiB. Meanwhile, a second user tries every port.

The first user then disconnects, the broker is killed and restarted, and the user's data is deleted. Requires Linux.
The exit code is 1 if the broker or the second user is harmed, or bytes stay in a pool. It is 3 if there is no harm,
but a limit was not reached or a pool has no step.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Collection
from contextlib import AsyncExitStack
from pathlib import Path

from bench.pools.broker import Broker
from bench.pools.probes import probe_all
from bench.pools.steps import STEPS, repeat
from bench.pools.wire import Refused
from logcluster.config.pools import PoolsSection
from logcluster.model.errors import LogClusterError
from logcluster.model.limits import KIB, MIB
from logcluster.node.memory import DISK_POOLS
from logcluster.runtime.process import raise_open_files_limit

POOLS = list(PoolsSection().sizes())
CONNECTION_POOLS = (
    *(
        "connection_buffers",
        "delivery_buffers",
        "unconfirmed_messages",
        "queue_bodies",
        "delivery_spool",
        "mqtt_windows",
    ),
    *("amqp_channels", "amqp_commands", "amqp_messages", "mqtt_deliveries", "mqtt_qos2", "mqtt_requests"),
)
# The second user keeps a little, and deleted schedules are remembered for a while.
LEFT_BYTES_MAX = dict.fromkeys(POOLS, 128 * KIB) | {"recurring_schedules": 3 * MIB}
PROBE_PAUSE_S = 2
STEP_TIMEOUT_S = 240
RELEASE_TIMEOUT_S = 60


class Trial:
    """Runs the steps, and collects the harm that they do and the gaps in the evidence."""

    def __init__(self, broker: Broker, probe_s_max: float) -> None:
        self.broker, self._probe_s_max = broker, probe_s_max
        self.harm: list[str] = []
        self.gaps = [f"the pool {name} has no step" for name in POOLS if name not in STEPS]
        self.slowest = (0.0, "none")
        self._times: list[tuple[float, str]] = []

    async def run(self, names: list[str]) -> None:
        broker = self.broker
        async with AsyncExitStack() as stack:
            await broker.start()
            await broker.set_up(stack.enter_async_context)
            await self.probe("start")
            for name in names:
                await self.fill(name)
                await self.probe(name)
            broker.disconnect()
            await self.check_release("disconnecting", CONNECTION_POOLS)
            await broker.kill()
            await broker.start()
            await self.probe("restart", is_timed=False)  # the coordinators are still loading
            await repeat(lambda _, number: broker.cleanups[number](), range(16), len(broker.cleanups))
            for topic in await broker.client.admin.list_topics():
                await broker.client.admin.delete_topic(topic)
            broker.disconnect()
            await self.check_release("deleting", POOLS)

    async def fill(self, name: str) -> None:
        step, started, highest = STEPS[name], time.monotonic(), Counter()
        print(f"\n{name}: {step.action.__doc__}")
        before = await self.broker.metrics()
        async with asyncio.TaskGroup() as tasks:
            outcome = tasks.create_task(self._outcome(name))
            tasks.create_task(self._probe_during(name, outcome))
            while not outcome.done():
                # With thousands of partitions, frequent scrapes would themselves delay the second user.
                is_urgent = step.slack and highest[name] <= before.share(name) - step.slack
                await asyncio.wait([outcome], timeout=0.5 if is_urgent else 5)
                highest |= (await self.broker.metrics()).used
        after = await self.broker.metrics()
        print(f"  first user, after {time.monotonic() - started:.0f} s: {outcome.result()}")
        if step.is_optional:
            return
        refusals = (after.refusals - before.refusals)[step.limit or f"pools.{name}_bytes_max"]
        share = after.share(name)
        is_reached = refusals or highest[name] + step.slack > share
        held = f", {highest[name] / MIB:.1f} of {share // MIB} MiB in the highest sample" if share else ""
        print(f"  limit {'reached' if is_reached else 'NOT REACHED'}: {refusals} refusals{held}")
        if not is_reached:
            self.gaps.append(f"{name} did not reach its limit")

    async def _outcome(self, name: str) -> str:
        try:
            await asyncio.wait_for(STEPS[name].action(self.broker), STEP_TIMEOUT_S)
        except (Refused, LogClusterError, EOFError, TimeoutError) as error:
            return f"{type(error).__name__}: {error}"[:160]
        return "no error"

    async def _probe_during(self, name: str, outcome: asyncio.Task[str]) -> None:
        while not (await asyncio.wait([outcome], timeout=PROBE_PAUSE_S))[0]:
            await self._probe(f"during {name}")

    async def _probe(self, when: str) -> None:
        for port, result in (await probe_all(self.broker)).items():
            if isinstance(result, BaseException):
                self.harm.append(f"the second user failed on {port} {when}: {result!r}")
            else:
                self._times.append((result, f"{port} {when}"))

    async def probe(self, after: str, *, is_timed: bool = True) -> None:
        """Probe once more, and report the time since the previous call."""
        await self._probe(f"after {after}")
        slowest, self._times = max(self._times, default=(0.0, "none")), []
        if is_timed:
            self.slowest = max(self.slowest, slowest)
            if slowest[0] > self._probe_s_max:
                self.harm.append(f"the second user took {slowest[0]:.1f} s on {slowest[1]}")
        counted = sum(size for pool, size in (await self.broker.metrics()).used.items() if pool not in DISK_POOLS)
        memory = f"{counted // MIB} MiB in pools, {self.broker.resident_mib} resident, peak {self.broker.peak_mib}"
        print(f"  {memory}; slowest probe {slowest[0]:.1f} s ({slowest[1]})")

    async def check_release(self, after: str, pools: Collection[str]) -> None:
        for _ in range(RELEASE_TIMEOUT_S):
            await asyncio.sleep(1)
            used = (await self.broker.metrics()).used
            if not (left := {pool: used[pool] for pool in pools if used[pool] > LEFT_BYTES_MAX[pool]}):
                break
        else:
            self.harm.append(f"bytes left after {after}: {left}")
        print(f"\nafter {after}: {len(pools) - len(left)} of {len(pools)} pools released")
        await self.probe(after)


async def measure(options: argparse.Namespace, directory: Path) -> int:
    broker = Broker(directory, options.port)
    trial = Trial(broker, options.probe_seconds)
    try:
        async with asyncio.TaskGroup() as tasks:
            watch, run = tasks.create_task(broker.watch(options.cap)), tasks.create_task(trial.run(options.steps))
            await asyncio.wait([watch, run], return_when=asyncio.FIRST_COMPLETED)
            if watch.done():
                trial.harm.append(watch.result())
            watch.cancel()
            run.cancel()
            await broker.kill()
    finally:
        broker.disconnect()
        await broker.kill()
        print(f"\npeak resident memory: {broker.peak_mib} of {options.cap} MiB")
        print("slowest probe: {:.1f} s ({})".format(*trial.slowest))
        print(*(f"INCOMPLETE: {gap}" for gap in trial.gaps), *(f"HARM: {harm}" for harm in trial.harm), sep="\n")
    return 1 if trial.harm else 3 if trial.gaps else 0


def main() -> int:
    usual = [name for name, step in STEPS.items() if not step.is_optional]
    epilog = f"Default steps: {', '.join(usual)}. Optional: {', '.join(name for name in STEPS if name not in usual)}."
    parser = argparse.ArgumentParser(prog="python -m bench.pools", description=__doc__, epilog=epilog)
    add = parser.add_argument
    add("--steps", nargs="+", choices=STEPS, default=usual, metavar="STEP")
    add("--cap", type=int, default=1_024, metavar="MIB", help="of resident memory (default: %(default)s)")
    add("--probe-seconds", type=float, default=5, help="a slower probe counts as harm (default: %(default)s)")
    add("--port", type=int, default=8100, help="the first of the broker's seven ports (default: %(default)s)")
    add("--keep", type=Path, metavar="DIRECTORY", help="a new directory in which the broker's data and log stay")
    options = parser.parse_args()
    sys.stdout.reconfigure(line_buffering=True)
    raise_open_files_limit()
    with tempfile.TemporaryDirectory(prefix="bench-pools-") as directory:
        return asyncio.run(measure(options, (options.keep or Path(directory)).absolute()))


if __name__ == "__main__":
    sys.exit(main())
