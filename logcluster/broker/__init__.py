"""Carries out the decisions of `core` on disk and over the network. A write starts in `requests.produce`.

Two notations occur throughout the server. P1, P2 and so on are the guarantees in docs/promises.md. A comment that
starts with "ablation NAME:" is a mutation test: it says how the simulator may break the next line, to prove that a test
notices. It has no effect in production.
"""
