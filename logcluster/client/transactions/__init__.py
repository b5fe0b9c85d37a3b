"""The client side of transactions, which commit records and offsets atomically."""
