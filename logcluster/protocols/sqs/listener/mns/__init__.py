"""The queue API of Alibaba Cloud MNS, which shares its port and its queues with SQS."""
