"""The rules and formats of the Amazon SQS API."""
