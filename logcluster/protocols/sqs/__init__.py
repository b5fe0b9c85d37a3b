"""The HTTP APIs of Amazon SQS and Alibaba Cloud MNS, over the same queues."""
