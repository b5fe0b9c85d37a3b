"""The client side of queues, in which many workers share partitions and settle each record individually."""
