"""The Amazon SQS API, in the JSON and the Query protocol."""
