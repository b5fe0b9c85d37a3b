"""Starts, kills, pauses, resumes and stops the processes of a local cluster, and waits until they are ready.

One object owns the processes of one directory. It stores only plans and process identities, and reads all other state
from the operating system. Only the readiness probe contacts the nodes.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from logcluster.model.errors import InvalidRequest, NotFound, NotReady, RequestTimedOut
from logcluster.runtime.clock import Clock, SystemClock
from logcluster.testing.devcluster.layout import (
    OPTIONAL_PROTOCOLS,
    NodePlan,
    Settings,
    configured_port,
    configured_text,
    listener_url,
    port_is_free,
    update_voters,
    write_config,
    write_configs,
)
from logcluster.testing.devcluster.probe import PROBE_TIMEOUT_MS, Readiness, readiness
from logcluster.testing.devcluster.processes import (
    ProcessIdentity,
    ProcessState,
    give_up,
    identify,
    log_tail,
    release,
    send_signal,
    spawn_node,
    state_of,
)

POLL_INTERVAL_MS: Final = 25
STOP_TIMEOUT_MS: Final = 15_000
READY_TIMEOUT_MS: Final = 30_000


class NodeProcesses:
    """The processes of a local cluster.

    Args:
        plans: The plan of every node. Ids must be unique.
        identities: Processes that are already running, by node id, from a state file.
        dies_with_parent: Whether brokers exit when the thread that started them exits.
    """

    def __init__(
        self,
        plans: Sequence[NodePlan],
        *,
        identities: dict[int, ProcessIdentity] | None = None,
        dies_with_parent: bool = False,
        clock: Clock | None = None,
    ) -> None:
        self.plans = {plan.node_id: plan for plan in plans}
        self.identities: dict[int, ProcessIdentity] = dict(identities or {})
        self.optional_ports: dict[tuple[int, str], int] = {}
        """The optional ports that the nodes were last started with, by node id and protocol; 0 means none."""
        self.uses_tls: dict[int, bool] = {}
        """Whether each node was last started with TLS."""
        self.taken_ports: dict[tuple[int, str], int] = {}
        """The optional ports that this object started nodes without, because another process had them."""
        self._children: dict[int, subprocess.Popen[bytes]] = {}
        self._dies_with_parent = dies_with_parent
        self._clock: Clock = clock or SystemClock()

    def plan(self, node_id: int) -> NodePlan:
        """Raises:
        NotFound: there is no such node.
        """
        plan = self.plans.get(node_id)
        if plan is None:
            known = ", ".join(str(known_id) for known_id in self.plans)
            raise NotFound(f"there is no broker {node_id} in this cluster", hint=f"brokers: {known}")
        return plan

    @property
    def members(self) -> list[NodePlan]:
        """The plans of the nodes that have not been decommissioned."""
        return [plan for plan in self.plans.values() if not plan.is_decommissioned]

    @property
    def amqp_urls(self) -> list[str]:
        """The URLs of the members that were started with an AMQP listener."""
        return self.urls("amqp")

    @property
    def mqtt_urls(self) -> list[str]:
        """The URLs of the members that were started with an MQTT listener."""
        return self.urls("mqtt")

    @property
    def sqs_urls(self) -> list[str]:
        """The URLs of the members that were started with an SQS listener."""
        return self.urls("sqs")

    def urls(self, protocol: str) -> list[str]:
        """Return the URLs of the members that were started with a listener for `amqp`, `mqtt` or `sqs`."""
        return [
            listener_url(protocol, plan.host, port, is_tls=self.uses_tls.get(plan.node_id, False))
            for plan in self.members
            if (port := self.optional_ports.get((plan.node_id, protocol)))
        ]

    def check_member(self, node_id: int) -> None:
        """Raise `InvalidRequest` if the node was decommissioned."""
        if self.plan(node_id).is_decommissioned:
            raise InvalidRequest(
                f"broker {node_id} was decommissioned", hint="add a new broker with `logcluster dev add`"
            )

    def state(self, node_id: int) -> ProcessState:
        """Return the state of the node's process."""
        state = state_of(self.identities.get(node_id))
        if state is ProcessState.STOPPED and node_id in self._children:
            # It is a zombie of ours, so this does not block.
            self._children.pop(node_id).wait()
        return state

    def pid(self, node_id: int) -> int | None:
        """Process id; None when it does not run."""
        return self.identities[node_id].pid if self.state(node_id) is not ProcessState.STOPPED else None

    def write_configs(self, *, cluster_id: str, settings: Settings | None = None) -> None:
        """Write every node.toml anew."""
        write_configs(list(self.plans.values()), cluster_id=cluster_id, settings=settings)

    def add(self, plan: NodePlan, *, cluster_id: str, settings: Settings | None = None) -> None:
        """Make a node part of the cluster and write its node.toml, without starting it. See `plan_added_node`.

        Raises:
            InvalidRequest: The cluster already has a node with this ID.
        """
        if plan.node_id in self.plans:
            raise InvalidRequest(f"the cluster already has a broker {plan.node_id}", hint="choose another ID")
        plans = [*self.plans.values(), plan]
        write_config(plan, plans, cluster_id=cluster_id, settings=settings)
        self.plans[plan.node_id] = plan
        update_voters(plans)

    def discard(self, node_id: int) -> None:
        """Undo `add` for a node that does not run, and delete its directory."""
        shutil.rmtree(self.plans.pop(node_id).directory, ignore_errors=True)
        self.identities.pop(node_id, None)
        update_voters(list(self.plans.values()))

    def spawn(self, node_id: int, *, overrides: Sequence[str] = ()) -> None:
        """Start a node that does not run.

        Raises:
            NotFound: there is no such node.
            InvalidRequest: it runs already, or one of its ports is taken.
        """
        self._spawn(node_id, overrides, is_held=False)

    def spawn_noted(self, node_ids: Iterable[int], *, note: Callable[[], None], overrides: Sequence[str] = ()) -> None:
        """Like `spawn`, but calls `note` to record the processes before any of them starts its node.

        After any failure, even a full disk or a kill -9 of the caller, every running node has been recorded.
        """
        held: dict[int, subprocess.Popen[bytes]] = {}
        try:
            for node_id in node_ids:
                held[node_id] = self._spawn(node_id, overrides, is_held=True)
            note()
        except BaseException:
            for node_id, child in held.items():
                give_up(child)
                del self._children[node_id], self.identities[node_id]
            raise
        for child in held.values():
            release(child)

    def _spawn(self, node_id: int, overrides: Sequence[str], *, is_held: bool) -> subprocess.Popen[bytes]:
        plan = self.plan(node_id)
        if self.state(node_id) is not ProcessState.STOPPED:
            raise InvalidRequest(f"broker {node_id} is already running (pid {self.pid(node_id)})")
        self.check_member(node_id)
        check_ports([plan])
        for protocol in OPTIONAL_PROTOCOLS:
            port = configured_port(plan, overrides, protocol)
            self.taken_ports.pop((node_id, protocol), None)
            if port and not port_is_free(plan.host, port):
                self.taken_ports[node_id, protocol], port = port, 0
                overrides = [*overrides, f"listeners.{protocol}_port=0"]
            self.optional_ports[node_id, protocol] = port
        self.uses_tls[node_id] = bool(configured_text(plan, overrides, "tls.cert_file"))
        child = spawn_node(plan, overrides=overrides, dies_with_parent=self._dies_with_parent, is_held=is_held)
        self._children[node_id] = child
        identity = identify(child.pid)
        if identity is None:
            raise NotReady(f"broker {node_id} exited immediately\n{log_tail(plan.log_path)}")
        self.identities[node_id] = identity
        return child

    def signal(self, node_id: int, number: signal.Signals) -> None:
        """Send a signal to a node.

        Raises:
            NotFound: there is no such node.
            InvalidRequest: it does not run.
        """
        self.plan(node_id)
        if not send_signal(self.identities.get(node_id), number):
            self.check_member(node_id)
            raise InvalidRequest(
                f"broker {node_id} is not running", hint=f"start it with `logcluster dev start {node_id}`"
            )

    async def kill(self, *node_ids: int) -> None:
        """Send SIGKILL to all the nodes at once, and wait until they have exited."""
        for node_id in node_ids:
            self.signal(node_id, signal.SIGKILL)
        await self._wait_gone(list(node_ids), timeout_ms=STOP_TIMEOUT_MS)

    async def pause(self, node_id: int) -> None:
        """Send SIGSTOP and wait until the node is suspended. It keeps its connections but does not respond."""
        self.signal(node_id, signal.SIGSTOP)
        while self.state(node_id) is ProcessState.RUNNING:
            await self._clock.sleep_ms(1)

    async def resume(self, node_id: int) -> None:
        """SIGCONT, and wait until it runs again."""
        self.signal(node_id, signal.SIGCONT)
        while self.state(node_id) is ProcessState.PAUSED:
            await self._clock.sleep_ms(1)

    async def stop(self, node_ids: Iterable[int] | None = None, *, timeout_ms: int = STOP_TIMEOUT_MS) -> list[int]:
        """SIGTERM to the named nodes (default: all), kill -9 to those that are still there after the timeout.

        Returns:
            The ids of the nodes that had to be killed.
        """
        chosen = list(self.plans if node_ids is None else node_ids)
        for node_id in chosen:
            identity = self.identities.get(node_id)
            send_signal(identity, signal.SIGTERM)
            send_signal(identity, signal.SIGCONT)
        late = await self._wait_gone(chosen, timeout_ms=timeout_ms)
        for node_id in late:
            send_signal(self.identities.get(node_id), signal.SIGKILL)
        await self._wait_gone(late, timeout_ms=STOP_TIMEOUT_MS)
        return late

    async def probe(self, node_id: int, *, timeout_ms: int = PROBE_TIMEOUT_MS) -> Readiness:
        """Probe a node's readiness once. Subclasses that run nodes on other hosts override it. Cancellation: atomic."""
        return await readiness(self.plans[node_id], timeout_ms=timeout_ms)

    async def wait_ready(
        self,
        node_ids: Iterable[int] | None = None,
        *,
        timeout_ms: int = READY_TIMEOUT_MS,
        on_ready: Callable[[int], None] | None = None,
        is_stopping: Callable[[], bool] = lambda: False,
        needs_votes: bool = True,
    ) -> dict[int, Readiness]:
        """Wait until each node reports that it is ready, or finds that it was decommissioned.

        Args:
            on_ready: Called once for each node that becomes ready.
            is_stopping: If it returns True, the wait stops with `NotReady`.
            needs_votes: If False, a node that only waits to be added as a voter counts as ready.

        Raises:
            NotReady: A node exited. The message includes the last lines of its log.
            RequestTimedOut: The timeout expired. The message includes each node's reasons.
        """
        ready: dict[int, Readiness] = {}
        last: dict[int, Readiness] = {}
        waiting = list(self.plans if node_ids is None else node_ids)
        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        while True:
            for node_id in [waiting_id for waiting_id in waiting if waiting_id not in ready]:
                has_exited = self.state(node_id) is ProcessState.STOPPED  # read first: the marker precedes the exit
                if self.plans[node_id].is_decommissioned:
                    waiting.remove(node_id)
                    continue
                if has_exited:
                    raise self._exited(node_id)
                left_ms = max(1, deadline_ms - self._clock.monotonic_ms())
                found = await self.probe(node_id, timeout_ms=min(PROBE_TIMEOUT_MS, left_ms))
                # A probe that the deadline has cut short says nothing about the node.
                if found.is_ready or found.facts or left_ms >= PROBE_TIMEOUT_MS or node_id not in last:
                    last[node_id] = found
                if last[node_id].is_ready or (not needs_votes and last[node_id].awaited_voter_change):
                    ready[node_id] = last[node_id]
                    if on_ready is not None:
                        on_ready(node_id)
            if len(ready) == len(waiting):
                return ready
            if is_stopping():
                raise NotReady("interrupted before the brokers were ready")
            if self._clock.monotonic_ms() > deadline_ms:
                raise self._late(waiting, ready, last, timeout_ms)
            await self._clock.sleep_ms(POLL_INTERVAL_MS)

    def remove_files(self) -> None:
        """Delete every node's directory and the cluster secret. The processes must have exited."""
        for plan in self.plans.values():
            shutil.rmtree(plan.directory, ignore_errors=True)
            plan.secret_path.unlink(missing_ok=True)

    def _exited(self, node_id: int) -> NotReady:
        plan = self.plans[node_id]
        return NotReady(
            f"broker {node_id} exited during startup; last lines of its log:\n{log_tail(plan.log_path)}",
            hint=f"see the full log in {plan.log_path}",
        )

    def _late(
        self, waiting: list[int], ready: dict[int, Readiness], last: dict[int, Readiness], timeout_ms: int
    ) -> RequestTimedOut:
        parts = []
        for node_id in waiting:
            if node_id not in ready:
                reasons = ", ".join(last[node_id].reasons) or "no response on its HTTP port"
                parts.append(f"broker {node_id}: {reasons} (log: {self.plans[node_id].log_path})")
        return RequestTimedOut(
            f"not ready after {timeout_ms / 1000:g} s\n" + "\n".join(parts),
            hint="see the logs of these brokers; on a busy machine, allow more time (--timeout)",
            waiting_for="brokers",
        )

    async def _wait_gone(self, node_ids: list[int], *, timeout_ms: int) -> list[int]:
        """Wait until the processes have exited. Returns those that are still running at the timeout."""
        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        while True:
            left = [node_id for node_id in node_ids if self.state(node_id) is not ProcessState.STOPPED]
            if not left or self._clock.monotonic_ms() > deadline_ms:
                return left
            await self._clock.sleep_ms(10)


def check_ports(plans: Sequence[NodePlan]) -> None:
    """Check that the ports of the nodes are free.

    Raises:
        InvalidRequest: A port is in use.
    """
    taken = [port for plan in plans for port in plan.ports if not port_is_free(plan.host, port)]
    if taken:
        names = ", ".join(str(port) for port in taken)
        host = plans[0].host
        subject = f"port {names} of {host} is" if len(taken) == 1 else f"ports {names} of {host} are"
        raise InvalidRequest(
            f"{subject} in use by another process",
            hint="choose other ports with --port, or stop that process",
            ports=names,
        )


def start_timeout_ms() -> int:
    """How long to wait for a start: up to ten times longer on a machine whose cores are shared by many processes."""
    load_per_core = os.getloadavg()[0] / (os.cpu_count() or 1)
    return int(READY_TIMEOUT_MS * min(max(1, load_per_core), 10))
