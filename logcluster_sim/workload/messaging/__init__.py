"""Clients of MessagingService, which reach the cluster through one address."""
