"""The balancer of the active controller: it gathers sizes, runs the planner, starts moves and replaces voters."""
