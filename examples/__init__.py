"""Example programs for the logcluster client. scripts/demo runs `flights_demo`."""
