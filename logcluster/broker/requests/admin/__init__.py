"""Admin requests: changes to topics, brokers, the quorum, users, ACLs and quotas.

`topics`, `cluster` and `rights` define one `AdminOperation` for each change, and `catalog` indexes them.
`AdminRequests` runs any of them. ADR 34 has the steps for adding a call.
"""

from logcluster.broker.requests.admin.requests import AdminRequests, ConfigValue

__all__ = ["AdminRequests", "ConfigValue"]
