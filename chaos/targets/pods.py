"""A cluster that is already deployed on Kubernetes. Its brokers are killed, stopped and given empty disks.

Clients connect to pods by name, so the suite runs where those names resolve: in a pod (deploy/k8s/chaos), or on a
machine that uses the cluster's DNS and network. The namespace must allow chaos; see `chaos.kubectl`. Existing topics
are deleted at the start.

A kill is a SIGKILL of the broker's process. Every second kill also replaces the pod, so that its address changes.
Kubernetes restarts the broker by itself, and `start_broker` only waits for that.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from chaos.interfaces import CAPABILITIES, Capability, ClusterOptions, DiskOperation, FaultFailed, RunFiles
from chaos.kubectl import Pods, exit_code, is_ready, namespace, running_container, statefulset, why_no_pods
from chaos.node_link_table import End
from chaos.targets.base import NO_PACKET_FILTER, STORE_ON_LOOPBACK, capabilities

READY_TIMEOUT_S: Final = 300.0
POLL_S: Final = 0.5
KILL_TIMEOUT_S: Final = 60.0
EXIT_SIGKILL: Final = 137
GRPC_PORT: Final = 7070
POSSIBLE: Final = ("kill", "terminate", "wipe", "client-kill", "client-pause")
_INSIDE: Final = "pods have no fault hooks; use processes or netns"
_LINKS: Final = "network plugins differ in how a policy affects existing connections; use netns or containers"
_PAUSE: Final = "the liveness probe would restart a paused broker; use containers"


class PodTarget:
    """Implements `chaos.interfaces.Target`."""

    name = "pods"
    is_slow = True

    def __init__(self) -> None:
        self._pods = Pods(namespace(), statefulset())
        self._domain = ""
        self._brokers: list[int] = []
        self._struck: set[int] = set()
        self._ended: set[str] = set()
        """The IDs of killed containers and deleted pods, which a stale status may still show as running."""
        self._kill_count = 0
        self._directory = Path()
        self._followers: dict[int, asyncio.subprocess.Process] = {}

    def preflight(self) -> Sequence[Capability]:
        """What can be done from here; nothing without a cluster that allows it."""
        if why := why_no_pods():
            return capabilities(dict.fromkeys(CAPABILITIES, why))
        links = ("cut", "cut-one-way", "delay", "bandwidth", "reset")
        unsupported = {name: _LINKS if name in links else _INSIDE for name in CAPABILITIES if name not in POSSIBLE}
        unsupported["object-store"] = STORE_ON_LOOPBACK
        unsupported["packet-filter"] = NO_PACKET_FILTER
        return capabilities({**unsupported, "pause": _PAUSE}, {"kill": "every second kill also replaces the pod"})

    # -- life -------------------------------------------------------------------------------------------------------

    async def start(self, options: ClusterOptions, directory: Path) -> None:
        """As `Target.start`: waits for the pods that are deployed, and deletes topics of earlier runs.

        Raises:
            FaultFailed: chaos is not allowed, the deployment is another one than asked for, or is not ready in time.
        """
        if why := await asyncio.to_thread(why_no_pods):
            raise FaultFailed(why)
        has_hooks = options.is_disk_lazy or options.ablations or options.disk_bytes_max is not None
        if has_hooks or options.release or options.machines:
            raise FaultFailed(_INSIDE)
        self._directory = RunFiles(directory).nodes.resolve()
        described = await self._pods.describe_set()
        replicas = int(described["spec"]["replicas"])
        if replicas != options.brokers:
            raise FaultFailed(f"the scenario needs {options.brokers} brokers, {self._pods.statefulset} has {replicas}")
        if not described["spec"]["template"]["spec"].get("shareProcessNamespace"):
            raise FaultFailed(
                f"the pods of {self._pods.statefulset} need `shareProcessNamespace: true`, because the first process "
                "of a container ignores SIGKILL from inside"
            )
        is_stable = await self._pods.has_service(self._pods.name(0))
        self._domain = ("" if is_stable else f"{described['spec']['serviceName']}.") + f"{self._pods.namespace}.svc"
        self._brokers = list(range(replicas))
        try:
            for broker_id in self._brokers:
                await self.wait_ready([broker_id])
                await self._follow(broker_id)
            await self._check_settings(options.settings)
            await self._delete_topics()
        except BaseException:
            await self.stop()
            raise

    async def _check_settings(self, settings: Mapping[str, Mapping[str, object]]) -> None:
        """The suite does not reconfigure a deployment, so it must already have the scenario's settings."""
        wanted = [
            f"LOGCLUSTER_{section}_{key}".upper() + f"={value if isinstance(value, str) else json.dumps(value)}"
            for section, values in settings.items()
            for key, value in values.items()
        ]
        present = (await self._pods.execute(0, "env")).splitlines() if wanted else []
        if missing := [line for line in wanted if line not in present]:
            raise FaultFailed(f"the scenario needs these variables in the brokers' environment: {' '.join(missing)}")

    async def _delete_topics(self) -> None:
        for topic in json.loads(await self._pods.execute(0, "logcluster", "topic", "ls", "-o", "json")):
            await self._pods.execute(0, "logcluster", "topic", "delete", topic["name"], "--yes")

    async def stop(self) -> None:
        """As `Target.stop`: the deployment stays."""
        for follower in self._followers.values():
            with suppress(ProcessLookupError):
                follower.terminate()
            await follower.wait()
        self._followers.clear()

    async def _follow(self, broker_id: int) -> None:
        before = self._followers.pop(broker_id, None)
        if before is not None:
            with suppress(ProcessLookupError):
                before.terminate()
            await before.wait()
        self._followers[broker_id] = await self._pods.follow_log(broker_id, self.log_path(broker_id))

    # -- what there is ----------------------------------------------------------------------------------------------

    @property
    def broker_ids(self) -> Sequence[int]:
        return list(self._brokers)

    def bootstrap(self) -> str:
        return ",".join(f"{self._pods.name(broker_id)}.{self._domain}:{GRPC_PORT}" for broker_id in self._brokers)

    def client_command(self, command: Sequence[str]) -> Sequence[str]:
        return command

    def is_running(self, broker_id: int) -> bool:
        """False from when it was struck until its return was waited for."""
        return broker_id in self._brokers and broker_id not in self._struck

    def log_path(self, broker_id: int) -> Path:
        return self._directory / f"node-{broker_id}" / "node.log"

    # -- pods -------------------------------------------------------------------------------------------------------

    async def _strike(self, broker_id: int) -> Mapping[str, Any]:
        if not self.is_running(broker_id):
            raise FaultFailed(f"broker {broker_id} is not running")
        self._struck.add(broker_id)
        return await self._wait(broker_id, self._is_up, "running")

    def _is_up(self, pod: Mapping[str, Any]) -> bool:
        container = running_container(pod)
        return container is not None and self._ended.isdisjoint({container, pod["metadata"]["uid"]})

    async def _delete(self, broker_id: int, pod: Mapping[str, Any], *, is_abrupt: bool) -> None:
        self._ended.add(pod["metadata"]["uid"])
        await self._pods.delete(broker_id, is_abrupt=is_abrupt)

    async def kill(self, broker_id: int) -> None:
        """Kill the broker's process, and check that its container ended with the exit code of SIGKILL."""
        container = str(running_container(await self._strike(broker_id)))
        self._kill_count += 1
        replaces_pod = self._kill_count % 2 == 0
        await self._pods.send_sigkill(broker_id)
        pod = await self._wait(broker_id, lambda pod: exit_code(pod, container) is not None, "killed", KILL_TIMEOUT_S)
        self._ended.add(container)
        if (code := exit_code(pod, container)) != EXIT_SIGKILL:
            raise FaultFailed(f"broker {broker_id} ended with exit code {code}, not with {EXIT_SIGKILL} (SIGKILL)")
        if replaces_pod:
            await self._delete(broker_id, pod, is_abrupt=True)

    async def terminate(self, broker_id: int) -> None:
        await self._delete(broker_id, await self._strike(broker_id), is_abrupt=False)

    async def start_broker(self, broker_id: int, *, wait: bool = True) -> None:
        """Wait until Kubernetes has restarted the broker; with `wait`, until it is ready."""
        if self.is_running(broker_id):
            raise FaultFailed(f"broker {broker_id} is already running")
        await self._wait(broker_id, self._is_up, "running")
        self._struck.discard(broker_id)
        await self._follow(broker_id)
        if wait:
            await self.wait_ready([broker_id])

    async def wait_ready(self, broker_ids: Sequence[int]) -> None:
        """As `Target.wait_ready`.

        Raises:
            FaultFailed: one is not ready in time.
        """
        for broker_id in broker_ids:
            await self._wait(broker_id, lambda pod: self._is_up(pod) and is_ready(pod), "ready")

    async def _wait(
        self,
        broker_id: int,
        is_reached: Callable[[Mapping[str, Any]], bool],
        state: str,
        timeout_s: float = READY_TIMEOUT_S,
    ) -> Mapping[str, Any]:
        deadline_s = time.monotonic() + timeout_s
        while (pod := await self._pods.find(broker_id)) is None or not is_reached(pod):
            if time.monotonic() > deadline_s:
                phase = "pod not found" if pod is None else pod.get("status", {}).get("phase", "unknown")
                raise FaultFailed(
                    f"broker {broker_id} is not {state} after {timeout_s:.0f} s ({phase}); see "
                    f"kubectl --namespace {self._pods.namespace} describe pod {self._pods.name(broker_id)}"
                )
            await asyncio.sleep(POLL_S)
        return pod

    async def wipe(self, broker_id: int) -> None:
        """As `Target.wipe`: deletes the claims of a struck broker, and the pod that still holds them."""
        if self.is_running(broker_id):
            raise FaultFailed(f"broker {broker_id} is running, so its disk cannot be replaced")
        await self._pods.delete_claims(broker_id)
        if (pod := await self._pods.find(broker_id)) is not None:
            await self._delete(broker_id, pod, is_abrupt=True)

    async def copy_disk(self, broker_id: int) -> None:
        raise FaultFailed(_INSIDE)

    async def restore_disk(self, broker_id: int) -> None:
        raise FaultFailed(_INSIDE)

    def runs_release(self, broker_id: int) -> bool:
        return False

    async def change_code(self, broker_id: int, *, to_release: bool) -> None:
        raise FaultFailed(_INSIDE)

    async def pause(self, broker_id: int) -> None:
        raise FaultFailed(_PAUSE)

    async def resume(self, broker_id: int) -> None:
        """Nobody is paused."""

    async def power_loss(self, broker_ids: Sequence[int]) -> None:
        raise FaultFailed(_INSIDE)

    # -- links ------------------------------------------------------------------------------------------------------

    async def cut(self, source: End, destination: End) -> None:
        raise FaultFailed(_LINKS)

    async def delay(self, source: End, destination: End, *, delay_ms: int, jitter_ms: int) -> None:
        raise FaultFailed(_LINKS)

    async def limit(self, source: End, destination: End, *, bytes_per_s: int) -> None:
        raise FaultFailed(_LINKS)

    async def reset(self, source: End, destination: End) -> None:
        raise FaultFailed(_LINKS)

    async def heal_link(self, source: End, destination: End) -> None:
        """No link is ever cut."""

    async def heal_links(self) -> None:
        """No link is ever cut."""

    # -- inside of a broker -----------------------------------------------------------------------------------------

    async def slow_disk(self, broker_id: int, *, delay_ms: int, syncs_only: bool = False) -> None:
        raise FaultFailed(_INSIDE)

    async def fail_disk(self, broker_id: int, *, operation: DiskOperation, error: str, count: int) -> None:
        raise FaultFailed(_INSIDE)

    async def fill_disk(self, broker_id: int, *, leave_bytes: int) -> None:
        raise FaultFailed(_INSIDE)

    async def free_disk(self, broker_id: int) -> None:
        """No disk is ever filled."""

    async def jump_clock(self, broker_id: int, *, by_ms: int) -> None:
        raise FaultFailed(_INSIDE)

    async def damage(self, broker_id: int, *, seed: int, in_tails: bool = False) -> str:
        raise FaultFailed(_INSIDE)
