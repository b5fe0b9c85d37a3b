"""Provides the users and ACLs of the metadata once this node has caught up."""

from __future__ import annotations

from collections.abc import Callable

from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.rights_image import RightsImage


class KnownRights:
    """Returns the latest users and ACLs, or None while this node is catching up.

    A starting node applies old metadata first. Metadata from before the first user would give every client full
    access.

    Args:
        image: returns the latest metadata of this node.
        is_caught_up: whether an image contains everything committed before this node started. It is not called again
            once it has returned True.
    """

    def __init__(self, image: Callable[[], MetadataImage], is_caught_up: Callable[[MetadataImage], bool]) -> None:
        self._image = image
        self._is_caught_up = is_caught_up
        self._is_known = False

    def __call__(self) -> RightsImage | None:
        image = self._image()
        if not self._is_known:
            if not self._is_caught_up(image):
                return None
            self._is_known = True
        return image.rights


def is_registered(image: MetadataImage, broker_id: int, incarnation_id: bytes) -> bool:
    """Whether a broker's process stands in the metadata: then they have all that was committed before it started."""
    broker = image.brokers.get(broker_id)
    return broker is not None and broker.incarnation_id == incarnation_id
