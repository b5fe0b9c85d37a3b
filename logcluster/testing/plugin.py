"""The pytest plugin. Every run of pytest loads it, so it imports the cluster only when a test uses the fixture."""

from __future__ import annotations

import sys
from collections.abc import Generator, Iterator, Mapping
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from logcluster.testing.in_process import InProcessCluster

_CLUSTER: pytest.StashKey[InProcessCluster] = pytest.StashKey()
_OPTIONS = ("settings", "kafka", "amqp", "mqtt", "sqs", "grpc", "registry")


def _keep_compiled_modules() -> None:
    """pytest would compile every module of a plugin's distribution again, which takes seconds in each fresh install.

    There is no public way to decline. If pytest keeps the names elsewhere, only that time is lost.
    """
    for finder in sys.meta_path:
        names = getattr(finder, "_must_rewrite", None)
        if isinstance(names, set):
            names -= {name for name in names if name.partition(".")[0] == "logcluster"}


_keep_compiled_modules()


def pytest_configure(config: pytest.Config) -> None:
    """Register the marker."""
    config.addinivalue_line("markers", f"logcluster({', '.join(_OPTIONS)}): options of the fixture logcluster_cluster")


@pytest.fixture
def logcluster_options() -> Mapping[str, Any]:
    """The arguments of `InProcessCluster` for `logcluster_cluster`. Override this fixture to change them."""
    return {}


@pytest.fixture
def logcluster_cluster(
    request: pytest.FixtureRequest, logcluster_options: Mapping[str, Any]
) -> Iterator[InProcessCluster]:
    """A fresh three-broker cluster in this process, which `logcluster.connect()` reaches by default.

    Args:
        request: The test, whose `logcluster` markers override the options.
        logcluster_options: The fixture with the arguments of `InProcessCluster`.
    """
    from logcluster.testing.in_process import InProcessCluster

    options = dict(logcluster_options)
    for marker in reversed(list(request.node.iter_markers("logcluster"))):
        if marker.args:
            pytest.fail(f"the marker logcluster takes only keyword arguments: {', '.join(_OPTIONS)}", pytrace=False)
        options = _merged(options, marker.kwargs)
    with InProcessCluster(**options) as cluster:
        request.node.stash[_CLUSTER] = cluster
        try:
            yield cluster
        finally:
            del request.node.stash[_CLUSTER]


def _merged(general: Mapping[str, Any], specific: Mapping[str, Any]) -> dict[str, Any]:
    merged = dict(general)
    for key, value in specific.items():
        is_nested = isinstance(value, Mapping) and isinstance(merged.get(key), Mapping)
        merged[key] = _merged(merged[key], value) if is_nested else value
    return merged


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    """Fail a test during which a broker has failed, and add the brokers' log to the report of a failed test."""
    cluster = item.stash.get(_CLUSTER, None)
    if cluster is None:
        return (yield)
    try:
        try:
            return (yield)
        finally:
            cluster.raise_failure()
    except BaseException:
        item.add_report_section("call", "broker log", _last_lines(cluster.logs()))
        raise


def _last_lines(text: str) -> str:
    return "\n".join(text.splitlines()[-20:])
