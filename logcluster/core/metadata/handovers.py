"""The value of `standby.handover`: which topic names a cluster has handed over to which other cluster."""

from __future__ import annotations

import json
from collections.abc import Mapping
from fnmatch import fnmatchcase
from typing import NamedTuple


class Handover(NamedTuple):
    """The selection of another cluster's planned promotion.

    Attributes:
        is_following: this cluster has since become its standby, where operators may create topics.
    """

    topics: tuple[str, ...]
    exclude: tuple[str, ...]
    time_ms: int
    is_following: bool = False

    def selects(self, name: str) -> bool:
        """Whether a topic of this name belongs to the other cluster."""
        is_included = not self.topics or any(fnmatchcase(name, pattern) for pattern in self.topics)
        return is_included and not any(fnmatchcase(name, pattern) for pattern in self.exclude)


def encode_handovers(handovers: Mapping[str, Handover]) -> str:
    """Return the setting for these handovers, which are given by cluster ID."""
    return json.dumps({cluster_id: one._asdict() for cluster_id, one in handovers.items()}, separators=(",", ":"))


def decode_handovers(text: str) -> dict[str, Handover]:
    """Parse the setting, or raise `ValueError`."""
    try:
        return {
            cluster_id: Handover(
                tuple(map(str, one["topics"])),
                tuple(map(str, one["exclude"])),
                int(one["time_ms"]),
                bool(one["is_following"]),
            )
            for cluster_id, one in json.loads(text or "{}").items()
        }
    except ValueError, TypeError, KeyError, AttributeError, OverflowError, RecursionError:
        raise ValueError("must be a value that `logcluster standby promote` has written") from None
