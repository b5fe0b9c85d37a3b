"""Tests on a real kubelet. `scripts/test-kubelet` starts the node, builds the images and runs them."""

from __future__ import annotations

import sys

import pytest
from support.kubelet.one_node import ROOT, OneNode

sys.path.append(str(ROOT / "tests/e2e"))  # for manual_runner


@pytest.fixture(scope="session")
def node() -> OneNode:
    if (found := OneNode.find()) is None:
        pytest.skip("needs the node of scripts/one-node; run scripts/test-kubelet")
    return found
