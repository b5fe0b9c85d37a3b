"""The checker of client histories, shared by the simulator and the chaos suite.

See docs/development/checking.md. Start reading at `history` (the format) and `checker` (the families of checks).

    build, readers, entries      index the events by partition in one pass
    log_*, cycles, nodes         checks of values, loss, order and service; of transactions; of nodes
    group_*                      consumer groups: committed offsets, owners, gaps
    mqtt_*, sqs_*                a book of what clients saw, its rules, and the checks of a history
    registry, report             the definition of a check, and the presentation of findings
"""
