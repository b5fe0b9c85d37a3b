"""The clients of a simulated world: their operations, the history that they record, and the final reads."""

from logcluster_sim.workload.options import WorkloadOptions
from logcluster_sim.workload.workload import Workload

__all__ = ["Workload", "WorkloadOptions"]
