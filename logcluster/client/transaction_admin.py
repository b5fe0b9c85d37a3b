"""The import path that 0.2.0 had for `logcluster.client.admin.transactions`; kept for its programs."""

from logcluster.client.admin.transactions import *  # noqa: F403
