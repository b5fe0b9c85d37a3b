"""The import path that 0.2.0 had for `logcluster.client.admin.schedules`; kept for its programs."""

from logcluster.client.admin.schedules import *  # noqa: F403
