"""SQS and MNS without I/O: requests, responses and signatures."""
