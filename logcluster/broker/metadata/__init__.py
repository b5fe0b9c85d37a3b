"""A broker's membership: its `session` with the controller, and the `loader` of its copy of the metadata."""
