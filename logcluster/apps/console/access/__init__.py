"""Who may use the console: the checks of every request, login sessions, and each user's connection to the cluster."""
