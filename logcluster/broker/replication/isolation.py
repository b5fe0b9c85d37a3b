"""What a leader that has lost contact with the controller tells the readers that wait for records.

It may have been replaced without knowing it. Writers notice that, because nothing is committed, but to a reader it
looks like an idle partition. Every client looks up the leader again after `NotLeaderOrFollower`.
"""

from __future__ import annotations

from logcluster.broker.replication.leadership import Leadership
from logcluster.model.errors import NotLeaderOrFollower
from logcluster.model.probes import probe


def refuse_idle_reader(leadership: Leadership) -> None:
    """Refuse a reader for which an isolated leader has no records.

    Raises:
        NotLeaderOrFollower: the partition has other replicas, one of which may be the leader by now.
    """
    if leadership.state.remotes:
        probe("fetch.isolated_leader_refused")
        raise NotLeaderOrFollower(
            "the broker has lost contact with the controller, and may no longer be the leader",
            hint="records are still served as they arrive; `logcluster doctor` checks the controller",
            topic=leadership.replica.topic,
            partition=leadership.replica.index,
        )
