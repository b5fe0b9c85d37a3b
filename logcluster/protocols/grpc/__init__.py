"""The product's own protocol: one servicer for each public service in proto/, over gRPC and the lane."""
