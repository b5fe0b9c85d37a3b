"""Faults of a simulated world: drawn from the seed, limited to the guarantees, injected and undone.

`plan` is the explicit list of timed faults, `swarm` draws a plan, `allowed_damage` tracks what may still be damaged,
and `injector` executes a plan. This package reads the world; the world does not depend on it.
"""
