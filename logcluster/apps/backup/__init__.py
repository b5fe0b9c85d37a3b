"""Backs up a running cluster to a folder or an S3 bucket, and restores it."""
