"""The ablation of reads from followers removes its safeguard."""

from __future__ import annotations

from support.sim.ablations_support import proves

from logcluster.sim.scenarios.readers import SCENARIOS


def test_follower_reads_below_high_watermark() -> None:
    (scenario,) = (one for one in SCENARIOS if one.name == "seen-on-one-follower")
    proves("follower-reads-below-high-watermark", lambda: not scenario.run(ablated=False))
