"""The part of RabbitMQ's management API that tools use, served under `/api/`."""
