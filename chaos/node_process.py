"""Broker processes under chaos: as `logcluster.testing.devcluster` runs them, but each is a `chaos.node`.

A broker ends with the thread that started it, by SIGKILL, so that one that is stopped (SIGSTOP) ends too.

One that runs another version is that version's own `chaos.node`, so nothing of this tree reaches inside of it. What
both have in common are the arguments and the actions of the control channel: add to them, and change none.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

import logcluster
from chaos.control import ControlClient
from chaos.node_faults import FaultsAtStart
from chaos.node_links import address_of
from chaos.object_store import dummy_environment
from logcluster.config.sections import is_loopback
from logcluster.model.errors import InvalidRequest, NotReady
from logcluster.rpc.cluster_secret import make_secret_file
from logcluster.testing.devcluster.cluster import NodeProcesses, check_ports
from logcluster.testing.devcluster.layout import NodePlan, Settings, render_toml
from logcluster.testing.devcluster.processes import ProcessState, identify, inherited_environment, log_tail


class ChaosProcesses(NodeProcesses):
    """The processes of a cluster.

    Args:
        plans: their host is where gRPC and HTTP listen, 127.0.0.1; clients and peers are told `address_of` the broker.
        control_directory: for the sockets of the control channels; its path is short.
        faults_at_start: what holds for a broker when it starts.
    """

    def __init__(
        self,
        plans: Sequence[NodePlan],
        *,
        control_directory: Path,
        is_disk_lazy: bool,
        ablations: Sequence[str],
        faults_at_start: Callable[[int], FaultsAtStart],
    ) -> None:
        super().__init__(plans, dies_with_parent=True)
        self._control_directory = control_directory
        self._is_disk_lazy = is_disk_lazy
        self._ablations = tuple(ablations)
        self._faults_at_start = faults_at_start
        self.controls: dict[int, ControlClient] = {}
        self.other_code: dict[int, Path] = {}
        """Folders with the packages of another version, by the brokers that run it when they start."""
        self.store_endpoint = ""
        """As in `ClusterOptions`."""

    def address(self, node_id: int) -> str:
        """Where clients and peers find a broker."""
        return address_of(node_id)

    def command(self, node_id: int, command: Sequence[str]) -> Sequence[str]:
        """How to run a broker's command where the broker lives."""
        return command

    def environment(self) -> Mapping[str, str]:
        """What brokers find in their environment, beside this process's."""
        return {}

    def check_addresses(self, plan: NodePlan) -> None:
        """Raises:
        InvalidRequest: one of the broker's ports is taken.
        """
        check_ports([plan, replace(plan, host=self.address(plan.node_id))])

    def write_configs(self, *, cluster_id: str, settings: Settings | None = None) -> None:
        """Write every node.toml again; listeners are not for `settings` to change."""
        public = [replace(plan, host=self.address(plan.node_id)) for plan in self.plans.values()]
        for plan in public:
            listeners = {"host": self.plans[plan.node_id].host, "advertised_host": plan.host}
            merged = {**(settings or {}), "listeners": {**(settings or {}).get("listeners", {}), **listeners}}
            if "secret_file" not in (settings or {}).get("security", {}):
                make_secret_file(plan.secret_path)
            plan.directory.mkdir(parents=True, exist_ok=True)
            plan.config_path.write_text(render_toml(plan, public, cluster_id=cluster_id, settings=merged))

    def spawn(self, node_id: int, *, overrides: Sequence[str] = ()) -> None:
        """As `NodeProcesses.spawn`; a control channel goes with the process. There are no overrides."""
        plan = self.plan(node_id)
        if overrides:
            raise InvalidRequest("a broker in a chaos run accepts settings only from node.toml")
        if self.state(node_id) is not ProcessState.STOPPED:
            raise InvalidRequest(f"broker {node_id} is already running (pid {self.pid(node_id)})")
        self.check_addresses(plan)
        self.drop_control(node_id)
        socket_path = self._control_directory / f"{node_id}.sock"
        socket_path.unlink(missing_ok=True)
        child = self._start(plan, socket_path)
        self._children[node_id] = child
        identity = identify(child.pid)
        if identity is None:
            raise NotReady(f"broker {node_id} exited during startup\n{log_tail(plan.log_path)}")
        self.identities[node_id] = identity
        self.controls[node_id] = ControlClient(socket_path)

    def drop_control(self, node_id: int) -> None:
        """Close the channel to a broker that ends; idempotent."""
        control = self.controls.pop(node_id, None)
        if control is not None:
            control.close()

    def _start(self, plan: NodePlan, socket_path: Path) -> subprocess.Popen[bytes]:
        command = [sys.executable, "-P", "-m", "chaos.node", "--config", str(plan.config_path)]
        command += ["--control", str(socket_path), "--parent", str(os.getpid())]
        command += ["--faults", self._faults_at_start(plan.node_id).to_text()]
        if self._is_disk_lazy:
            command.append("--lazy-disk")
        other_code = self.other_code.get(plan.node_id)
        if other_code is None:
            for name in self._ablations:
                command += ["--ablation", name]
            roots = [Path(__file__).resolve().parent.parent, Path(logcluster.__file__).resolve().parent.parent]
        else:
            roots = [other_code]  # Safeguards are switched off by name and by source text: those of this tree only.
        path = os.pathsep.join(filter(None, [*map(str, roots), os.environ.get("PYTHONPATH", "")]))
        environment = {**inherited_environment(), "PYTHONPATH": path, "PYTHONUNBUFFERED": "1", **self.environment()}
        if other_code is None and not is_loopback(self.address(plan.node_id)):  # 0.14.0 rejects the setting
            environment["LOGCLUSTER_SECURITY_OPEN"] = "true"
        if self.store_endpoint:
            environment = dummy_environment(self.store_endpoint, environment)
        if self._ablations:
            environment["LOGCLUSTER_PURE"] = "1"  # compiled functions cannot be changed
        with plan.log_path.open("ab") as log_file:
            return subprocess.Popen(
                self.command(plan.node_id, command),
                cwd=plan.directory,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log_file,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
