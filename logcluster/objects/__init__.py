"""Object stores: folders, and the buckets of cloud services."""
