"""The committed metadata on every voter: the image, its indexes, and the latest entries for broker sessions.

Large entries and long runs of entries are applied in steps, so that the voter can respond to its peers in between.
An image is published when all its entries are applied. Every voter maintains the indexes, so that the next active
controller can start immediately. On the active controller the indexes also include proposed entries; `go_back`
removes those.
"""

from __future__ import annotations

from contextlib import nullcontext
from io import BytesIO
from typing import Final

from logcluster.broker.controller.sessions import CommittedTail
from logcluster.broker.metadata.replay import Replay
from logcluster.broker.metadata.shared_images import SharedImages, Step
from logcluster.broker.raft.ports import CommittedEntry
from logcluster.core.controller.state import ControllerState
from logcluster.core.metadata.image import EMPTY, MetadataDelta, MetadataImage
from logcluster.core.raft.messages import Snapshot
from logcluster.model.limits import MIB
from logcluster.model.steps import Steps
from logcluster.runtime.process import lasting_objects
from logcluster.wire.records import PIECE_RECORDS, decode_snapshot_pieces, encode_snapshot_pieces

LARGE_SNAPSHOT_SIZE_BYTES: Final = 1 * MIB
"""Some thirty thousand partitions."""


class CommittedMetadata:
    """Applies committed entries and snapshots to the metadata of one voter.

    Attributes:
        image: the committed metadata.
        state: the indexes over the image, including the entries that the active controller has proposed since.
        shared: images shared with the broker of this node.
    """

    def __init__(self, *, feature_level_max: int, shared: SharedImages | None = None) -> None:
        self.image: MetadataImage = EMPTY
        self.shared = shared or SharedImages()
        self.state = ControllerState()
        self.tail = CommittedTail()
        self._feature_level_max = feature_level_max
        self._replay = Replay(
            newest=lambda: self.image, show=self._show, shared=self.shared, feature_level_max=feature_level_max
        )

    def replay(self, entry: CommittedEntry) -> Steps[None]:
        """Apply an entry of another controller; yields the cost of each piece. A small one is seen after `publish`."""
        yield from self._replay.add(entry.index, entry.term, entry.payload)
        self.tail.append(entry.index, entry.term, entry.payload)

    def publish(self) -> Steps[None]:
        """Show what the entries since the last call have made; yields the cost of each piece."""
        return self._replay.publish()

    def _show(self, step: Step) -> Steps[None]:
        yield from self.state.advancing(step.image, step.delta)
        self.image = self.shared.voters = step.image

    def confirm(self, entry: CommittedEntry, image: MetadataImage, delta: MetadataDelta) -> None:
        """Take the image that this node, the active controller, made when it proposed the entry."""
        self.shared.note(self.image, Step(image, delta))
        self.image = self.shared.voters = image
        self.tail.append(entry.index, entry.term, entry.payload)

    def go_back(self) -> None:
        """Forget what was proposed and is not committed."""
        self.state.move_to(self.image)

    def load(self, snapshot: Snapshot) -> Steps[None]:
        """Replace everything by a snapshot; yields the cost of each piece."""
        with lasting_objects() if len(snapshot.payload) > LARGE_SNAPSHOT_SIZE_BYTES else nullcontext():
            image = yield from decode_snapshot_pieces(
                snapshot.payload,
                offset=snapshot.index,
                term=snapshot.term,
                feature_level_max=self._feature_level_max,
            )
            self.state = yield from ControllerState.building(image)
        self.image = self.shared.voters = image
        self.tail.restart(snapshot.index, snapshot.term)


def encode(image: MetadataImage) -> Steps[bytes]:
    """Write a snapshot, in pieces."""
    # It grows where it is, and gives its contents without a copy: joining pieces would take a long turn at the end.
    written = BytesIO()
    for piece in encode_snapshot_pieces(image):
        written.write(piece)
        yield PIECE_RECORDS
    return written.getvalue()
