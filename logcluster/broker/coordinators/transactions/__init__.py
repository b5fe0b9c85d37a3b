"""The transaction coordinator of one broker: its requests, and the delivery of outcomes to participants."""
