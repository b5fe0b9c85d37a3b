"""SQS clients that send real requests to the listeners, and the rules that judge what they saw."""
