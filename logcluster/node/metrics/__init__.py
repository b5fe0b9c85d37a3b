"""A node's Prometheus metrics: names, sources, exposition and dashboards.

Components keep plain integer counters and report durations to optional observers; no code below this package depends on
Prometheus. The `*_sources` modules read values at scrape time. Values that must be measured as they occur use objects
that are bound once per method (`requests`, `histogram`). `catalogue` defines every metric.
"""
