"""The stored form of SQS and MNS messages, which clients also read, and the rules of move tasks."""
