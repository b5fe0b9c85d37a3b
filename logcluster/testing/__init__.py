"""Clusters for tests. They require `pip install 'logcluster[testing]'`.

`InProcessCluster` runs three brokers inside the test's process, with a clock that the test can advance. pytest provides
one as the fixture `logcluster_cluster`.

```python
def test_retry(logcluster_cluster):
    ...
    assert logcluster_cluster.run_jobs(confirm, topic="orders", group="mailers").failed
    logcluster_cluster.clock.advance(hours=1)
    assert logcluster_cluster.run_jobs(confirm, topic="orders", group="mailers").succeeded
```

`Cluster` runs brokers as separate processes with real files. `Cluster.sync` creates one with blocking methods.

```python
async with Cluster(brokers=3) as cluster:
    async with cluster.client() as client:
        await client.admin.create_topic("orders", partitions=6, replication_factor=3)
    await cluster.kill(await cluster.leader_of("orders", 0))
```
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from logcluster.testing.clock import ClusterClock
    from logcluster.testing.deliveries import FakeDelivery
    from logcluster.testing.devcluster.layout import NodePlan, NodePorts
    from logcluster.testing.devcluster.processes import ProcessState
    from logcluster.testing.failures import BrokerFailed
    from logcluster.testing.in_process import InProcessCluster
    from logcluster.testing.jobs import JobResult, JobResults
    from logcluster.testing.processes import STOP_TIMEOUT_MS as STOP_TIMEOUT_MS, Cluster, SyncCluster

__all__ = [
    "BrokerFailed",
    "Cluster",
    "ClusterClock",
    "FakeDelivery",
    "InProcessCluster",
    "JobResult",
    "JobResults",
    "NodePlan",
    "NodePorts",
    "ProcessState",
    "SyncCluster",
]

# Each name is imported on first use, because every run of pytest imports this package for the plugin.
_MODULES = {
    "BrokerFailed": "failures",
    "Cluster": "processes",
    "ClusterClock": "clock",
    "FakeDelivery": "deliveries",
    "InProcessCluster": "in_process",
    "JobResult": "jobs",
    "JobResults": "jobs",
    "NodePlan": "processes",
    "NodePorts": "processes",
    "ProcessState": "processes",
    "STOP_TIMEOUT_MS": "processes",
    "SyncCluster": "processes",
}

if not TYPE_CHECKING:

    def __getattr__(name: str) -> Any:
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        value = globals()[name] = getattr(importlib.import_module(f"{__name__}.{_MODULES[name]}"), name)
        return value


def __dir__() -> list[str]:
    return sorted({*globals(), *_MODULES})
