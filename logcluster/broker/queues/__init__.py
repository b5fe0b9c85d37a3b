"""Queues on partition leaders: worker sessions, the records that they hold, and their pending polls."""
