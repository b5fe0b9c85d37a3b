"""The clients of a simulated world: their operations, the history that they record, and the final reads."""

from logcluster.sim.workload.options import WorkloadOptions
from logcluster.sim.workload.workload import Workload

__all__ = ["Workload", "WorkloadOptions"]
