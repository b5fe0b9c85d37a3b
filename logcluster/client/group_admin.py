"""The import path that 0.2.0 had for `logcluster.client.admin.groups`; kept for its programs."""

from logcluster.client.admin.groups import *  # noqa: F403
