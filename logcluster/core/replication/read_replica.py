"""Chooses the replica from which a consumer reads (KIP-392), and decides whether a follower may serve it.

The leader redirects a consumer to an in-sync follower in the consumer's rack. The follower applies the same test to its
own metadata, so it stops serving without a message from the leader.

Only ISR members serve. A replica joins the ISR of a leader epoch after it has truncated what that leader does not have,
so the records below its high watermark are the leader's. Any other replica may hold records that an unclean election
has discarded, or fall behind without limit (KAFKA-14372).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from logcluster.core.metadata.registrations import BrokerRegistration
from logcluster.core.replication.leader import LeaderState
from logcluster.model.ids import TopicPartition
from logcluster.model.probes import probe

RETURN_WINDOW_MS: Final = 60_000
"""A client that returns to the leader with the same offset within this time could not read from the follower."""
LEADER_ONLY_MS: Final = 30_000
"""How long the leader then serves that client itself."""


class ClientLocation(NamedTuple):
    """The rack of a consumer that accepts redirects, and the listener that it needs."""

    rack: str
    is_kafka: bool = False
    is_external: bool = False


def is_suitable(broker: BrokerRegistration | None, in_sync_replicas: Sequence[int], client: ClientLocation) -> bool:
    """Whether the metadata allows this broker to serve the client as a follower of a partition."""
    return (
        broker is not None
        and broker.rack == client.rack
        and broker.broker_id in in_sync_replicas
        and broker.is_active
        and not broker.is_draining
        and not broker.impairment
        and (broker.kafka_port > 0 or not client.is_kafka)
        and (bool(broker.external.host) or not client.is_external)
    )


def select_read_replica(
    leader: LeaderState,
    brokers: Mapping[int, BrokerRegistration],
    client: ClientLocation,
    *,
    partition: int,
    fetch_offset: int,
) -> int | None:
    """Return the follower from which the client should read, or None if it should read from the leader.

    The partition number chooses among several suitable followers. This spreads the load, and does not change from one
    request to the next.
    """
    own = brokers.get(leader.local_broker_id)
    if (own is not None and own.rack == client.rack) or fetch_offset > leader.high_watermark:
        return None
    candidates = sorted(
        remote.broker_id
        for remote in leader.remotes.values()
        if remote.is_subscribed
        and remote.log_start_offset <= fetch_offset <= remote.log_end_offset
        and is_suitable(brokers.get(remote.broker_id), leader.in_sync_replicas, client)
    )
    return candidates[partition % len(candidates)] if candidates else None


class Redirects:
    """The recent redirects of one connection, for clients that cannot decline a redirect.

    A Kafka client that cannot read from the follower returns to the leader. If the leader redirected it again, it would
    never receive a record.
    """

    __slots__ = ("_leader_only_until_ms", "_next_cleanup_ms", "_sent")

    def __init__(self) -> None:
        self._sent: dict[TopicPartition, tuple[int, int]] = {}
        """The fetch offset and the time of the last redirect."""
        self._leader_only_until_ms: dict[TopicPartition, int] = {}
        self._next_cleanup_ms = 0

    def __len__(self) -> int:
        return len(self._sent) + len(self._leader_only_until_ms)

    def on_redirect(self, name: TopicPartition, fetch_offset: int, now_ms: int) -> None:
        """Record that the client was sent to a follower."""
        if now_ms >= self._next_cleanup_ms:
            self._next_cleanup_ms = now_ms + RETURN_WINDOW_MS
            self._sent = {key: sent for key, sent in self._sent.items() if now_ms - sent[1] < RETURN_WINDOW_MS}
            self._leader_only_until_ms = {key: ms for key, ms in self._leader_only_until_ms.items() if ms > now_ms}
        self._sent[name] = fetch_offset, now_ms

    def on_fetch(self, name: TopicPartition, fetch_offset: int, now_ms: int) -> bool:
        """Record a fetch, and return whether it may be redirected."""
        sent = self._sent.pop(name, None)
        if sent is not None and sent[0] == fetch_offset and now_ms - sent[1] < RETURN_WINDOW_MS:
            probe("fetch.returned_from_follower_without_progress")
            self._leader_only_until_ms[name] = now_ms + LEADER_ONLY_MS
        return now_ms >= self._leader_only_until_ms.get(name, 0)
