"""Defines SQS and MNS queues, sends and receives their messages, and runs their move tasks."""
