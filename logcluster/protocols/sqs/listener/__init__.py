"""The HTTP listener for the SQS and MNS APIs."""
