"""The pytest side of `chaos.object_store`."""

import os

import pytest

from chaos.object_store import dummy_environment, why_no_seaweedfs

needs_weed = pytest.mark.skipif(bool(why_no_seaweedfs()), reason=why_no_seaweedfs())


def use_dummy_keys(monkeypatch, endpoint):
    """Make this process and its children use only the dummy keys, and only the given endpoint."""
    environment = dummy_environment(endpoint)
    for name in os.environ.keys() - environment.keys():
        monkeypatch.delenv(name)
    for name, value in environment.items() - os.environ.items():
        monkeypatch.setenv(name, value)
