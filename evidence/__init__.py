"""`scripts/test --full`: every test of the project, in parts that can be run on different days and machines.

`plan` lists the parts, `execution` runs them, `ledger` records their results, and `summary` reports them.
"""
