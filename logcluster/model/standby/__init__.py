"""Values of a standby cluster."""
