"""Simulators of single parts of a cluster, many times faster than the simulator of whole nodes.

`run_raft_seed` drives the pure Raft nodes without an event loop. `run_replication_seed` drives one partition: the
production `ReplicaManager` on simulated disks under the real controller, without quorum, RPC layer, coordinators or
clients. A run draws options from the seed, injects faults, and checks after every step. It ends with a fault-free
phase in which everything must converge within a time limit. Start reading at `result`, then `raft_seeds`.
"""

from logcluster_sim.cores.raft_seeds import run_raft_seed
from logcluster_sim.cores.replication_seeds import run_replication_seed
from logcluster_sim.cores.result import CoreResult

__all__ = ["CoreResult", "run_raft_seed", "run_replication_seed"]
