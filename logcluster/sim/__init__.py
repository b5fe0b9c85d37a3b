"""The deterministic simulator: whole nodes and real clients on virtual time, all from one seed
(docs/development/testing.md).

Begin with `run`, one run from its seed to its verdict.

    event_loop, process, clock    virtual time; processes that are killed without running any cleanup
    disk, stores, loopback        disks that forget what was not synced; links that are slow, cut and reset
    simulated_node, world         machines with nodes of the product on them, and all of these together
    workload                      what clients do, and what they write into the history
    faults                        what goes wrong, within the promises
    invariants                    what must hold in the nodes after every event
    scenarios, regressions        scripted bugs of other systems; seeds that failed once
    ablations                     safeguards that can be taken away, to see that their loss is noticed
    campaign, worker, report      many seeds on many processors; `shrink` makes the plan of a failure small
    cores                         the decisions of Raft and replication alone
"""
