"""One S3 service for the tests of tiered storage."""

import pytest
from support.s3 import use_dummy_keys

from chaos.object_store import FaultProxy, seaweedfs


@pytest.fixture(scope="session")
def s3_endpoint(tmp_path_factory):
    with seaweedfs(tmp_path_factory.mktemp("s3"), "tiered") as endpoint:
        yield endpoint


@pytest.fixture
def proxy(s3_endpoint, monkeypatch):
    with FaultProxy(s3_endpoint) as running:
        use_dummy_keys(monkeypatch, running.endpoint)
        yield running
