"""Runs with `--exhaustion`, in which disks stay full and nodes run out of open files."""

import errno

import pytest

from logcluster.storage import exhaustion
from logcluster_sim.faults.kinds import FaultKind
from logcluster_sim.faults.plan import Fault, Plan
from logcluster_sim.run import RunOptions, run_seed

pytestmark = pytest.mark.medium


def test_a_seed_with_exhaustion_passes() -> None:
    result = run_seed(RunOptions(seed=2, exhaustion=True))
    assert result.findings == ()
    assert result.probes["storage.space.less_room"]
    assert result.probes["storage.file_cache.out_of_descriptors"]


def test_a_queue_that_closes_while_loading_leaves_no_error_to_a_caller_that_gave_up() -> None:
    assert run_seed(RunOptions(seed=111, exhaustion=True, moves=True, sqs=True)).findings == ()


def test_a_node_that_stops_for_lack_of_files_fails_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(exhaustion.HINTS, errno.EMFILE)
    fault = Fault(200, FaultKind.FILE_LIMIT, ("all",), {"percent": 0}, 2_000)
    plan = Plan(faults=(fault,), duration_ms=2_500)
    result = run_seed(RunOptions(seed=2, plan=plan, exhaustion=True))
    assert result.findings[0].name == "stopped-by-exhaustion"
