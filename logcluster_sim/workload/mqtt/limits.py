"""Lowers the internal limits of MQTT for one run, so that a few small messages reach the paths of many large ones."""

from __future__ import annotations

import random
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from typing import Final
from unittest.mock import patch

from logcluster.protocols.mqtt.core import dispatch, forwarding, inbox, journal, outgoing
from logcluster.protocols.mqtt.sessions import dispatching, frames, log_reads, retained, writer

LOW_VALUES: Final = {
    "STEP_BYTES": (1, 1_500),
    "CHUNK_BYTES": (1, 200),
    "PACKET_IDS": (4, 16),
    "BATCH_CHANGES": (1, 10),
    "SEALED_COUNT_MAX": (1, 3),
    "PARTITION_BYTES": (1,),
    "UNCOMMITTED_BYTES_MAX": (1,),
    "UNSTORED_BYTES_MAX": (30_000,),
    "PAGE_KEYS": (1, 3),
    "FRAME_ITEMS": (2, 5),
    "RESPONSE_COST_MAX": (25,),
}
_MODULES: Final = (dispatch, dispatching, forwarding, frames, inbox, journal, log_reads, outgoing, retained, writer)


def draw_limits(rng: random.Random) -> dict[str, int]:
    """Return the constants to lower. Each keeps its real value in half of the runs."""
    return {name: rng.choice(values) for name, values in LOW_VALUES.items() if rng.random() < 0.5}


@contextmanager
def lowered(limits: Mapping[str, int]) -> Iterator[None]:
    """Apply the limits in the whole interpreter."""
    with ExitStack() as stack:
        for name, value in limits.items():
            modules = [module for module in _MODULES if hasattr(module, name)]
            assert modules, f"no module has the limit {name}"
            for module in modules:
                stack.enter_context(patch.object(module, name, value))
        yield
