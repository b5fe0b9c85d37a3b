"""The count of descriptors that the clients of all ports of a node hold together."""

from __future__ import annotations

import sys
from dataclasses import dataclass
from typing import Final

KEPT_DIVISOR: Final = 64


@dataclass(slots=True)
class SharedConnections:
    """Any port may take nearly all. The last 1/64 is kept for ports that hold less, so that none is locked out."""

    count_max: int = sys.maxsize
    count: int = 0

    def free_for(self, held: int) -> int:
        """How many more a port may take that holds this many."""
        kept, free = self.count_max // KEPT_DIVISOR, self.count_max - self.count
        return max(0, free - kept, min(free, kept - held))

    @property
    def port_max(self) -> int:
        """The most that one port can hold."""
        return self.count_max - self.count_max // KEPT_DIVISOR
