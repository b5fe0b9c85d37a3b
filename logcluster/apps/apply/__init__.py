"""Makes topics, users, ACLs, quotas and queue policies match a file; see docs/reference/apply.md.

`reading` turns the file into a tree with line numbers, and `validation` turns that into a `Spec`. `planning` compares
it with the `State` that `inspection` reads from the cluster. `execution` checks the changes and makes them. Only those
last two do I/O.
"""
