"""A node's Prometheus metrics: names, sources and exposition. Each protocol adds its own sources.

Components keep plain integer counters and report durations to optional observers; no code below this package depends on
Prometheus. The `*_sources` modules read values at scrape time. Values that must be measured as they occur use objects
that are bound once per method (`requests`, `histogram`). `catalogue` defines every metric.
"""
