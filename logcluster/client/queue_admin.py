"""The import path that 0.2.0 had for `logcluster.client.admin.queues`; kept for its programs."""

from logcluster.client.admin.queues import *  # noqa: F403
