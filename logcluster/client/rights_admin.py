"""The import path that 0.2.0 had for `logcluster.client.admin.rights`; kept for its programs."""

from logcluster.client.admin.rights import *  # noqa: F403
