"""Consumer groups on one broker. Requests enter through `host`, and `core/coordinators/groups` makes the decisions."""
