"""The range of ports on which a run may listen."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from random import SystemRandom
from typing import Final

from logcluster.model.errors import InvalidRequest
from logcluster.testing.devcluster.layout import FREE_PORT_FIRST, FREE_PORT_LAST, PORT_LAST, PORT_STEP, port_is_free
from logcluster.testing.devcluster.port_claims import open_claim

HOST: Final = "127.0.0.1"


@dataclass(frozen=True, slots=True)
class PortRange:
    """The ports from `first` to `last`, handed out in the blocks of ten that test clusters claim too."""

    first: int = FREE_PORT_FIRST
    last: int = FREE_PORT_LAST - 1

    @classmethod
    def parse(cls, text: str) -> PortRange:
        """Read `FIRST-LAST`.

        Raises:
            ValueError: it is not a range of ports.
        """
        match = re.fullmatch(r"([0-9]{1,5})-([0-9]{1,5})", text)
        if match is None or not 1 <= int(match[1]) <= int(match[2]) <= PORT_LAST:
            raise ValueError(f"expected FIRST-LAST within 1-{PORT_LAST}, such as 20000-20099, not {text!r}")
        return cls(int(match[1]), int(match[2]))

    def __str__(self) -> str:
        return f"{self.first}-{self.last}"

    @property
    def blocks(self) -> range:
        """The first port of each block."""
        return range(self.first + -self.first % PORT_STEP, self.last - PORT_STEP + 2, PORT_STEP)

    @contextmanager
    def claim(self) -> Iterator[int]:
        """Yield the first port of a free block. No other process gets it meanwhile, even while its broker is down.

        Raises:
            InvalidRequest: no block is free.
        """
        for start in SystemRandom().sample(self.blocks, len(self.blocks)):
            if (claim := open_claim(HOST, start)) is None:
                continue
            with claim:
                if all(port_is_free(HOST, port) for port in range(start, start + PORT_STEP)):
                    yield start
                    return
        raise InvalidRequest(f"too few of the ports {self} are free; pass another or a wider range to --ports")


DEFAULT_PORTS: Final = PortRange()
