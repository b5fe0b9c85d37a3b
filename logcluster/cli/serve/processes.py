"""Supervises the brokers of `logcluster serve` with `node.processes` until a signal arrives.

A broker that exits is restarted after a pause, which grows while it keeps failing. The others continue, so one damaged
disk does not take down all brokers of a machine. If all brokers have exited and none ever ran stably, the supervisor
exits with the first broker's exit code. On a signal, all brokers are stopped at once, each as if it ran alone. The exit
code is then 0 if all were running and stopped cleanly.

Each broker is `logcluster serve` with the same file and options, plus `node.process`. It stops if the supervisor is
killed.
"""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from logcluster.cli.serve.systemd import SOCKET_VARIABLE, Notifier, ProcessHealth
from logcluster.config.node import NodeConfig
from logcluster.model.backoff import Backoff
from logcluster.node.status.health import RECOVERING
from logcluster.runtime import logs
from logcluster.runtime.clock import Clock, SystemClock
from logcluster.runtime.memory_limit import memory_limit_bytes
from logcluster.runtime.scope import TaskScope
from logcluster.testing.devcluster.probe import readiness_at
from logcluster.testing.devcluster.processes import own_command, own_environment

log = logs.get_logger("processes")

PAUSE_MS_MIN: Final = 1_000
PAUSE_MS_MAX: Final = 60_000
LASTING_MS: Final = 60_000
"""A broker that ran for this long counts as stable, and its restart pause is reset."""
STOPPED_BY: Final = {-signal.SIGTERM, -signal.SIGINT}
"""Return codes of a broker that was stopped while starting. That is neither a failure nor a recovery from one."""


@dataclass(slots=True)
class BrokerProcess:
    """The supervisor's state for one broker.

    Attributes:
        exit_code: Its last exit code. None while it runs and before its first start.
        has_lasted: Whether it has run stably at least once.
        has_crashed: Whether it has ever exited by itself.
        has_responded: Whether it has ever answered a readiness probe.
        backoff: The pauses before its restarts.
    """

    config: NodeConfig
    command: Sequence[str]
    child: asyncio.subprocess.Process | None = None
    exit_code: int | None = None
    has_lasted: bool = False
    backoff: Backoff = field(default_factory=lambda: Backoff(PAUSE_MS_MIN, PAUSE_MS_MAX))
    has_crashed: bool = False
    has_responded: bool = False

    def note_end(self, return_code: int, *, ran_ms: int) -> int:
        """Note how it ended; returns how long to wait before it is started again."""
        self.child, self.has_crashed = None, True
        self.exit_code = _exit_code(return_code)
        if ran_ms >= LASTING_MS:
            self.has_lasted = True
            self.backoff.reset()
        return self.backoff.next_ms()

    async def health(self) -> ProcessHealth:
        """Probe the broker's readiness."""
        node_id, listeners = self.config.node.id, self.config.listeners
        if self.exit_code is not None:
            return ProcessHealth(node_id=node_id, reasons=[f"exited with code {self.exit_code}"], needs_operator=True)
        seen = await readiness_at(listeners.local_host, listeners.http_port, is_tls=self.config.tls.http)
        self.has_responded = self.has_responded or bool(seen.facts)
        reasons = seen.reasons if seen.facts else ["not responding" if self.has_responded else RECOVERING]
        return ProcessHealth(
            node_id=node_id,
            reasons=reasons,
            is_recovering=RECOVERING in reasons,
            # A broker that is too busy to respond may well be catching up.
            has_controller=not seen.facts or seen.facts.get("controller_id") is not None,
            needs_operator=self.has_crashed or seen.awaited_voter_change is not None,
        )


class Supervisor:
    """Keeps brokers running until `stop` is called.

    Args:
        environment: The environment variables of the brokers.
    """

    def __init__(
        self, brokers: Sequence[BrokerProcess], *, environment: Mapping[str, str], clock: Clock | None = None
    ) -> None:
        self._brokers = brokers
        self._environment = environment
        self._clock: Clock = clock or SystemClock()
        self._stopping = asyncio.Event()

    async def run(self) -> int:
        """Run all until `stop`, or until none can be started; returns the exit code."""
        async with TaskScope("processes") as scope:
            tasks = [scope.spawn(self._supervise(one), name=f"broker-{one.config.node.id}") for one in self._brokers]
            for task in tasks:
                await task
        return next((one.exit_code for one in self._brokers if one.exit_code), 0)

    def stop(self) -> None:
        """Stop all brokers, as one is stopped by SIGTERM."""
        self._stopping.set()
        for one in self._brokers:
            _terminate(one.child)

    async def _supervise(self, one: BrokerProcess) -> None:
        while not self._stopping.is_set():
            started_ms, last_exit_code = self._clock.monotonic_ms(), one.exit_code or 0
            child = await self._start(one)
            return_code = await child.wait()
            if self._stopping.is_set():
                one.child = None
                one.exit_code = last_exit_code if return_code in STOPPED_BY else _exit_code(return_code)
                return
            pause_ms = one.note_end(return_code, ran_ms=self._clock.monotonic_ms() - started_ms)
            if all(other.exit_code is not None and not other.has_lasted for other in self._brokers):
                log.error("no_broker_starts", exit_code=self._brokers[0].exit_code)
                self.stop()
                return
            log.error("broker_process_ended", broker_id=one.config.node.id, exit_code=one.exit_code, pause_ms=pause_ms)
            with suppress(TimeoutError):
                await asyncio.wait_for(self._stopping.wait(), pause_ms / 1000)

    async def _start(self, one: BrokerProcess) -> asyncio.subprocess.Process:
        one.exit_code = None
        one.child = child = await asyncio.create_subprocess_exec(
            *one.command, stdin=asyncio.subprocess.DEVNULL, env=dict(self._environment)
        )
        if self._stopping.is_set():
            _terminate(child)
        listeners = one.config.listeners
        log.info(
            "broker_process_started",
            broker_id=one.config.node.id,
            pid=child.pid,
            grpc_port=listeners.grpc_port,
            http_port=listeners.http_port,
            path=one.config.data.dir,
        )
        return child


def _exit_code(return_code: int) -> int:
    return return_code if return_code >= 0 else 128 - return_code


def _terminate(child: asyncio.subprocess.Process | None) -> None:
    if child is not None and child.returncode is None:
        with suppress(ProcessLookupError):
            child.send_signal(signal.SIGTERM)


def supervise(config: NodeConfig, path: Path | None, overrides: Sequence[str]) -> int:
    """Run all brokers of a configuration until SIGTERM or SIGINT; returns the exit code.

    Args:
        path, overrides: what the configuration was read from; each broker reads it again at every start.
    """
    logs.configure(level=config.log.level, format_name=config.log.format, node_id=config.node.id)
    words = [] if path is None else ["--config", str(path)]
    words += [word for override in overrides for word in ("--set", override)]
    if not config.node.memory_bytes and (limit_bytes := memory_limit_bytes()):  # the brokers share one control group
        words += ["--set", f"node.memory_bytes={limit_bytes // config.node.processes}"]
    brokers = [
        BrokerProcess(one, own_command("serve", *words, "--set", f"node.process={number}", "--exit-with-parent"))
        for number, one in enumerate(config.each_process)
    ]

    async def main() -> int:
        environment = own_environment(os.environ)
        environment.pop(SOCKET_VARIABLE, None)  # this process reports for all brokers
        supervisor = Supervisor(brokers, environment=environment)
        notifier = Notifier(os.environ, SystemClock())

        def stop() -> None:
            notifier.stopping()
            supervisor.stop()

        async def observe() -> list[ProcessHealth]:
            health = [await one.health() for one in brokers]
            # With no broker left, the supervisor is about to fail, so the start must not count as complete.
            is_failing = all(one.has_crashed and not one.has_responded for one in brokers)
            return [replace(one, needs_operator=False, is_recovering=True) for one in health] if is_failing else health

        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, stop)
        async with TaskScope("systemd") as scope:
            scope.spawn(notifier.report(observe), name="report")
            return await supervisor.run()

    return asyncio.run(main())
