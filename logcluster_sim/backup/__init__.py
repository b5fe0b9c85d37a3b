"""A backup that is taken beside the other workloads and their faults, and restored into a second cluster."""
