"""Kafka's admin APIs: topics, configuration, ACLs, quotas, SCRAM users and descriptions of the cluster."""
