"""The kinds of devices, their topics, and the settings of an MQTT run. All are drawn from the seed."""

from __future__ import annotations

import random
from dataclasses import dataclass, replace
from typing import Any, Final

TOPICS: Final = (b"a/1", b"a/2", b"a/3/x", b"b/1")
WILL_TOPIC: Final = b"a/will"
FILTERS: Final = (b"#", b"a/#", b"a/+", b"+/1", b"a/1", b"b/#")
SHARE: Final = b"$share/workers/a/#"
LOG_TOPICS: Final = ("mqtt", "mqtt-b")
NEVER_EXPIRES: Final = 2**32 - 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Habits:
    """How one device behaves.

    Attributes:
        is_persistent: it resumes one session for the whole run. Otherwise each connection starts a clean one.
        returns: it keeps its client ID. Otherwise no later connection takes its session over.
        drop_probability: of ending the connection at each step of an exchange.
        publish_ms_max: the longest pause between two bursts of messages, or 0 if it does not publish.
        changes_filters: it also subscribes and unsubscribes all the time.
    """

    is_v5: bool
    is_persistent: bool
    expiry_s: int
    receive_max: int
    keep_alive_s: int
    connection_ms_max: int
    sleep_ms_max: int
    acknowledge_ms_max: int
    drop_probability: float
    will_probability: float
    returns: bool = True
    publish_ms_max: int = 0
    burst_max: int = 1
    filters: tuple[tuple[bytes, int], ...] = ()
    changes_filters: bool = False


def _draw(rng: random.Random, *, is_persistent: bool) -> Habits:
    is_v5 = rng.random() < 0.7
    return Habits(
        is_v5=is_v5,
        is_persistent=is_persistent,
        expiry_s=NEVER_EXPIRES if is_persistent else rng.choice((0, 0, 1)) * is_v5,
        receive_max=rng.choice((1, 3, 20, 65_535)) if is_v5 else 65_535,
        keep_alive_s=rng.choice((0, 1, 60)),
        connection_ms_max=rng.choice((600, 3_000, 20_000)),
        sleep_ms_max=rng.choice((30, 30, 300, 2_500)),
        acknowledge_ms_max=rng.choice((0, 0, 30, 300)),
        drop_probability=rng.choice((0.0, 0.005, 0.03)),
        will_probability=rng.choice((0.0, 0.5, 1.0)),
    )


def draw_fleet(rng: random.Random) -> dict[str, Habits]:
    """Return the devices of a run by name. There is always a persistent publisher and a persistent subscriber."""
    fleet: dict[str, Habits] = {}
    filters: tuple[tuple[bytes, int], ...]
    for number in range(rng.randint(2, 3)):
        burst_max, pause_ms = rng.choice(((1, 100), (4, 300), (12, 800)))
        habits = _draw(rng, is_persistent=number == 0 or rng.random() < 0.6)
        filters = ((rng.choice(FILTERS), 2),) if rng.random() < 0.2 else ()
        fleet[f"publisher-{number}"] = replace(
            habits, publish_ms_max=pause_ms, burst_max=burst_max, filters=filters, sleep_ms_max=rng.choice((30, 300))
        )
    fleet["subscriber-0"] = replace(_draw(rng, is_persistent=True), filters=((b"#", 2),))
    steady = replace(_draw(rng, is_persistent=True), drop_probability=0.0, connection_ms_max=20_000, sleep_ms_max=30)
    fleet["browser"] = replace(steady, changes_filters=True)
    for number in range(1, rng.randint(2, 3)):
        filters = tuple((one, rng.choice((0, 1, 2, 2))) for one in rng.sample(FILTERS, rng.randint(1, 2)))
        habits = _draw(rng, is_persistent=rng.random() < 0.6)
        changes_filters = rng.random() < 0.3
        fleet[f"subscriber-{number}"] = replace(habits, filters=filters, changes_filters=changes_filters)
    for number in range(rng.choice((0, 2, 3))):
        habits = _draw(rng, is_persistent=number == 0 or rng.random() < 0.5)
        fleet[f"worker-{number}"] = replace(habits, filters=((SHARE, rng.choice((1, 2))),))
    for number in range(rng.randint(1, 2)):
        fleet[f"sensor-{number}"] = replace(_draw(rng, is_persistent=False), returns=False, will_probability=1.0)
    return fleet


def draw_settings(rng: random.Random) -> dict[str, Any]:
    """Return the nodes' settings. Few shards put several sessions into each."""
    return {
        "mqtt.partitions": rng.choice((1, 2, 3)),
        "mqtt.topics": f"b/#={LOG_TOPICS[1]}",
        "mqtt.receive_max": rng.choice((2, 8, 1_024)),
        "mqtt.queued_messages_max": rng.choice((12, 30, 1_000_000)),
    }
