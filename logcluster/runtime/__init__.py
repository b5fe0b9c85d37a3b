"""Time, randomness, task scopes and blocking work. Other packages access them only through this one."""
