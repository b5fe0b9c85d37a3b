"""Derives the throttle of a move from Kafka's throttle settings (KIP-73). Pure.

Kafka's tools store a rate for each broker and a list of throttled replicas for each topic, and then request the moves.
The settings are read only for such a request. The move stores the result, so settings that nobody removes slow down
neither a recovering follower nor a move that logcluster starts.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.core.metadata.throttled_replicas import FOLLOWER_REPLICAS_KEY, LEADER_REPLICAS_KEY, is_listed
from logcluster.model.moves import PartitionMove

LEADER_RATE_SETTING: Final = "kafka.leader_throttle_bytes_per_second"
FOLLOWER_RATE_SETTING: Final = "kafka.follower_throttle_bytes_per_second"


def configured_throttle(image: MetadataImage, partition: PartitionRegistration, move: PartitionMove) -> int | None:
    """Return the lowest rate of the move's listed replicas, 0 if they have none, or None if none is listed.

    A list of followers that names no adding replica is left over from another move, and so is the list of leaders.
    """
    config = image.topics[partition.topic_id].config
    leaders, followers = config.get(LEADER_REPLICAS_KEY, ""), config.get(FOLLOWER_REPLICAS_KEY, "")
    sources = [member for member in move.original if is_listed(leaders, partition.partition, member)]
    destinations = [member for member in move.adding if is_listed(followers, partition.partition, member)]
    if not destinations and (followers or not sources):
        return None
    rates = (*_rates(image, LEADER_RATE_SETTING, sources), *_rates(image, FOLLOWER_RATE_SETTING, destinations))
    return min(rates, default=0)


def _rates(image: MetadataImage, setting: str, broker_ids: Iterable[int]) -> Iterator[int]:
    for broker_id in broker_ids:
        text = image.settings_of(broker_id).get(setting) or image.settings_of(None).get(setting, "")
        if text.isdecimal() and int(text):
            yield int(text)
