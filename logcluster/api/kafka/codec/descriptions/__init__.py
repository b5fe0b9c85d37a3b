"""Message schemas that kafka-python lacks, in its own format; see `codec.messages`."""
