"""The ablations of the safeguards against deletions on one broker's word."""

from __future__ import annotations

import pytest
from support.sim.ablations_support import proves

from logcluster.sim.scenarios import SCENARIOS

pytestmark = pytest.mark.medium


def passes(name):
    return lambda: not SCENARIOS[name].run(ablated=False)


def test_retention_by_leader():
    proves("retention-by-leader", passes("follower-expires-first"))


def test_deletion_needs_controller():
    proves("deletion-needs-controller", passes("retention-raised-meanwhile"))


def test_cluster_time():
    proves("cluster-time", passes("leader-clock-jumps"))


def test_clocks_compared_at_start():
    proves("clocks-compared-at-start", passes("start-with-wrong-clock"))


def test_clock_jump_grace():
    proves("clock-jump-grace", passes("only-clock-jumps"))


def test_stamps_by_latest_clock():
    proves("stamps-by-latest-clock", passes("only-clock-corrected"))


def test_clock_checked_against_last_run():
    proves("clock-checked-against-last-run", passes("only-broker-starts-ahead"))


def test_start_marker():
    proves("start-marker", passes("first-segment-lost"))


def test_clean_stop_needs_all_logs():
    proves("clean-stop-needs-all-logs", passes("partition-directory-lost"))


def test_defaults_spare_queues():
    proves("defaults-spare-queues", passes("default-retention-lowered"))
