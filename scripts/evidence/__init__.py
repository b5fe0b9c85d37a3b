"""What `scripts/test` runs beyond its fixed steps.

`changed` finds the tests of a change. For `--full` and `--campaign`, `plan` lists all parts, `share` draws those of
one commit, `execution` runs them, `ledger` records their results, and `summary` reports them.
"""
