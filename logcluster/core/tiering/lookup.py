"""Finds the object that holds an offset. Brokers and backups share it."""

from __future__ import annotations

from logcluster.core.tiering.blocks import damaged
from logcluster.core.tiering.manifest import Extent, Listing, count_below
from logcluster.model.errors import RemoteDataDamaged


def extent_at(listing: Listing, offset: int) -> Extent:
    """The segment or page that covers an offset below the end of the listing.

    Raises:
        RemoteDataDamaged: the listing has a gap there.
    """
    extent = listing[count_below(listing, offset)]
    if offset < extent.base_offset:
        raise never_uploaded(range(offset, extent.base_offset))
    return extent


def never_uploaded(offsets: range) -> RemoteDataDamaged:
    """The error for readable offsets that no object covers."""
    return damaged(offsets, "they were never uploaded")
