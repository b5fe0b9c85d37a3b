"""The import path that 0.2.0 had for `logcluster.client.admin.lag`; kept for its programs."""

from logcluster.client.admin.lag import *  # noqa: F403
