"""The deterministic simulator: runs whole nodes and real clients in virtual time from one seed.

See docs/development/simulator.md. Start reading at `run`, which takes one run from its seed to its verdict.

    event_loop, process, clock    virtual time; processes that are killed without running any cleanup
    stores, loopback              slow disks (see `logcluster.testing.simulated_disk`); links that are cut or reset
    simulated_node, world         machines that run production nodes, and the whole cluster
    workload                      the clients, and the history that they record
    faults                        injected failures, within the limits of the guarantees
    invariants                    conditions that must hold in the nodes after every event
    scenarios, regressions        scripted bugs of other systems; seeds that once failed
    ablations                     safeguards that can be disabled, to prove that their absence is detected
    campaign, worker, report      many seeds on many CPUs; `shrink` minimizes the fault plan of a failure
    cores                         simulators of only Raft and only replication
    recording, check              client calls that record a history, and its checker; the chaos suite shares both
    cli                           the commands of `logcluster sim`
"""
