"""`deploy/k8s/smoke.sh` on simulated pods: a stand-in for kubectl, everything behind it real."""

from __future__ import annotations

import asyncio
import json
import os
import sys
from pathlib import Path

import pytest
from kubelet_support import Machine
from support.cluster.pod_support import K8S, named, of_kind, pods_of, render
from typer.testing import CliRunner

import logcluster
from logcluster.cli.app import app

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(120)]

STUB = """#!{python}
import json, os, signal, subprocess, sys, time, urllib.request
words = sys.argv[3:]  # kubectl --namespace NAME ...
pods = json.load(open({state!r}))
if words[0] == "rollout":
    for pod in pods.values():
        while True:
            try:
                urllib.request.urlopen(f"http://{{pod['address']}}:7072/readyz", timeout=1)
                break
            except OSError:
                time.sleep(0.1)
elif words[0] == "exec":
    name = next(word for word in words[1:] if not word.startswith("-"))
    command = words[words.index("--") + 1:]
    environment = dict(pods[name]["environment"], LOGCLUSTER_BOOTSTRAP=pods[name]["address"] + ":7070")
    raise SystemExit(subprocess.call(command, env=environment))
elif words[:2] == ["delete", "pod"]:
    os.kill(pods[words[2]]["pid"], signal.SIGKILL)
    print("deleted", words[2])
else:
    raise SystemExit(f"unknown: {{words}}")
"""


async def keep_running(machine: Machine, state: Path) -> None:
    """What ends is started again, as by a StatefulSet, and the stand-in is told the new process."""
    while True:
        for found in machine.pods:
            if found.process is not None and found.process.poll() is not None:
                found.kill()
                await asyncio.sleep(1)
                found.start()
        known = {
            found.pod.name: {
                "address": found.address,
                "environment": found.environment,
                "pid": found.process.pid if found.process else 0,
            }
            for found in machine.pods
        }
        new = state.with_suffix(".new")
        new.write_text(json.dumps(known))
        new.replace(state)
        await asyncio.sleep(0.1)


@pytest.mark.long
async def test_the_script_for_a_real_cluster_passes_and_kills_a_leader(tmp_path: Path) -> None:
    assert CliRunner().invoke(app, ["generate", "k8s", str(tmp_path / "overlay")]).exit_code == 0
    objects = render(tmp_path / "overlay")
    pods = pods_of(objects, named(objects, "StatefulSet", "logcluster"))
    state = tmp_path / "pods.json"
    stub = tmp_path / "kubectl"
    stub.write_text(STUB.format(python=sys.executable, state=str(state)))
    stub.chmod(0o755)
    async with Machine(tmp_path / "pods", pods, min_ready_s=0) as machine:
        await machine.until_available(40)
        keeping = asyncio.ensure_future(keep_running(machine, state))
        try:
            while not state.exists():
                await asyncio.sleep(0.05)
            script = await asyncio.create_subprocess_exec(
                str(K8S / "smoke.sh"),
                env={**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}", "SMOKE_RECORDS": "500"},
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.STDOUT,
            )
            output, _ = await script.communicate()
            # Every pod has the cluster's secret, so there may be users.
            async with logcluster.connect(f"{machine.pods[0].address}:7070") as client:
                assert await client.admin.create_user("root", "a password")
        finally:
            keeping.cancel()
    said = output.decode()
    assert script.returncode == 0, said
    assert "deleted logcluster-" in said
    assert "ok: 500 records sent and read back, none lost or doubled" in said


@pytest.mark.long
async def test_a_cluster_with_separate_controllers_may_have_users(tmp_path: Path) -> None:
    written = CliRunner().invoke(app, ["generate", "k8s", str(tmp_path / "overlay"), "--controllers", "3"])
    assert written.exit_code == 0, written.output
    objects = render(tmp_path / "overlay")
    pods = [pod for found in of_kind(objects, "StatefulSet") for pod in pods_of(objects, found)]
    async with Machine(tmp_path / "pods", pods, min_ready_s=0) as machine:
        await machine.until_available(90)
        async with logcluster.connect(machine.bootstrap()) as client:
            assert await client.admin.create_user("root", "a password")
        async with logcluster.connect(machine.bootstrap(), user="root", password="a password") as client:
            await client.admin.create_topic("orders", partitions=1, replication_factor=3)
            async with client.producer() as producer:
                await producer.send("orders", b"x")
        # The hook that drains a broker comes in as a node.
        for last in {found.pod.labels["app.kubernetes.io/component"]: found for found in machine.pods}.values():
            await last.stop()
    assert machine.complaints == []
