"""The ports through which the SQS and MNS APIs reach the broker, and the move tasks of cloud queues."""
