"""A node of a test or a demo that its parent has left alone already does not start."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from logcluster.testing.devcluster.processes import PARENT_PID_VARIABLE


def serve(parent_pid):
    command = [sys.executable, "-P", "-m", "logcluster", "serve", "--config", "/no/such/node.toml"]
    environment = {**os.environ, PARENT_PID_VARIABLE: str(parent_pid)}
    return subprocess.run([*command, "--exit-with-parent"], env=environment, capture_output=True)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells of parents")
def test_a_node_ends_at_once_when_its_parent_ended_before_it_could_ask_for_a_signal():
    assert serve(parent_pid=os.getpid()).returncode != 0, "it has read its configuration"
    assert serve(parent_pid=2**22 + 1).returncode == 0
