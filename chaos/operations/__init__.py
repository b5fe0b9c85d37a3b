"""What an operator does during a run, and the check of a backup that was taken meanwhile."""
