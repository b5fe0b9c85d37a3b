"""The import path that 0.2.0 had for `logcluster.client.admin.group_descriptions`; kept for its programs."""

from logcluster.client.admin.group_descriptions import *  # noqa: F403
