"""Builds metadata images from committed entries, in the same way on voters and brokers.

Small entries that arrive together produce one image, because each image copies the maps that contain a change. A
large entry produces its own image in steps, so that other tasks can run in between; the image is published
atomically.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from logcluster.broker.metadata.shared_images import SharedImages, Step
from logcluster.core.metadata.image import MetadataDraft, MetadataImage
from logcluster.model.limits import KIB
from logcluster.model.probes import probe
from logcluster.model.steps import Steps
from logcluster.runtime.process import objects_replaced
from logcluster.wire.records import decode_batch_pieces

LARGE_ENTRY_SIZE_BYTES: Final = 1 * KIB
"""Some hundred partitions that are changed together, or ten that are created."""
RECORDS_PER_IMAGE_MAX: Final = 1_000
"""Of several entries; one alone may have more."""


class Replay:
    """Applies entries and publishes the images. Each iterator yields the cost of its steps, in applied records.

    Args:
        newest: returns the image that was published last.
        show: publishes the next image and its delta; it also has a cost.
        shared: results that this node's voter and broker share, so that only one of them applies an entry.
    """

    def __init__(
        self,
        *,
        newest: Callable[[], MetadataImage],
        show: Callable[[Step], Steps[None]],
        shared: SharedImages | None,
        feature_level_max: int,
    ) -> None:
        self._newest = newest
        self._show = show
        self._shared = shared
        self._feature_level_max = feature_level_max
        self._draft: MetadataDraft | None = None
        self._last = (0, 0)
        self._entry_count = self._record_count = 0

    def add(self, index: int, term: int, payload: bytes) -> Steps[None]:
        """Apply the next entry; a small one is seen after `publish`.

        Raises:
            CorruptLog, UnsupportedVersion, InvariantViolation: it cannot be applied; the node must stop.
        """
        is_large = len(payload) >= LARGE_ENTRY_SIZE_BYTES
        if is_large:
            yield from self.publish()
        if self._draft is None and self._shared is not None:
            known = self._shared.take(self._newest(), index=index, term=term)
            if known is not None:
                probe("broker.metadata.applied_once")
                yield from self._show(known)
                return
        if self._draft is None:
            self._draft = MetadataDraft(self._newest())
        for records in decode_batch_pieces(payload, feature_level_max=self._feature_level_max):
            for record in records:
                self._draft.apply(record)
            self._record_count += len(records)
            yield len(records)
        self._last = (index, term)
        self._entry_count += 1
        if is_large or self._record_count >= RECORDS_PER_IMAGE_MAX:
            yield from self.publish()

    def publish(self) -> Steps[None]:
        """Show what the entries since the last image have made."""
        draft = self._draft
        if draft is None:
            return
        index, term = self._last
        is_one_entry = self._entry_count == 1
        self.forget()
        step = Step(*draft.build(offset=index, term=term))
        del draft
        if self._shared is not None and is_one_entry:
            self._shared.note(self._newest(), step)
        yield len(step.delta.changed_partitions) // 10
        yield from self._show(step)
        objects_replaced(len(step.delta.changed_partitions))

    def forget(self) -> None:
        """What was applied and not shown is void."""
        self._draft = None
        self._entry_count = self._record_count = 0
