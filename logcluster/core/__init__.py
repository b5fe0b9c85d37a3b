"""The server's pure state machines. They take inputs and the time, return decisions, and do no I/O."""
