"""The last writers of a run: who is waited for."""

from __future__ import annotations

import random
from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any, cast

from logcluster_sim.workload.final import ProbingActor


async def test_nobody_waits_for_a_topic_that_is_deleted_before_the_probe_begins() -> None:
    topic = SimpleNamespace(keys=[SimpleNamespace(key="gone-0")])
    ledger: Any = SimpleNamespace(promised_topics=lambda: [topic], usable_keys=list)
    probe = ProbingActor(cast(Any, SimpleNamespace()), ledger, random.Random(1), "probe")
    assert probe.missing
    client: Any = SimpleNamespace(producer=lambda **options: nullcontext())
    await probe.work(client, cast(Any, None))
    assert probe.is_complete
