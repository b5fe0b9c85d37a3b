"""The pure cores keep every promise under seeded faults, and each safeguard, taken away, is missed."""

from __future__ import annotations

import os
import subprocess
import sys
from collections import Counter
from collections.abc import Callable

import pytest

from logcluster_sim.cores import CoreResult, run_raft_seed, run_replication_seed
from logcluster_sim.cores.raft_checks import RAFT_FINDINGS
from logcluster_sim.cores.raft_options import RaftOptions
from logcluster_sim.cores.raft_seeds import RAFT_ABLATIONS, RAFT_PROBES
from logcluster_sim.cores.replication_ablations import ABLATION_WEATHER, REPLICATION_ABLATIONS
from logcluster_sim.cores.replication_checks import REPLICATION_FINDINGS
from logcluster_sim.cores.replication_options import ReplicationOptions
from logcluster_sim.cores.replication_seeds import REPLICATION_PROBES

CHUNK = 25
RAFT_CHUNKS = 40
REPLICATION_CHUNKS = 20
ABLATION_SEEDS_MAX = 1_000
FIRST_SEEDS = {"leader-epoch-check": 1834, "broker-epoch-in-join": 324, "disk-identity": 263, "epoch-in-reply": 88}
"""Where the search starts for ablations that few seeds reveal."""

HARSH = RaftOptions(
    mood="harsh",
    crash=0.06,
    drop=0.15,
    duplicate=0.1,
    cut=0.04,
    crash_on_commit=0.05,
    crash_on_election=0.1,
    crash_on_vote=0.05,
    delay_ms_max=15,
)
REGRESSIONS_RAFT = (292, 344, 345, 457, 777, 1403)
"""Once failed: a leader that removed itself (292, 344, 345), an append that overtook another (1403); the others were
the simulator's own mistakes."""


SELDOM = {
    "core.replication.outdated_leader_began",
    "core.replication.producer_began_anew",
    "core.replication.unclean_election_lost_records",
    "replication.follower.restarted_at_leader_start",
    "replication.follower.unused_epoch_dropped",
    "replication.isr.join_refused",
    "replication.isr.newcomer_in_doubt",
    "replication.isr.waits_for_metadata",
    "storage.log.begins_inside_batch",
}
"""Reached once in some hundred seeds; a test does not wait for them."""


def require_passed(result: CoreResult) -> None:
    assert result.passed, result.describe()


def chunks(count: int) -> list[object]:
    """The first fifth runs by default."""
    return [chunk if chunk < count // 5 else pytest.param(chunk, marks=pytest.mark.long) for chunk in range(count)]


@pytest.mark.parametrize("chunk", chunks(RAFT_CHUNKS))
def test_raft_keeps_its_promises(chunk: int) -> None:
    for seed in range(chunk * CHUNK, (chunk + 1) * CHUNK):
        require_passed(run_raft_seed(seed))


@pytest.mark.parametrize("chunk", chunks(REPLICATION_CHUNKS))
def test_replication_keeps_its_promises(chunk: int) -> None:
    for seed in range(chunk * CHUNK, (chunk + 1) * CHUNK):
        require_passed(run_replication_seed(seed))


@pytest.mark.medium
@pytest.mark.parametrize(
    "seeds", [range(15), pytest.param(range(15, 300), marks=pytest.mark.long)], ids=["few", "many"]
)
def test_replication_keeps_its_promises_during_moves(seeds: range) -> None:
    reached: Counter[str] = Counter()
    for seed in seeds:
        result = run_replication_seed(seed, moves=True)
        require_passed(result)
        reached.update(result.probes)
    assert all(
        reached[f"controller.move.{what}"] for what in ("completed", "canceled", "drop_refused", "leader_removed")
    )


@pytest.mark.parametrize("seed", REGRESSIONS_RAFT)
def test_raft_seeds_that_once_failed(seed: int) -> None:
    require_passed(run_raft_seed(seed))


@pytest.mark.medium
@pytest.mark.parametrize(
    "options",
    [
        pytest.param(HARSH, id="three-voters"),
        pytest.param(
            RaftOptions(mood="members", spare_count=2, membership=0.1, crash=0.03, cut=0.04, drop=0.05), id="members"
        ),
        pytest.param(
            RaftOptions(mood="five", voter_count=5, crash=0.06, drop=0.15, cut=0.04, duration_ms=900), id="five-voters"
        ),
        pytest.param(RaftOptions(mood="calm", snapshot=0.0, transfer=0.0), id="nothing-goes-wrong"),
    ],
)
def test_raft_keeps_its_promises_in_a_chosen_weather(options: RaftOptions) -> None:
    for seed in range(30):
        require_passed(run_raft_seed(seed, options=options))


def first_seed(
    run: Callable[..., CoreResult], ablation: str, finding: str, *, options: ReplicationOptions | None = None
) -> int | None:
    first = FIRST_SEEDS.get(ablation, 0)
    for seed in range(first, first + ABLATION_SEEDS_MAX):
        result = run(seed, ablations=frozenset({ablation}), options=options)
        if any(name == finding for name, _ in result.findings):
            return seed
    return None


@pytest.mark.parametrize(("ablation", "finding"), RAFT_ABLATIONS.items())
def test_a_safeguard_of_the_quorum_is_missed(ablation: str, finding: str) -> None:
    assert first_seed(run_raft_seed, ablation, finding) is not None


@pytest.mark.medium
@pytest.mark.parametrize(("ablation", "finding"), REPLICATION_ABLATIONS.items())
def test_a_safeguard_of_replication_is_missed(ablation: str, finding: str) -> None:
    options = ABLATION_WEATHER.get(ablation)
    assert first_seed(run_replication_seed, ablation, finding, options=options) is not None


def test_patches_are_taken_back() -> None:
    before = run_replication_seed(3)
    for ablation in REPLICATION_ABLATIONS:
        run_replication_seed(3, ablations=frozenset({ablation}))
    assert run_replication_seed(3) == before
    with pytest.raises(ValueError, match="no-such-thing"):
        run_replication_seed(3, ablations=frozenset({"no-such-thing"}))


@pytest.mark.parametrize("run", [run_raft_seed, run_replication_seed])
def test_a_seed_is_a_pure_function(run: Callable[..., CoreResult]) -> None:
    first = [run(seed) for seed in range(8)]
    assert [run(seed) for seed in range(8)] == first
    assert len({result.trace_hash for result in first}) == 8
    transcript: list[str] = []
    assert run(5, transcript=transcript) == first[5]
    assert len(transcript) >= first[5].steps


@pytest.mark.medium
@pytest.mark.parametrize("hash_seed", ["1", "4242"])
def test_a_seed_runs_the_same_in_another_interpreter(hash_seed: str) -> None:
    program = (
        "from logcluster_sim.cores import run_raft_seed, run_replication_seed\n"
        "for seed in range(4):\n"
        "    print(run_raft_seed(seed).trace_hash, run_replication_seed(seed).trace_hash)\n"
        "print(run_raft_seed(9, ablations=frozenset({'vote-persistence'})).trace_hash)\n"
    )
    environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, env=environment, check=True, timeout=50
    )
    here = [f"{run_raft_seed(seed).trace_hash} {run_replication_seed(seed).trace_hash}" for seed in range(4)]
    here.append(run_raft_seed(9, ablations=frozenset({"vote-persistence"})).trace_hash)
    assert done.stdout.split("\n")[:-1] == here


@pytest.mark.parametrize(
    ("run", "expected"), [(run_raft_seed, RAFT_PROBES), (run_replication_seed, REPLICATION_PROBES)]
)
@pytest.mark.long
def test_rare_states_are_reached(run: Callable[..., CoreResult], expected: tuple[str, ...]) -> None:
    counts: Counter[str] = Counter()
    wanted = [name for name in expected if name not in SELDOM]
    for seed in range(500):
        counts.update(run(seed).probes)
        if all(counts[name] for name in wanted):
            break
    assert not [name for name in wanted if not counts[name]]


@pytest.mark.long
def test_findings_have_names_from_the_vocabulary() -> None:
    """What the ablations bring to light; the rest of the vocabulary is tested by hand in `test_core_checks`."""
    found: set[str] = set()
    for ablation in ("vote-persistence", "log-freshness", "append-durability", "resigned-restart"):
        for seed in range(15):
            found |= {name for name, _ in run_raft_seed(seed, ablations=frozenset({ablation})).findings}
    assert found <= set(RAFT_FINDINGS)
    assert set(RAFT_FINDINGS) - found <= {"apply-order", "term-regressed", "commit-regressed"}
    found = set()
    for ablation in ("truncation-by-epoch", "flush-before-ack", "sequence-check", "doubt-until-newer-epoch"):
        for seed in range(25):
            options = ABLATION_WEATHER.get(ablation)
            result = run_replication_seed(seed, ablations=frozenset({ablation}), options=options)
            found |= {name for name, _ in result.findings}
    for ablation in ("cancel-keeps-eligible", "min-in-sync-freeze"):
        for seed in range(6):
            options = ABLATION_WEATHER["cancel-keeps-eligible"]
            result = run_replication_seed(seed, ablations=frozenset({ablation}), options=options)
            found |= {name for name, _ in result.findings}
    assert found <= set(REPLICATION_FINDINGS)
    assert set(REPLICATION_FINDINGS) - found <= {
        "core-invariant",
        "high-watermark-regressed",
        "producer-state",
        "reordered",
        "report-ahead",
        "two-leaders",
    }
