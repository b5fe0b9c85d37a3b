"""Client requests, independent of the protocol. ACLs, quotas, limits and auditing are applied here."""
