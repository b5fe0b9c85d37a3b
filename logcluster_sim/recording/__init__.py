"""Calls of the native client that record themselves in a history, for the simulator and the chaos suite.

Each harness decides when to make which call, and supplies a `voice.History`. How a call and its outcome are recorded
is decided here, because the checker's verdict depends on it. docs/development/checking.md describes the format.
"""
