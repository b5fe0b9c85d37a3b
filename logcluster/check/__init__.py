"""The checker of client histories: one implementation for the simulator and the chaos suite
(docs/development/checking.md).

Begin with `history`, the format, and `checker`, which names the families of checks.

    build, readers, entries      one pass over the events, into an index by partition
    log_*, cycles, nodes         checks of values, loss, order and service; of transactions; of nodes
    group_*                      consumer groups: committed offsets, owners, gaps
    registry, report             what a check is, and how its findings are shown
"""
