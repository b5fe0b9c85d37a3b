"""An operator's steps during a run, and the history that a restored cluster is judged by."""

import asyncio
import itertools
import json
from pathlib import Path
from types import SimpleNamespace

import pytest

from chaos.histories import check_history, merge
from chaos.interfaces import FaultFailed
from chaos.operations.restored import Backup, drained_values, inherited_history
from chaos.roles import ClusterState
from chaos.runner import Run
from chaos.scenario import AddBroker, Clients, Command, Decommission, Fault, Scenario, ScenarioError, Topic, load, parse
from chaos.workloads.recording import HistoryWriter
from logcluster_sim.check.history import write_history
from logcluster_sim.recording.voice import Voice


class Restore:
    """Writes the history of a source cluster, and judges what a restored cluster returns."""

    def __init__(self, directory):
        self.directory = directory
        self.now = itertools.count(1).__next__
        self.writer = HistoryWriter(directory / "original.jsonl", "writer", self.now)
        self.voice = Voice(self.writer)

    def send(self, offset, value):
        self.voice.ok(self.voice.invoke("send", ["a-0", None, value]), ["a-0", offset, value])

    def transact(self, *sends):
        begun = self.voice.invoke("txn", [["send", [key, None, value]] for key, _, value in sends])
        self.voice.ok(begun, [["send", list(send)] for send in sends])

    def commit(self, offset):
        self.voice.ok(self.voice.invoke("commit", {"a-0": offset}, group="g"), {"a-0": offset})

    def anomalies(self, backup, records, committed):
        self.writer.close()
        reader = HistoryWriter(self.directory / "restored.jsonl", "drain", self.now)
        voice = Voice(reader)
        voice.ok(voice.invoke("fetch_offsets", ["a-0"], group="g"), {"a-0": committed})
        drain = voice.invoke("drain", {})
        voice.ok(voice.invoke("assign", dict.fromkeys(records, "earliest"), drain=True), dict.fromkeys(records, 0))
        voice.ok(voice.invoke("poll", {}, drain=True), records)
        voice.ok(drain, {key: len(found) for key, found in records.items()})
        reader.close()
        restored = drained_values(merge([self.directory / "restored.jsonl"]))
        with (self.directory / "source.jsonl").open("w") as file:
            write_history(inherited_history(merge([self.directory / "original.jsonl"]), backup, restored), file)
        report = check_history(merge([self.directory / "source.jsonl", self.directory / "restored.jsonl"]))
        return {anomaly.name for anomaly in report.anomalies}


BEFORE, DURING, FIRST_HALF, AFTER = [0, "before"], [1, "during"], [2, "first half"], [3, "after"]
SECOND_HALF = [0, "second half"]


@pytest.mark.parametrize(
    ("first", "second", "committed", "expected"),
    [
        ([BEFORE], [], 1, None),
        ([BEFORE, DURING], [], 2, None),
        ([BEFORE, DURING, FIRST_HALF], [SECOND_HALF], 1, None),
        ([], [], 1, "unseen"),
        ([BEFORE, DURING, FIRST_HALF], [], 1, "torn-transaction"),
        ([BEFORE, [2, "during"]], [], 1, "duplicate"),
        ([BEFORE, DURING, FIRST_HALF, AFTER], [SECOND_HALF], 1, "phantom"),
        ([BEFORE], [], None, "commit-lost"),
        ([BEFORE], [], 4, "commit-phantom"),
    ],
)
def test_a_restore_must_lie_between_the_start_and_the_end_of_its_backup(tmp_path, first, second, committed, expected):
    source = Restore(tmp_path)
    source.send(*BEFORE)
    source.commit(1)
    began_ns = source.now()
    source.send(*DURING)
    source.commit(2)
    source.transact(("a-0", *FIRST_HALF), ("b-0", *SECOND_HALF))
    backup = Backup(Path("unused"), began_ns, source.now())
    source.send(*AFTER)
    source.commit(4)
    found = source.anomalies(backup, {"a-0": first, "b-0": second}, committed)
    assert expected in found if expected else not found


class Cluster:
    """A target and its clients, which record what is done to them."""

    is_slow = False
    crashes = ()

    def __init__(self, failing=""):
        self.calls = []
        self.failing = failing

    async def add(self, *_): ...

    def not_started(self):
        return []

    def note_crashes(self): ...

    async def add_broker(self):
        self.calls.append("add")
        return 3

    async def retire(self, broker_id):
        self.calls.append(f"retire {broker_id}")

    async def run_command(self, *words, **_):
        self.calls.append(" ".join(words))
        if self.failing in words:
            raise FaultFailed("no room")
        return 1


async def operate(directory, cluster):
    steps = [AddBroker(after_s=0), Command(after_s=0, words=["rebalance"]), Decommission(after_s=0, broker=0)]
    scenario = Scenario(
        name="growing",
        description="the fault is due only after the last operation",
        duration_s=3_600,
        topics={"orders": Topic()},
        clients=[Clients(workload="append")],
        faults=[Fault(kind="kill", at_s=3_000)],
        operations=steps,
    )
    run = Run(scenario, cluster, directory, seed=1)
    async with asyncio.timeout(60):
        await run._load(SimpleNamespace(state=ClusterState(broker_ids=[0], running=[0])), cluster)
    lines = map(json.loads, run.files.faults.read_text().splitlines())
    return [(line["kind"], line["phase"]) for line in lines if line["phase"] != "begin"]


async def test_operations_run_in_order_and_end_the_load(tmp_path):
    cluster = Cluster()
    assert await operate(tmp_path, cluster) == [("add-broker", "end"), ("command", "end"), ("decommission", "end")]
    assert cluster.calls == ["add", "rebalance", "broker decommission 0 --wait", "retire 0"]


async def test_a_failed_operation_is_recorded_and_skips_the_rest(tmp_path):
    cluster = Cluster(failing="rebalance")
    assert await operate(tmp_path, cluster) == [("add-broker", "end"), ("command", "failed")]
    assert cluster.calls == ["add", "rebalance"]


def test_an_unknown_operation_is_refused():
    with pytest.raises(ScenarioError, match="operations"):
        parse('name = "a"\ndescription = "b"\n[[operations]]\nkind = "explode"', where="here")


def test_the_restored_cluster_must_pass_the_same_proofs():
    scenario = load("backup-restore")
    restored = scenario.after_restore()
    assert (restored.brokers, restored.faults, restored.operations) == (2, [], [])
    assert restored.proofs == scenario.proofs != []


def test_faults_of_a_standby_require_one():
    with pytest.raises(ScenarioError, match="standby_brokers"):
        parse('name = "a"\ndescription = "b"\n[[faults]]\nkind = "standby-kill"', where="here")


async def test_a_standby_is_refused_on_a_target_that_it_cannot_reach(tmp_path):
    run = Run(load("standby"), SimpleNamespace(name="pods", preflight=list), tmp_path, seed=1)
    with pytest.raises(FaultFailed, match="requires --target processes"):
        await run.execute()
