"""Runs the active controller: `driver` commits the decisions of `core.controller`, `sessions` update brokers."""
