"""Recognizes the objects of another history of a partition, which a cluster meets when it starts from a copy.

A leader writes objects only for the revision after the committed one, and commits one revision before it writes any.
So whatever a cluster wrote after a copy was taken is at least two revisions ahead of the copy. The restored cluster
reserves those revisions with a marker, `FIRST-END.kept`, and continues after them. It never deletes their objects.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from typing import Final

from logcluster.core.tiering.names import parse_name
from logcluster.model.tiering.remote_log import RemoteLog

RESERVED_REVISIONS: Final = 1_000_000
"""Beyond the last one in the store. The other history may have committed more, and may be started again."""
_MARKER: Final = re.compile(r"(\d{12,19})-(\d{12,19})\.kept")


def marker_name(revisions: range) -> str:
    return f"{revisions.start:012d}-{revisions.stop:012d}.kept"


def parse_marker(name: str) -> range | None:
    """The revisions that a marker reserves; None for another name."""
    found = _MARKER.fullmatch(name)
    return None if found is None else range(int(found[1]), int(found[2]))


def reserved_revisions(names: Iterable[str]) -> list[range]:
    """What the markers among these names reserve."""
    return [revisions for name in names if (revisions := parse_marker(name))]


def is_kept(name: str, reserved: Iterable[range]) -> bool:
    """Whether an object belongs to another history."""
    return any(revision_of(name) in revisions for revisions in reserved)


def revision_of(name: str) -> int:
    """The revision that an object was written for; 0 if no broker wrote it."""
    facts = parse_name(name)
    return 0 if facts is None else facts.revision


def replacements(names: Collection[str], remote: RemoteLog) -> list[str]:
    """The manifests that may have replaced the committed one, oldest first; none if that is in the store."""
    if not remote.manifest or remote.manifest in names:
        return []
    own = revision_of(remote.manifest)
    return sorted((name for name in names if name.endswith(".manifest") and revision_of(name) > own), key=revision_of)


def revisions_to_reserve(names: Collection[str], remote: RemoteLog) -> range | None:
    """The revisions of another history that this one has yet to reserve and skip, given the names in the folder."""
    last = max(map(revision_of, names), default=0)
    reserved = reserved_revisions(names)
    # Release 0.13.0 wrote without committing a revision first, so it may be only one ahead.
    is_replaced = not all(is_kept(name, reserved) for name in replacements(names, remote))
    if last <= remote.revision + 1 and not is_replaced:
        return None
    first = (revision_of(remote.manifest) if is_replaced else remote.revision) + 1
    return range(first, max(last, remote.revision) + RESERVED_REVISIONS)
