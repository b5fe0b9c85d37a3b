"""The import path that 0.2.0 had for `logcluster.client.admin.descriptions`; kept for its programs."""

from logcluster.client.admin.descriptions import *  # noqa: F403
