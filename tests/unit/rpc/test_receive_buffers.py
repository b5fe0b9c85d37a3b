"""A buffer of a large frame grows although a profiler or a traceback still holds a view of it."""

import pytest

from logcluster.model.limits import MIB
from logcluster.protocols.kafka.codec.frames import SIZE, SPACE_SIZE_BYTES, FrameReader
from logcluster.rpc.lane.frames import FRAME_HEADER, FrameDecoder

PAYLOAD = bytes(range(256)) * (9 * MIB // 256)


@pytest.mark.parametrize("protocol", ["lane", "kafka"])
def test_a_large_frame_arrives_while_old_views_are_held(protocol):
    if protocol == "lane":
        reader, header = FrameDecoder(frame_size_bytes_max=16 * MIB), FRAME_HEADER.pack(len(PAYLOAD), 1, 1)
    else:
        reader, header = FrameReader(memoryview(bytearray(SPACE_SIZE_BYTES))), SIZE.pack(len(PAYLOAD))
    rest, views, frames = memoryview(header + PAYLOAD), [], []
    while rest:
        views.append(reader.buffer())
        size = min(len(views[-1]), len(rest))
        views[-1][:size], rest = rest[:size], rest[size:]
        frames += reader.received(size)
    assert frames == [(1, 1, PAYLOAD) if protocol == "lane" else PAYLOAD]
