"""The decisions of `scale.sh` and `smoke.sh`, with a scripted kubectl. `tests/e2e/kubernetes` runs them for real."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest
from support.cluster.pod_support import K8S

KUBECTL = """#!/bin/sh
shift 2
printf '%s\\n' "$*" >> "$CALLS"
next() { echo x >> "$CALLS.$1"; wc -l < "$CALLS.$1"; }
case "$*" in
  *"${FAILS:-nothing fails}"*) exit 1 ;;
  *'{.spec.replicas}') echo "${REPLICAS:-3}" ;;
  *'{.metadata.generation}') echo 7 ;;
  *'/component}') echo "${COMPONENT:-broker}" ;;
  *'release-name}') echo "${RELEASE:-}" ;;
  *'{range .spec.template.spec.containers'*) printf '%s\\n' ${CONTAINERS:-logcluster} ;;
  *'partition ls'*) echo '"leader": 1000,' ;;
  *'broker describe'*) echo "\\"pid\\": ${PID:-14}," ;;
  *'topic describe'*) echo '"leader": 1000,'; echo "\\"high_watermark\\": $(($(next offset) * ${GROWTH:-1}))" ;;
  *'.restartCount}') echo $(($(next restarts) * ${RESTARTS:-1})) ;;
  *'.exitCode}') echo "${EXIT_CODE:-137}" ;;
  *'logcluster produce'*) cat > "$CALLS.records" ;;
  *'logcluster consume'*) sed "${DAMAGE:-}" "$CALLS.records" ;;
esac
"""


def run(tmp_path: Path, script: str, *arguments: str, **cluster: str) -> tuple[int, str, list[str]]:
    """Return the script's exit code, its output and its calls of kubectl."""
    kubectl, calls = tmp_path / "kubectl", tmp_path / "calls"
    kubectl.write_text(KUBECTL)
    kubectl.chmod(0o755)
    calls.touch()
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "CALLS": str(calls), "SMOKE_RECORDS": "30", **cluster}
    done = subprocess.run([K8S / script, *arguments], env=environment, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout + done.stderr, calls.read_text().splitlines()


def changes(calls: list[str]) -> list[str]:
    return [call for call in calls if not call.startswith(("get ", "rollout "))]


def test_scaling_up_waits_for_every_broker_of_every_pod(tmp_path: Path) -> None:
    code, output, calls = run(tmp_path, "scale.sh", "5", CONTAINERS="logcluster logcluster-1 sidecar")
    assert code == 0, output
    assert changes(calls) == [
        'patch statefulset logcluster --type merge -p {"spec": {"replicas": 5}}',
        "exec logcluster-0 -c logcluster -- logcluster cluster wait --brokers 10 --timeout 5m",
    ]


def test_scaling_down_decommissions_then_approves_then_removes(tmp_path: Path) -> None:
    code, output, calls = run(tmp_path, "scale.sh", "3", "streams", "orders", REPLICAS="4")
    assert code == 0, output
    assert changes(calls)[:4] == [
        "exec orders-0 -c logcluster -- logcluster kubernetes shrink --brokers 3 --timeout 24h",
        "annotate statefulset orders --overwrite logcluster.io/approved-shrink=7:3",
        'patch statefulset orders --type merge -p {"spec": {"replicas": 3}}',
        "delete service orders-3 orders-3-external --ignore-not-found --wait=false",
    ]


def test_a_failed_decommission_keeps_the_pods(tmp_path: Path) -> None:
    code, output, calls = run(tmp_path, "scale.sh", "2", FAILS="kubernetes shrink")
    assert code == 1
    assert "keeps its 3 pods" in output
    assert len(changes(calls)) == 1


def test_a_refused_shrink_keeps_the_services(tmp_path: Path) -> None:
    code, output, calls = run(tmp_path, "scale.sh", "2", FAILS="patch statefulset")
    assert code == 1
    assert "Run this script again" in output
    assert not any(call.startswith("delete") for call in calls)


@pytest.mark.parametrize(
    ("count", "cluster", "exit_code", "message"),
    [
        ("x", {}, 2, "must be a number"),
        ("0", {}, 2, "must be a number"),
        ("", {}, 2, "usage"),
        ("3", {}, 0, "already 3"),
        ("5", {"COMPONENT": "controller"}, 1, "does not change the voters"),
        ("5", {"RELEASE": "orders"}, 1, "helm upgrade orders CHART --namespace logcluster"),
    ],
)
def test_scaling_changes_nothing(
    tmp_path: Path, count: str, cluster: dict[str, str], exit_code: int, message: str
) -> None:
    code, output, calls = run(tmp_path, "scale.sh", count, **cluster)
    assert (code, changes(calls)) == (exit_code, [])
    assert message in output


def test_the_smoke_test_kills_the_container_of_the_leader_and_writes_from_another_pod(tmp_path: Path) -> None:
    code, output, calls = run(tmp_path, "smoke.sh", "streams", "orders")
    assert code == 0, output
    assert "exec orders-0 -c logcluster-1 -- sh -c kill -9 14" in calls
    assert any(call.startswith("exec -i orders-1 -c logcluster -- logcluster produce") for call in calls)
    assert "topic delete" in calls[-1]


@pytest.mark.parametrize(
    ("cluster", "message", "kills"),
    [
        ({"PID": "1"}, "shareProcessNamespace", False),
        ({"GROWTH": "0"}, "for the first records", False),
        ({"RESTARTS": "0"}, "to restart", True),
        ({"EXIT_CODE": "0"}, "exit code 0, not 137", True),
        ({"DAMAGE": "5d"}, "< record-4", True),
        ({"DAMAGE": "5p"}, "> record-4", True),
    ],
)
def test_a_smoke_test_that_fails_says_why_and_deletes_its_topic(
    tmp_path: Path, cluster: dict[str, str], message: str, kills: bool
) -> None:
    code, output, calls = run(tmp_path, "smoke.sh", SMOKE_TIMEOUT_SECONDS="0", **cluster)
    assert code == 1
    assert message in output
    assert any("kill -9" in call for call in calls) == kills
    assert "topic delete" in calls[-1]


def test_the_smoke_test_deletes_no_topic_that_it_did_not_create(tmp_path: Path) -> None:
    code, _, calls = run(tmp_path, "smoke.sh", FAILS="topic create")
    assert code == 1
    assert not any("topic delete" in call for call in calls)
