"""The ranges of a subscription's window, against a plain list of offsets."""

from __future__ import annotations

from random import Random

import pytest

from logcluster.model.limits import MIB
from logcluster.protocols.grpc.messaging.core.window import Track, Window


@pytest.mark.parametrize("count_max", [50, None])
def test_the_window_follows_gaps_and_partial_acknowledgements(count_max: int | None) -> None:
    rng, window, track = Random(1), Window(count_max, MIB), Track("t", b"", 0, pass_id="p")
    window.tracks["t", 0] = track
    held: list[int] = []
    for _ in range(3_000):
        if window.has_room(track) and rng.random() < 0.6:
            count, start = rng.randint(1, min(10, window.room(track).record_count)), track.position
            start += rng.choice((0, 0, 1, 2**33))
            offsets = sorted(rng.sample(range(start, start + count * rng.choice((1, 3))), count))
            window.sent(track, offsets, count * rng.choice((10, 20_000)))
            held += offsets
        elif held:
            count = rng.randint(1, len(held))
            assert window.acknowledge(track, held[count - 1], None, "p")
            assert track.processed > held[count - 1]
            del held[:count]
        if not held:
            assert (track.processed, window.size_bytes) == (track.position, 0)
        elif count_max is None:
            assert track.processed <= held[0]
        else:
            assert (track.processed, window.room(track).record_count) == (held[0], count_max - len(held))


def test_single_records_between_markers_take_few_ranges() -> None:
    window, track = Window(None, 16 * MIB), Track("t", b"", 0)
    window.tracks["t", 0] = track
    while window.has_room(track):
        window.sent(track, [track.position + 1], 200)
    assert 16 * len(track.unacknowledged) <= window.memory_bytes < 5_000
