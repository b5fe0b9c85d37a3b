"""The errors that a leader returns to waiting clients after it has lost contact with the controller.

It may have been replaced without knowing it. A reader would see an idle partition, and a writer would wait for its
timeout. Both get errors after which every client looks up the leader again.
"""

from __future__ import annotations

from logcluster.broker.replication.leadership import Leadership
from logcluster.model.errors import Disconnected, NotLeaderOrFollower
from logcluster.model.internal_topics import INTERNAL_TOPICS, is_internal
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


def fail_waiting_writers(leadership: Leadership) -> None:
    """End the waits for commits in a partition that may have another leader. Their outcome is unknown.

    The journals of the catalog and of MQTT keep waiting, because they cannot write anywhere else.
    """
    if leadership.replica.topic in INTERNAL_TOPICS or not is_internal(leadership.replica.topic):
        leadership.waiters.fail_all(Disconnected("the leader was cut off before the record was committed"))
