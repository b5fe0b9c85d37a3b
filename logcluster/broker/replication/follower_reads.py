"""Reading from followers on one broker: it redirects consumers as a leader, and admits them as a follower.

`core.replication.read_replica` has the rule. This module adds what only the running broker knows: the setting, its
session with the controller, and its stream to the leader. `broker.requests.fetch` reads the records.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from logcluster.broker.replication.following import Following
from logcluster.broker.replication.leadership import Leadership
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.replication.read_replica import ClientLocation, is_suitable, select_read_replica
from logcluster.model.probes import probe

READERS_EXPECTED_MS: Final = 10 * 60 * 1000
"""How long after a redirect a follower is assumed to have readers. Clients ask the leader again every five minutes."""


class FollowerReads:
    """Decides which replica serves a consumer that has a rack.

    Args:
        is_enabled: returns the current value of `broker.follower_reads`.
        is_metadata_current: returns whether the controller has responded recently. Otherwise, this broker may have
            left an ISR without knowing it.

    Attributes:
        redirect_count: the number of times that a consumer of a partition was sent to a follower.
        served_size_bytes: the size of the record batches that were served as a follower.
    """

    def __init__(
        self,
        broker_id: int,
        *,
        image: Callable[[], MetadataImage],
        is_enabled: Callable[[], bool],
        is_metadata_current: Callable[[], bool],
    ) -> None:
        self._broker_id = broker_id
        self._image = image
        self._is_enabled = is_enabled
        self._is_metadata_current = is_metadata_current
        self.redirect_count = 0
        self.served_size_bytes = 0

    def redirect(self, leadership: Leadership, client: ClientLocation, fetch_offset: int) -> int | None:
        """Return the follower that serves the client from now on, or None if the leader serves it."""
        image, replica = self._image(), leadership.replica
        if fetch_offset < replica.log.log_start_offset or not self._is_available():
            return None
        follower_id = select_read_replica(
            leadership.state, image.brokers, client, partition=replica.index, fetch_offset=fetch_offset
        )
        subscription = None if follower_id is None else leadership.subscriptions.get(follower_id)
        if subscription is None:
            return None
        probe("fetch.redirected_to_follower")
        subscription.expect_readers(until_ms=replica.clock.monotonic_ms() + READERS_EXPECTED_MS)
        return follower_id

    def may_serve(self, following: Following, client: ClientLocation, leader_epoch: int | None) -> bool:
        """Whether this follower may serve a client that knows `leader_epoch` (None: any)."""
        image, replica = self._image(), following.replica
        topic = image.topics.get(replica.topic_id)
        registration = None if topic is None else topic.partitions.get(replica.index)
        return (
            registration is not None
            # Roles change after the image, and an ISR says nothing about a log that follows an earlier leader.
            and registration.leader_epoch == following.leader_epoch
            and leader_epoch in {None, following.leader_epoch}
            and is_suitable(image.brokers.get(self._broker_id), registration.in_sync_replicas, client)
            and following.is_connected
            and self._is_available()
        )

    def _is_available(self) -> bool:
        return self._is_enabled() and self._is_metadata_current()
