"""MQTT devices under random faults."""

from __future__ import annotations

import random

import pytest
from sizes import sized

from logcluster.protocols.mqtt.core import dispatch
from logcluster_sim.ablations.profiles import draw_profile_plan
from logcluster_sim.run import RunOptions, RunResult, run_seed

DURATION_MS = 3_000

pytestmark = pytest.mark.timeout(600)


def passes(options: RunOptions) -> RunResult:
    result = run_seed(options)
    assert result.passed, f"{options}: {[str(finding) for finding in result.findings]}"
    return result


@pytest.mark.parametrize("seed", sized(small=[2], medium=[4], long=range(5, 9)))
def test_mqtt_seeds_pass(seed: int) -> None:
    statistics = passes(RunOptions(seed=seed, mqtt=True, duration_ms=DURATION_MS)).statistics
    assert statistics["mqtt.pubcomp.ok"] > 5
    assert statistics["mqtt.delivery.qos2"] > 5


@pytest.mark.parametrize("seed", sized(small=[], medium=[1], long=range(2, 6)))
def test_mqtt_seeds_pass_with_long_pauses(seed: int) -> None:
    plan = draw_profile_plan("mqtt-pauses", random.Random(f"{seed}/plan"), brokers=3, duration_ms=8_000)
    assert passes(RunOptions(seed=seed, mqtt=True, plan=plan)).statistics["mqtt.pubcomp.ok"] > 5


@pytest.mark.parametrize("seed", sized(small=[], medium=[1], long=range(2, 8)))
def test_mqtt_seeds_pass_when_every_payload_is_shared(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("SHARED_BYTES_MIN", "SHARED_TARGETS_MIN"):
        monkeypatch.setattr(dispatch, name, 1)
    plan = draw_profile_plan("mqtt", random.Random(f"{seed}/plan"), brokers=3, duration_ms=DURATION_MS)
    passes(RunOptions(seed=seed, mqtt=True, plan=plan))


@pytest.mark.long
def test_failovers_reach_the_rare_paths_of_mqtt() -> None:
    missing = {
        "mqtt.delivery.repeat_ignored",
        "mqtt.dispatch.record_split",
        "mqtt.forward.repeated",
        "mqtt.inbox.read_from_store",
        "mqtt.publish.repeated",
        "mqtt.session.owner_lost",
        "mqtt.session.refilled",
        "mqtt.session.resumed",
        "mqtt.session.taken_over",
    }
    for seed in range(1, 30):
        plan = draw_profile_plan("mqtt", random.Random(f"{seed}/plan"), brokers=3, duration_ms=DURATION_MS)
        probes = passes(RunOptions(seed=seed, mqtt=True, plan=plan)).probes
        missing = {name for name in missing if not probes.get(name)}
        if not missing:
            break
    assert not missing


@pytest.mark.long
def test_an_mqtt_seed_always_does_the_same() -> None:
    options = RunOptions(seed=2, mqtt=True, duration_ms=DURATION_MS)
    assert run_seed(options).trace_hash == run_seed(options).trace_hash
