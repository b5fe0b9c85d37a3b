"""A broker notes its object store in its data directory, because stale metadata may not know that one is in use."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict
from typing import Final

from logcluster.core.rebuild.reports import NodeReport, StoreLocation
from logcluster.model.errors import InvalidRequest
from logcluster.storage.checkpoints import write_checked
from logcluster.storage.filesystem import Filesystem, join
from logcluster.storage.inspection.files import Files, read_small_file

LOCATION_FILE: Final = "tiering.json"


def write_location(filesystem: Filesystem, directory: str, location: StoreLocation | None) -> None:
    """Replace the note, or remove it if the broker has no store. Blocks on the disk."""
    if location is not None:
        write_checked(filesystem, directory, LOCATION_FILE, asdict(location))
    elif filesystem.exists(path := join(directory, LOCATION_FILE)):
        filesystem.remove(path)


def read_location(files: Files, directory: str) -> StoreLocation | None:
    """The store that the broker had when it last started. Raises `CorruptLog`."""
    content = read_small_file(files, directory, LOCATION_FILE)
    return None if content is None else StoreLocation(**content)


def reported_location(nodes: Sequence[NodeReport]) -> StoreLocation | None:
    """The store of the reported brokers; None if they have none.

    Raises:
        InvalidRequest: they have different URLs.
    """
    locations = [broker.store for node in nodes for broker in node.brokers if broker.store is not None]
    urls = sorted({location.url.rstrip("/") for location in locations})
    if len(urls) > 1:
        raise InvalidRequest(
            f"the brokers have different values of tiering.url: {', '.join(urls)}",
            hint="pass --tiering-url with the location of the store as this machine reaches it",
        )
    return locations[0] if locations else None
