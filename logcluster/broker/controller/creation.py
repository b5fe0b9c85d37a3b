"""Prepares entries that create topics with many partitions over several turns, without blocking the controller."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from logcluster.core.controller.controller import Controller
from logcluster.core.controller.creation import PreparedTopics
from logcluster.core.controller.requests import CreateTopics
from logcluster.model.probes import probe
from logcluster.model.steps import Steps, group_steps, run_all
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.step_runner import run_in_turns
from logcluster.wire.records import PIECE_RECORDS, encode_batch_pieces

ATTEMPTS_MAX: Final = 3
"""Where brokers come and go all the time, a creation is at last done at once."""


class PreparedEntry(NamedTuple):
    """An entry that can be proposed as long as its topics are current."""

    topics: PreparedTopics
    payload: bytes


def _preparing(controller: Controller, request: CreateTopics) -> Steps[PreparedEntry]:
    topics = yield from controller.preparing(request)
    payload: list[bytes] = []
    for piece in encode_batch_pieces(topics.result.records, feature_level=topics.basis.feature_level):
        payload.append(piece)
        yield PIECE_RECORDS
    return PreparedEntry(topics, b"".join(payload))


async def prepare_entry(
    controller: Controller, request: CreateTopics, turns: LoopBudget, *, work_max: int, is_over: Callable[[], bool]
) -> PreparedEntry:
    """Make an entry that can be proposed now, before anything is awaited.

    Args:
        is_over: whether the controller lost its office; what is returned then is of no use.
    """
    for _ in range(ATTEMPTS_MAX):
        entry = await run_in_turns(group_steps(_preparing(controller, request), work_max=work_max), turns)
        if is_over() or entry.topics.is_current(controller.state):
            return entry
        probe("controller.creation.overtaken")
    return run_all(_preparing(controller, request))
