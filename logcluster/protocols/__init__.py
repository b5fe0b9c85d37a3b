"""The five client protocols. Each translates its requests for the handlers in `broker.requests`."""
