"""Pods as a target, against a `kubectl` that keeps a small cluster in a file: who is struck, waited for, refused."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

import pytest

from chaos.interfaces import CAPABILITIES, ClusterOptions, FaultFailed
from chaos.kubectl import why_no_pods
from chaos.targets import pods
from chaos.targets.pods import POSSIBLE, PodTarget

pytestmark = pytest.mark.medium

KUBECTL = '''#!{python}
"""Answers as kubectl would, of three pods that come back when they are deleted."""
import json, pathlib, sys, time
state_path = pathlib.Path({state!r})
if "logs" in sys.argv:
    print("node_started", flush=True)
    time.sleep(60)
state = json.loads(state_path.read_text())
words = sys.argv[1:]
if words[0] == "--namespace":
    assert words[1] == "test", words
    words = words[2:]
state["calls"].append(words)
status = 0
if words[:2] == ["get", "namespace"]:
    if state["labels"] is None:
        print("Error from server (NotFound): namespaces not found", file=sys.stderr)
        status = 1
    else:
        print(json.dumps(dict(metadata=dict(labels=state["labels"]))))
elif words[:2] == ["get", "statefulset"]:
    template = dict(metadata=dict(name="data"))
    pods = dict(spec=dict(shareProcessNamespace=state["shares_processes"]))
    print(json.dumps(dict(spec=dict(replicas=3, serviceName="nodes", template=pods, volumeClaimTemplates=[template]))))
elif words[:2] == ["get", "service"]:
    print("service/" + words[2] if state["has_services"] else "")
elif words[:2] == ["get", "pod"]:
    pod = state["pods"][words[2]]
    pod["looks"] += 1
    ready = "True" if pod["looks"] > pod["ready_after"] else "False"
    container = dict(name="logcluster", containerID=pod["container"], state=dict(running={{}}), lastState=pod["last"])
    print(json.dumps(dict(metadata=dict(uid=pod["uid"]), status=dict(
        phase="Running", conditions=[dict(type="Ready", status=ready)], containerStatuses=[container]))))
elif words[:2] == ["delete", "pod"]:
    pod = state["pods"][words[2]]
    pod.update(uid=pod["uid"] + "+", container=pod["container"] + "+", last={{}}, looks=0, ready_after=2)
elif words[0] == "exec" and "kill -9" in words[-1]:
    pod = state["pods"][words[1]]
    last = dict(terminated=dict(containerID=pod["container"], exitCode=state["exit_code"]))
    pod.update(container=pod["container"] + "+", last=last, looks=0, ready_after=4)
    status = 137
elif words[0] == "exec" and words[-1] == "env":
    print("LOGCLUSTER_QUORUM_TRAILING_ENTRIES=0")
elif words[0] == "exec" and words[-3:] == ["ls", "-o", "json"]:
    print(json.dumps([dict(name=name) for name in state["topics"]]))
elif words[0] == "exec" and "delete" in words:
    state["topics"].remove(words[-2])
state_path.write_text(json.dumps(state))
sys.exit(status)
'''


class World:
    """The file behind the fake."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / "state.json"
        names = [f"logcluster-{ordinal}" for ordinal in range(3)]
        self._path.write_text(
            json.dumps(
                {
                    "labels": {"logcluster-chaos": "allowed"},
                    "pods": {
                        name: {"uid": f"{name}-a", "container": f"{name}-c", "last": {}, "looks": 0, "ready_after": 1}
                        for name in names
                    },
                    "shares_processes": True,
                    "has_services": True,
                    "exit_code": 137,
                    "topics": ["orders", "old"],
                    "calls": [],
                }
            )
        )
        program = directory / "bin" / "kubectl"
        program.parent.mkdir()
        program.write_text(KUBECTL.format(python=sys.executable, state=str(self._path)))
        program.chmod(0o755)

    def change(self, **facts: Any) -> None:
        self._path.write_text(json.dumps({**json.loads(self._path.read_text()), **facts}))

    def __getattr__(self, name: str) -> Any:
        return json.loads(self._path.read_text())[name]

    def deleted(self) -> list[list[str]]:
        return [call for call in self.calls if call[0] == "delete"]


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> World:
    made = World(tmp_path)
    monkeypatch.setenv("PATH", f"{tmp_path / 'bin'}:/usr/bin:/bin")
    monkeypatch.setenv("LOGCLUSTER_CHAOS_NAMESPACE", "test")
    monkeypatch.setattr(pods, "POLL_S", 0.01)
    return made


async def test_kills_alternate_between_restarting_the_container_and_replacing_the_pod(
    world: World, tmp_path: Path
) -> None:
    target = PodTarget()
    await target.start(ClusterOptions(), tmp_path / "run")
    try:
        assert world.topics == [], "the cluster is the suite's"
        assert target.bootstrap().startswith("logcluster-0.test.svc:7070,logcluster-1.test.svc:7070")
        await target.kill(1)
        assert not target.is_running(1) and target.is_running(0)
        with pytest.raises(FaultFailed, match="broker 1 is not running"):
            await target.kill(1)
        await target.start_broker(1)
        assert target.is_running(1)
        assert world.pods["logcluster-1"]["looks"] > 4, "ready, not only there"
        assert world.deleted() == []
        await target.kill(1)
        await target.start_broker(1)
        assert [call[:4] for call in world.deleted()] == [["delete", "pod", "logcluster-1", "--grace-period=1"]]
        with pytest.raises(FaultFailed, match="is already running"):
            await target.start_broker(1)
    finally:
        await target.stop()
    assert "node_started" in target.log_path(1).read_text()


async def test_a_stopped_broker_gets_its_grace_and_a_wiped_one_an_empty_disk(world: World, tmp_path: Path) -> None:
    target = PodTarget()
    await target.start(ClusterOptions(), tmp_path / "run")
    try:
        await target.terminate(0)
        assert world.deleted()[-1][:4] == ["delete", "pod", "logcluster-0", "--wait=true"]
        await target.start_broker(0, wait=False)
        with pytest.raises(FaultFailed, match="broker 2 is running"):
            await target.wipe(2)
        await target.kill(2)
        await target.wipe(2)
        assert world.deleted()[-2][:3] == ["delete", "persistentvolumeclaim", "data-logcluster-2"]
        assert world.deleted()[-1][:3] == ["delete", "pod", "logcluster-2"]
        await target.start_broker(2)
        assert world.pods["logcluster-2"]["uid"].endswith("+")
    finally:
        await target.stop()


async def test_a_broker_that_did_not_die_of_sigkill_invalidates_the_run(world: World, tmp_path: Path) -> None:
    world.change(exit_code=0, has_services=False)
    target = PodTarget()
    await target.start(ClusterOptions(settings={"quorum": {"trailing_entries": 0}}), tmp_path / "run")
    try:
        assert target.bootstrap().startswith("logcluster-0.nodes.test.svc:7070,")
        with pytest.raises(FaultFailed, match="exit code 0, not with 137"):
            await target.kill(0)
    finally:
        await target.stop()


async def test_only_where_it_is_allowed(world: World, tmp_path: Path) -> None:
    assert why_no_pods() == ""
    assert {item.name for item in PodTarget().preflight() if item.is_supported} == set(POSSIBLE)
    world.change(labels={})
    assert "kubectl label namespace test logcluster-chaos=allowed" in why_no_pods()
    told = PodTarget().preflight()
    assert [item.name for item in told] == list(CAPABILITIES) and not any(item.is_supported for item in told)
    with pytest.raises(FaultFailed, match="does not allow chaos"):
        await PodTarget().start(ClusterOptions(), tmp_path / "run")
    assert world.topics == ["orders", "old"], "nothing was touched"
    world.change(labels=None)
    assert "cannot read the namespace test" in why_no_pods()


async def test_another_deployment_than_asked_for_is_refused(world: World, tmp_path: Path) -> None:
    with pytest.raises(FaultFailed, match="needs 5 brokers, logcluster has 3"):
        await PodTarget().start(ClusterOptions(brokers=5), tmp_path / "run")
    with pytest.raises(FaultFailed, match="pods have no fault hooks"):
        await PodTarget().start(ClusterOptions(is_disk_lazy=True), tmp_path / "run")
    with pytest.raises(FaultFailed, match="environment: LOGCLUSTER_QUORUM_TRAILING_ENTRIES=7"):
        await PodTarget().start(ClusterOptions(settings={"quorum": {"trailing_entries": 7}}), tmp_path / "run")
    world.change(shares_processes=False)
    with pytest.raises(FaultFailed, match="shareProcessNamespace"):
        await PodTarget().start(ClusterOptions(), tmp_path / "run")
    assert world.topics == ["orders", "old"]
