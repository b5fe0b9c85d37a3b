"""Starts and stops the applications of a dev cluster: the schema registry and the console.

An application is a `logcluster` command that runs once for the cluster, as a client of all brokers. It takes `--host`
and `--port`, and answers `GET /healthz`. The cluster works without it.
"""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from logcluster.model.caller import NODE_USER
from logcluster.model.errors import InvalidRequest, NotReady
from logcluster.runtime.clock import Clock, SystemClock
from logcluster.testing.devcluster.layout import NodePlan, port_is_free
from logcluster.testing.devcluster.probe import readiness_at
from logcluster.testing.devcluster.processes import (
    HELD,
    ProcessIdentity,
    ProcessState,
    give_up,
    identify,
    inherited_environment,
    log_tail,
    own_command,
    own_environment,
    release,
    send_signal,
    state_of,
)

PORT_OFFSETS: Final = {"registry": 7, "console": 8}
"""The command of each application, and the distance of its port from the cluster's first port."""
POLL_INTERVAL_MS: Final = 25
STOP_TIMEOUT_MS: Final = 5_000
TETHERED: Final = (
    *("/bin/sh", "-c"),
    'read -r go || exit; exec 3<&0; (read -r end <&3; kill 0) >/dev/null 2>&1 & exec "$@" </dev/null 3<&-',
    "logcluster",
)
"""Like `HELD`, but sends SIGTERM to its process group when its input is closed, however the starting process ends."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ApplicationPlan:
    """The address and log file of one application."""

    name: str
    host: str
    port: int
    log_path: Path

    @property
    def url(self) -> str:
        return f"http://{self.host}:{self.port}"


class Application:
    """The process of one application.

    Args:
        identity: The process that was started last, from a state file.
    """

    def __init__(
        self, plan: ApplicationPlan, identity: ProcessIdentity | None = None, clock: Clock | None = None
    ) -> None:
        self.plan = plan
        self.identity = identity
        self._child: subprocess.Popen[bytes] | None = None
        self._clock: Clock = clock or SystemClock()

    @property
    def is_running(self) -> bool:
        return state_of(self.identity) is not ProcessState.STOPPED

    def spawn(self, options: Sequence[str], *, note: Callable[[], None], ends_with_caller: bool) -> None:
        """Start the application, after `note` has recorded its process. Its log starts empty.

        Raises:
            InvalidRequest: Its port is taken, or it cannot be started.
        """
        plan = self.plan
        if plan.port > 65535:
            raise InvalidRequest(f"its port would be {plan.port}, above 65535")
        if not port_is_free(plan.host, plan.port):
            raise InvalidRequest(f"port {plan.port} of {plan.host} is in use by another process")
        command = own_command(plan.name, "--host", plan.host, "--port", str(plan.port), *options)
        # The caller's variables would choose its user, address and permissions.
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("LOGCLUSTER_")}
        try:
            with plan.log_path.open("wb") as log_file:
                child = subprocess.Popen(
                    [*(TETHERED if ends_with_caller else HELD), *command],
                    cwd=plan.log_path.parent,
                    env=own_environment(inherited),
                    stdin=subprocess.PIPE,
                    stdout=log_file,
                    stderr=subprocess.STDOUT,
                    start_new_session=True,
                )
        except OSError as error:
            raise InvalidRequest(str(error)) from error
        self._child, self.identity = child, identify(child.pid)
        try:
            note()
        except BaseException:
            give_up(child)
            raise
        release(child, keeps_input=ends_with_caller)

    async def wait_ready(self, *, timeout_ms: int, is_stopping: Callable[[], bool] = lambda: False) -> None:
        """Wait until the application answers.

        Raises:
            NotReady: It exited, the timeout expired, or `is_stopping` returned True.
        """
        plan, deadline_ms = self.plan, self._clock.monotonic_ms() + timeout_ms
        while True:
            probe = await readiness_at(plan.host, plan.port, path="/healthz")
            if not self.is_running:
                raise NotReady(f"it exited; last lines of {plan.log_path}:\n{log_tail(plan.log_path, lines_max=5)}")
            if probe.is_ready:
                return
            if is_stopping():
                raise NotReady("its start was interrupted")
            if self._clock.monotonic_ms() > deadline_ms:
                raise NotReady(f"it did not respond within {timeout_ms / 1000:g} s; see {plan.log_path}")
            await self._clock.sleep_ms(POLL_INTERVAL_MS)

    async def stop(self) -> None:
        """Send SIGTERM, and SIGKILL if that does not end the process in time."""
        for numbers in ((signal.SIGTERM, signal.SIGCONT), (signal.SIGKILL,)):
            for number in numbers:
                send_signal(self.identity, number)
            deadline_ms = self._clock.monotonic_ms() + STOP_TIMEOUT_MS
            while self.is_running and self._clock.monotonic_ms() < deadline_ms:
                await self._clock.sleep_ms(10)
        if self._child is not None and not self.is_running:
            give_up(self._child)
        self._child = self.identity = None


def plan_applications(
    directory: Path, host: str, first_port: int, identities: Mapping[str, ProcessIdentity]
) -> dict[str, Application]:
    """Return every application of a cluster, by name."""
    return {
        name: Application(
            ApplicationPlan(name=name, host=host, port=first_port + offset, log_path=directory / f"{name}.log"),
            identities.get(name),
        )
        for name, offset in PORT_OFFSETS.items()
    }


def find_application(plan: ApplicationPlan) -> ProcessIdentity | None:
    """Search all running processes for the application that writes to this log. Returns None if there is none."""
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            with suppress(OSError):
                words = (entry / "cmdline").read_bytes().split(b"\0")
                if plan.name.encode() in words and (entry / "fd" / "1").samefile(plan.log_path):
                    return identify(int(entry.name))
    return None


def client_options(nodes: Sequence[NodePlan], overrides: Sequence[str], *, as_node: bool = False) -> list[str]:
    """Return the options with which a command reaches any of the nodes.

    Args:
        as_node: Log in with the cluster secret. Otherwise, the options have no credentials of a user.

    Raises:
        InvalidConfig: The nodes cannot start with these overrides either.
    """
    from logcluster.config import load  # needs the server's packages

    first = nodes[0]
    config = load(first.config_path, overrides, environment=inherited_environment())
    tls = config.tls
    files = {"--tls-ca": tls.ca_file} if tls.is_on else {}
    if tls.client_auth == "required":
        files |= {"--tls-cert": tls.cert_file, "--tls-key": tls.key_file}
    options = ["--bootstrap", ",".join(node.grpc_endpoint for node in nodes)]
    if as_node and config.security.secret_file:
        options += ["--user", NODE_USER]
        files["--password-file"] = config.security.secret_file
    # A node resolves relative paths from its own directory.
    return options + [f"{option}={first.directory / path}" for option, path in files.items()]
