"""Keeps a second cluster up to date at the same offsets, and promotes it. See docs/protocol/standby.md."""

from logcluster.apps.standby.cluster_source import ClusterSource
from logcluster.apps.standby.following import follow
from logcluster.apps.standby.promoting import promote
from logcluster.apps.standby.source import Source
from logcluster.apps.standby.status import read_status
from logcluster.apps.standby.values import FollowOptions, Problem, Promotion, Status, TopicStatus

__all__ = [
    "ClusterSource",
    "FollowOptions",
    "Problem",
    "Promotion",
    "Source",
    "Status",
    "TopicStatus",
    "follow",
    "promote",
    "read_status",
]
