"""What the suite asks of a Kubernetes cluster, through `kubectl`: one namespace, one StatefulSet, its pods.

The namespace must say that chaos is welcome: the label `logcluster-chaos=allowed`. Nothing else is touched.
"""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from chaos.interfaces import FaultFailed

NAMESPACE_VARIABLE: Final = "LOGCLUSTER_CHAOS_NAMESPACE"
STATEFULSET_VARIABLE: Final = "LOGCLUSTER_CHAOS_STATEFULSET"
LABEL: Final = "logcluster-chaos"
ALLOWED: Final = "allowed"
CONTAINER: Final = "logcluster"
ANSWER_TIMEOUT_S: Final = 180.0
"""Longer than the grace period of a pod."""
KILL: Final = """
for process in /proc/[0-9]*; do
  if grep -qszx serve "$process/cmdline" && cmp -s "$process/cgroup" /proc/self/cgroup; then
    kill -9 "${process#/proc/}"
  fi
done
"""
"""Kills `logcluster serve` in this container only. The image has no `pkill`."""


def namespace() -> str:
    """Where the brokers live."""
    return os.environ.get(NAMESPACE_VARIABLE) or "logcluster"


def statefulset() -> str:
    """Whose pods the brokers are."""
    return os.environ.get(STATEFULSET_VARIABLE) or "logcluster"


def why_no_pods() -> str:
    """Why pods cannot be struck from here; empty where they can."""
    if shutil.which("kubectl") is None:
        return "needs kubectl"
    # No --request-timeout: with that option, kubectl in a pod ignores the service account.
    command = ["kubectl", "get", "namespace", namespace(), "-o", "json"]
    try:
        done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=20)
    except subprocess.TimeoutExpired:
        return "kubectl cannot reach a Kubernetes cluster"
    if done.returncode:
        last = (done.stderr.strip().splitlines() or ["no output"])[-1]
        return f"kubectl cannot read the namespace {namespace()}: {last[:160]}"
    labels = json.loads(done.stdout)["metadata"].get("labels", {})
    if labels.get(LABEL) != ALLOWED:
        return (
            f"the namespace {namespace()} does not allow chaos; if its data may be destroyed, run: kubectl label "
            f"namespace {namespace()} {LABEL}={ALLOWED}"
        )
    return ""


class Pods:
    """The pods of a StatefulSet."""

    def __init__(self, namespace_name: str, statefulset_name: str) -> None:
        self.namespace = namespace_name
        self.statefulset = statefulset_name

    def name(self, ordinal: int) -> str:
        return f"{self.statefulset}-{ordinal}"

    async def _run(self, *words: str, check: bool = True, timeout_s: float = ANSWER_TIMEOUT_S) -> str:
        command = ["kubectl", "--namespace", self.namespace, *words]
        process = await asyncio.create_subprocess_exec(
            *command,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
        )
        try:
            out, error = await asyncio.wait_for(process.communicate(), timeout_s)
        except (TimeoutError, asyncio.CancelledError) as late:
            process.kill()
            await process.wait()
            if isinstance(late, asyncio.CancelledError):
                raise
            raise FaultFailed(f"timed out after {timeout_s:.0f} s: {' '.join(command)}") from late
        if check and process.returncode:
            raise FaultFailed(f"{' '.join(command)}: {error.decode(errors='replace').strip()[-300:]}")
        return out.decode(errors="replace")

    async def describe_set(self) -> Mapping[str, Any]:
        """The StatefulSet as Kubernetes holds it."""
        found: Mapping[str, Any] = json.loads(await self._run("get", "statefulset", self.statefulset, "-o", "json"))
        return found

    async def find(self, ordinal: int) -> Mapping[str, Any] | None:
        """The pod with this ordinal; None while there is none."""
        text = await self._run("get", "pod", self.name(ordinal), "-o", "json", "--ignore-not-found")
        return json.loads(text) if text.strip() else None

    async def has_service(self, name: str) -> bool:
        """Whether the namespace has a Service with this name."""
        return bool((await self._run("get", "service", name, "-o", "name", "--ignore-not-found")).strip())

    async def send_sigkill(self, ordinal: int) -> None:
        """Send SIGKILL to the broker. The command dies with the container, so only the pod's status shows success."""
        await self._run("exec", self.name(ordinal), "-c", CONTAINER, "--", "sh", "-c", KILL, check=False)

    async def delete(self, ordinal: int, *, is_abrupt: bool) -> None:
        """Delete a pod, which the StatefulSet then replaces.

        Args:
            is_abrupt: Use the shortest grace period, and do not wait. `--force` is avoided because it would start the
                new pod while the old one still uses the volume.
        """
        how = ["--grace-period=1", "--wait=false"] if is_abrupt else ["--wait=true"]
        await self._run("delete", "pod", self.name(ordinal), *how, "--ignore-not-found")

    async def delete_claims(self, ordinal: int) -> None:
        """Delete the disks of a pod; they are gone when the pod is."""
        described = await self.describe_set()
        for template in described["spec"].get("volumeClaimTemplates", ()):
            claim = f"{template['metadata']['name']}-{self.name(ordinal)}"
            await self._run("delete", "persistentvolumeclaim", claim, "--wait=false", "--ignore-not-found")

    async def execute(self, ordinal: int, *command: str) -> str:
        """Run a command in a broker's container; returns what it printed."""
        return await self._run("exec", self.name(ordinal), "-c", CONTAINER, "--", *command)

    async def follow_log(self, ordinal: int, path: Path) -> asyncio.subprocess.Process:
        """Append what a broker says to a file, until the pod ends or the process returned is ended."""
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("ab") as file:
            return await asyncio.create_subprocess_exec(
                "kubectl", "--namespace", self.namespace, "logs", "--follow", self.name(ordinal), "-c", CONTAINER,
                stdin=asyncio.subprocess.DEVNULL, stdout=file, stderr=asyncio.subprocess.DEVNULL,
            )  # fmt: skip


def _container_status(pod: Mapping[str, Any]) -> Mapping[str, Any]:
    statuses = pod.get("status", {}).get("containerStatuses", ())
    return next((status for status in statuses if status["name"] == CONTAINER), {})


def running_container(pod: Mapping[str, Any]) -> str | None:
    """The ID of the broker's container, which changes with every restart; None if it is not running."""
    status = _container_status(pod)
    is_running = "running" in status.get("state", {}) and not pod["metadata"].get("deletionTimestamp")
    return str(status["containerID"]) if is_running else None


def exit_code(pod: Mapping[str, Any], container_id: str) -> int | None:
    """The exit code of this container of the pod; None until the kubelet has reported one."""
    status = _container_status(pod)
    for state in ("state", "lastState"):
        ended = status.get(state, {}).get("terminated", {})
        if ended.get("containerID") == container_id:
            return int(ended["exitCode"])
    return None


def is_ready(pod: Mapping[str, Any]) -> bool:
    """Whether Kubernetes sends clients to this pod."""
    if pod["metadata"].get("deletionTimestamp"):
        return False
    conditions = pod.get("status", {}).get("conditions", ())
    return any(item["type"] == "Ready" and item["status"] == "True" for item in conditions)
