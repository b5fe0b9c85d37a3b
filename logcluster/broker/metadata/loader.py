"""The broker's copy of the metadata: applies committed entries, and publishes images and deltas in order.

The loader tracks its own position, so a broken session resumes there, with whichever controller is active. It
never moves backwards: older entries are skipped. An image below `FEATURE_LEVEL_MIN` is history that an older release
wrote. It is replayed but not published, so the broker opens no role or journal until the metadata is migrated.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import Final, Protocol

from logcluster.broker.metadata.replay import Replay
from logcluster.broker.metadata.shared_images import SharedImages, Step
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN
from logcluster.core.metadata.image import EMPTY, MetadataDelta, MetadataImage
from logcluster.model.invariants import invariant
from logcluster.model.probes import probe
from logcluster.model.steps import Steps
from logcluster.wire.gen.logcluster.internal.v1 import controller_pb2
from logcluster.wire.records import SnapshotReader

RECORDS_PER_TURN: Final = 300
"""That one turn of the event loop applies; one more piece may follow."""


class MetadataPublisher(Protocol):
    """A component that is notified of metadata changes."""

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """Take the next image and what changed since the one before; called on the event loop, must not block."""
        ...


class MetadataLoader:
    """Applies the entries from the active controller. Small entries that arrive together produce one image.

    Args:
        feature_level_max: the highest level that this node supports; metadata of a higher level is rejected.
        shared: images shared with the voter of this node, if it has one.
    """

    def __init__(self, *, feature_level_max: int = FEATURE_LEVEL_MAX, shared: SharedImages | None = None) -> None:
        self.full_brokers: frozenset[int] = frozenset()
        """Brokers whose disk is full, as the active controller last said; no part of the metadata."""
        self.applied_image: Callable[[], MetadataImage] = lambda: self.image
        """The newest image that this broker acts by. The controller goes by its position when it lets this broker lead,
        and another one go; so whoever takes an image step by step says here how far it is."""
        self.image = EMPTY
        """The newest published image. Only the loader assigns it."""
        self._replayed = EMPTY
        self.shared = shared
        self._replay = Replay(
            newest=lambda: self._replayed, show=self._show, shared=shared, feature_level_max=feature_level_max
        )
        self._has_shown = False
        self._incoming: SnapshotReader | None = None
        self._feature_level_max = feature_level_max
        self._publishers: list[MetadataPublisher] = []
        self._waiters: dict[asyncio.Future[None], Callable[[MetadataImage], bool]] = {}

    @property
    def replayed(self) -> MetadataImage:
        """The newest image, even if its feature level is too low to publish it."""
        return self._replayed

    def subscribe(self, publisher: MetadataPublisher) -> None:
        """Add a follower; it is told the present state first, if there is any."""
        self._publishers.append(publisher)
        if self.image.is_loaded:
            publisher.on_metadata(self.image, self.image.delta_since(EMPTY))

    def apply_entries(self, entries: Iterable[controller_pb2.MetadataEntry]) -> None:
        """Apply committed entries that follow on, now; see `applying`."""
        for _ in self.applying(entries):
            pass

    def applying(self, entries: Iterable[controller_pb2.MetadataEntry]) -> Steps[None]:
        """Apply committed entries that follow on; older ones are skipped. Yields what each piece cost, in records.

        Who stops in between begins again with the first entry that is not in the image.

        Raises:
            CorruptLog, UnsupportedVersion, InvariantViolation: they cannot be applied; the node must stop.
        """
        self._replay.forget()
        self._has_shown = False
        for entry in entries:
            if entry.index > self._replayed.offset:
                yield from self._replay.add(entry.index, entry.term, entry.payload)
        yield from self._replay.publish()

    def load_snapshot(self, transfer: controller_pb2.MetadataSnapshotTransfer) -> None:
        """Replace the image by a newer one once all parts of it are there; an older snapshot is ignored.

        Raises:
            CorruptLog, UnsupportedVersion, InvariantViolation: it cannot be read.
        """
        if transfer.index <= self._replayed.offset:
            return
        if self.shared is not None and transfer.index <= self.shared.voters.offset:
            probe("broker.metadata.voter_had_snapshot")
            self._publish(self.shared.voters, self.shared.voters.delta_since(self.image))
            return
        if transfer.part == 0:
            # What came before on a session that broke is void.
            self._incoming = SnapshotReader(feature_level_max=self._feature_level_max)
        reader = self._incoming
        invariant(reader is not None, "a snapshot starts with its first part", part=transfer.part)
        assert reader is not None
        reader.add(transfer.snapshot)
        if transfer.has_more:
            return
        self._incoming = None
        image = reader.finish(offset=transfer.index, term=transfer.term)
        self._publish(image, image.delta_since(self.image))

    def _show(self, step: Step) -> Steps[None]:
        """Each image has a turn of its own: in between everybody can act by it, and be seen to."""
        if self._has_shown:
            yield RECORDS_PER_TURN
        self._has_shown = True
        self._publish(step.image, step.delta)

    def _publish(self, image: MetadataImage, delta: MetadataDelta) -> None:
        follows_published = self._replayed is self.image
        self._replayed = image
        if image.feature_level < FEATURE_LEVEL_MIN:
            return
        if not follows_published:
            delta = image.delta_since(self.image)
        self.image = image
        for publisher in self._publishers:
            publisher.on_metadata(image, delta)
        for future, condition in list(self._waiters.items()):
            if not future.done() and condition(image):
                future.set_result(None)

    async def wait_until(self, condition: Callable[[MetadataImage], bool], *, timeout_ms: int) -> bool:
        """Wait until an image meets `condition`; False when none did in time. Cancellation: atomic."""
        if condition(self.image):
            return True
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters[future] = condition
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                await future
        except TimeoutError:
            return False
        finally:
            del self._waiters[future]
        return True
