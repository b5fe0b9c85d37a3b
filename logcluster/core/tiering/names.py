"""The names of objects in the store: `CLUSTER/TOPIC_ID/PARTITION/REVISION-EPOCH-RANDOM.KIND`.

No name is used twice. Each states the revision that first lists the object and the leader epoch of its writer, which
is enough to recognize garbage without a clock.
"""

from __future__ import annotations

import re
from typing import Final, Literal, NamedTuple
from urllib.parse import quote

from logcluster.model.ids import TopicId, TopicIdPartition

Kind = Literal["segment", "page", "manifest"]
_NAME: Final = re.compile(r"(\d{12,19})-(\d{1,10})-[0-9a-f]{16}\.(segment|page|manifest)")
_TOPIC_FOLDER: Final = re.compile(r"[0-9a-f]{32}")
_PATH: Final = re.compile(r"[^/]+/([0-9a-f]{32})/(0|[1-9][0-9]{0,8})/([^/]+)")


class ObjectName(NamedTuple):
    """The facts in the name of an object."""

    revision: int
    leader_epoch: int
    kind: str


def cluster_folder(cluster_id: str) -> str:
    """The folder of a cluster. The prefix keeps an ID such as `..` from naming another folder."""
    return "cluster-" + quote(cluster_id, safe="").replace("~", "%7E").replace("%", "=")


def topic_folder(cluster_id: str, topic_id: TopicId) -> str:
    return f"{cluster_folder(cluster_id)}/{topic_id.hex()}"


def partition_folder(cluster_id: str, partition: TopicIdPartition) -> str:
    return f"{topic_folder(cluster_id, partition.topic_id)}/{partition.partition}"


def object_name(kind: Kind, *, revision: int, leader_epoch: int, random_id: bytes) -> str:
    """The name of a new object within its partition's folder."""
    return f"{revision:012d}-{leader_epoch}-{random_id[:8].hex()}.{kind}"


def parse_name(name: str) -> ObjectName | None:
    """Parse a name within a partition's folder; None if no broker wrote it."""
    found = _NAME.fullmatch(name)
    return None if found is None else ObjectName(int(found[1]), int(found[2]), found[3])


def parse_topic_folder(name: str) -> TopicId | None:
    """Parse a name within a cluster's folder; None if no broker wrote it."""
    return TopicId(bytes.fromhex(name)) if _TOPIC_FOLDER.fullmatch(name) else None


def parse_path(path: str) -> tuple[TopicIdPartition, str] | None:
    """Split the full name of an object into its partition and its name there; None if no broker wrote it."""
    found = _PATH.fullmatch(path)
    if found is None or parse_name(found[3]) is None:
        return None
    return TopicIdPartition(TopicId(bytes.fromhex(found[1])), int(found[2])), found[3]


def can_be_listed_later(name: ObjectName, *, revision: int, leader_epoch: int) -> bool:
    """Whether an object that the committed `revision` does not list may be in a later one.

    A revision adds only objects that were named for it, and the controller accepts it only from the current leader.

    Args:
        leader_epoch: a leader epoch that had begun when `revision` was the latest.
    """
    return name.revision > revision and name.leader_epoch >= leader_epoch
