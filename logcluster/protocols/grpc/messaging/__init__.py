"""Serves `MessagingService`: the broker that a client reaches does the routing and retrying on its behalf."""
