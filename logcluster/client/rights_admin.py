"""The import path that 0.2.0 had for `logcluster.client.admin.rights`; kept for its programs."""

from logcluster.client.admin.cluster import Admin
from logcluster.client.admin.rights import *  # noqa: F403

RightsAdmin = Admin
"""In 0.2.0, the base class of `Admin` that had the methods for users, ACLs, quotas and certificates."""
