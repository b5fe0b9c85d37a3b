"""What a node reports about itself: its health, its statistics, its replicas and its view of the quorum."""
