"""The parts of a node that every protocol shares. `logcluster.component_list` gives their order."""
