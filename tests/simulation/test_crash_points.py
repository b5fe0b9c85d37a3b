"""`logcluster sim crash-points`: a sample passes, missing safeguards are found, and failures replay exactly."""

from __future__ import annotations

import json
import re
import subprocess
import sys

import pytest

from logcluster import Producer
from logcluster.model import probes
from logcluster.testing.simulated_disk import SimulatedDisk
from logcluster_sim.ablations.marks import disabled
from logcluster_sim.crash_points.cases import CRASHES, Case, Shard
from logcluster_sim.crash_points.scripts import SCRIPTS
from logcluster_sim.crash_points.sweep import replay

OPERATIONS = {
    "bootstrap": ["store_write .*quorum", "make_dir "],
    "topics": [r"create .*\.topic", "remove_tree "],
    "retention": [r"sync .*\.snapshot", r"remove .*\.log\.deleted"],
    "compaction": [r"rename .*\.log\.tmp", "remove .*merg"],
    "groups": ["store_write (?!.*quorum)"],
}


def python(*arguments):
    return subprocess.run([sys.executable, *arguments], capture_output=True, text=True, check=False)


def crash_points(arguments, *, code=0):
    done = python("-m", "logcluster", "sim", "crash-points", "-j", "1", "-o", "json", *arguments.split())
    assert done.returncode == code, done.stdout + done.stderr
    return done.stderr if code == 2 else json.loads(done.stdout)


def operations_of(result):
    return [line for line in result["timeline"] if " s  #" in line]


def names_of(result):
    return {finding["name"] for finding in result["findings"]}


@pytest.mark.parametrize("script", SCRIPTS)
def test_a_script_does_what_it_describes_and_survives_a_crash(script):
    with probes.counting() as hits:
        result = replay(Case(script, 1))
    assert result["findings"] == []
    assert [name for name in SCRIPTS[script].reaches if not hits.get(name)] == []
    operations = operations_of(result)
    for pattern in OPERATIONS.get(script, ()):
        assert any(re.search(pattern, line) for line in operations), pattern
    middle = len(operations) // 2
    crashed = replay(Case(script, 1, middle, CRASHES[list(SCRIPTS).index(script) % len(CRASHES)]))
    assert (crashed["findings"], operations_of(crashed)) == ([], operations[:middle])


@pytest.mark.parametrize(("crash", "expected"), list(zip(CRASHES, [(1, 0), (0, 1), (0, 3), (1, 3)], strict=True)))
def test_each_crash_strikes_its_nodes(crash, expected):
    kinds = [line.split()[2] for line in replay(Case("produce", 1, 20, crash))["timeline"]]
    assert (kinds.count("crash"), kinds.count("power_loss")) == expected


def test_a_replica_may_lose_deleted_records_while_it_restarts_its_log():
    operations = operations_of(replay(Case("lagging-replica", 1)))
    (snapshot,) = [line for line in operations if re.search(r"write .*node-2.*0010\.snapshot\.tmp", line)][:1]
    number = int(re.search(r"#(\d+)", snapshot)[1])
    assert replay(Case("lagging-replica", 1, number, "kill"))["findings"] == []


@pytest.mark.medium
def test_a_shard_runs_the_cases_that_it_counts():
    arguments = "lagging-replica --seeds 1..1 --shard 2/300"
    result = crash_points(arguments)
    assert result["passed"]
    assert result["cases"] == crash_points(f"{arguments} --count")["cases"] > 0


@pytest.mark.medium
@pytest.mark.parametrize(
    "arguments",
    [
        "produce --ablate directory-sync",
        pytest.param("produce --ablate recovery-checksum", marks=pytest.mark.long),
    ],
)
def test_a_missing_safeguard_fails_a_case_that_replays_exactly(arguments):
    failure = crash_points(arguments, code=1)["failed"][0]
    assert Case.parse(failure["case"]).operation, "the damage must need a crash"
    assert "crash" not in names_of(failure)
    again = crash_points(failure["replay"].removeprefix("logcluster sim crash-points"), code=1)
    assert (again["trace_hash"], again["findings"]) == (failure["trace_hash"], failure["findings"])


def test_forgotten_producers_are_found():
    with disabled("producers-before-deletion"):
        last = len(operations_of(replay(Case("retention", 1))))
        assert names_of(replay(Case("retention", 1, last, "kill-then-power-loss"))) == {"producer-state-mismatch"}


def test_a_key_without_its_acknowledged_value_is_found(monkeypatch):
    send = Producer.send

    def send_no_tombstone(producer, topic, value, **options):
        return send(producer, topic, value or b"not deleted", **options)

    monkeypatch.setattr(Producer, "send", send_no_tombstone)
    assert names_of(replay(Case("compaction", 1))) == {"script-value-lost"}


def test_a_case_that_is_never_reached_does_not_pass():
    assert names_of(replay(Case("bootstrap", 1, 10**6, "kill"))) == {"off-script"}


@pytest.mark.medium
def test_a_child_that_dies_is_a_failure():
    done = python(
        "-c",
        "import os; from logcluster_sim.crash_points.sweep import *; Cluster.strike = lambda *_: os._exit(0);"
        "print(sweep('bootstrap', 1, Shard(1, 1), only_count=False, keep_going=False)['failed'][0]['case'])",
    )
    assert done.stdout == "bootstrap/1/1/kill\n", done.stderr


def test_every_case_is_in_one_shard_and_in_one_of_its_jobs():
    shards = [Shard(number, 3) for number in (1, 2, 3)]
    for case in (Case("produce", 1, operation, crash) for operation in range(1, 100) for crash in CRASHES):
        assert sum(shard.holds(case) for shard in shards) == 1
        for shard in shards:
            assert sum(part.holds(case) for part in shard.split(2)) == shard.holds(case)


def test_only_operations_that_change_the_disk_are_crash_points():
    disk, seen = SimulatedDisk(), []
    disk.before_change = lambda operation, _: seen.append(operation)
    for _ in range(2):
        disk.make_dir("/d")
        file = disk.open("/d/a", create=True)
        if not file.size():
            file.truncate(5)
        file.sync()
        disk.sync_dir("/d")
    file.truncate(5)
    file.write_at(0, b"x")
    disk.rename("/d/a", "/d/b")
    disk.remove("/d/b")
    disk.remove_tree("/d")
    assert seen == ["make_dir", "create", "resize", "sync", "sync_dir", "write", "rename", "remove", "remove_tree"]


@pytest.mark.parametrize("arguments", ["--shard 0/4", "--shard 5/4", "--case produce/1/2/x", "--case a/1 --count"])
def test_bad_arguments_are_refused(arguments):
    assert arguments.split()[0] in crash_points(arguments, code=2)


@pytest.mark.long
def test_the_default_plan_has_at_least_50000_cases():
    assert crash_points("--count")["cases"] >= 50_000
