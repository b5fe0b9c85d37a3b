"""The data service: its unary calls, and the gRPC streams that carry them."""
