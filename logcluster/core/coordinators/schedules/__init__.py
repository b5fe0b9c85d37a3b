"""Scheduled records as pure decisions: what is stored, and what may be delivered."""
