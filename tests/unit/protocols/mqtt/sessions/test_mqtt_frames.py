"""The queue of a link between a listener and a shard."""

import tracemalloc

from logcluster.protocols.mqtt.sessions.frames import FRAME_ITEMS, FrameQueue
from logcluster.protocols.mqtt.sessions.link_messages import Deliver, End, decode_events


def test_a_link_sends_its_items_in_order_in_bounded_frames():
    wakes = []
    queue = FrameQueue(lambda: wakes.append(None))
    items = [End(handle, 0, "") for handle in range(FRAME_ITEMS + 1)]
    for item in items:
        queue.put(item)
    assert decode_events(queue.take()) == items[:-1]
    assert len(wakes) == 2
    assert decode_events(queue.take()) == items[-1:]
    assert queue.take() == b""


def test_a_message_for_many_clients_is_not_copied_while_it_waits_for_the_link():
    queue, entry = FrameQueue(lambda: None), bytes(1 << 20)
    tracemalloc.start()
    try:
        for handle in range(100):
            queue.put(Deliver(handle, [(0, False, entry)]))
        assert tracemalloc.get_traced_memory()[0] < len(entry)
    finally:
        tracemalloc.stop()
    assert len(decode_events(queue.take())) == 1
