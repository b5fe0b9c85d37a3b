"""Runs that once failed and must keep passing, one JSON file each. regressions.py reads and runs them."""

from logcluster_sim.regressions.regressions import Regression, load_regressions, run_regressions

__all__ = ["Regression", "load_regressions", "run_regressions"]
