"""The listener's window over a session's messages, across a change of the link to its shard."""

from unittest.mock import Mock

from logcluster.core.mqtt.messages import EXPIRY_HEADER, make_entry, read_record
from logcluster.protocols.mqtt.core.inbox import PACKET_IDS
from logcluster.protocols.mqtt.core.outgoing import Source, Window


def entry(qos, headers=()):
    return make_entry(read_record(b"t", b"payload", headers, 0).body, qos, retain=False)


def new_window(deliveries, receive_max=10):
    window = Window(Source(lambda: None), receive_max)
    window.add(window.source, deliveries)
    return window


def take(window, wall_ms=0, rights=None):
    """Return the packet IDs, those of PUBREL negated."""
    return [number if data else -number for number, _, data in window.take(1 << 20, wall_ms, rights)]


def reattach(window):
    window.reattach(Source(lambda: None))
    return window.source


def test_a_new_shard_leader_repeats_nothing_to_the_client():
    deliveries = [(sequence, False, entry(1)) for sequence in range(3)]
    window = new_window(deliveries[:2])
    assert take(window) == [1, 2]
    window.acknowledge(1)
    source = reattach(window)
    window.add(source, deliveries)
    assert take(window) == [3]
    assert window.report(source).finished == [0]


def test_pubrel_waits_for_the_shard_and_keeps_the_order_of_the_pubrecs():
    deliveries = [(sequence, False, entry(2)) for sequence in range(2)]
    window = new_window(deliveries)
    take(window)
    window.receive(1)
    window.report(window.source)
    source = reattach(window)
    window.receive(2)
    assert window.report(source).received == []
    window.add(source, deliveries)
    assert window.report(source).received == [0, 1]
    window.add(source, [(1, False, None)])
    assert take(window) == []
    window.add(source, [(0, False, None)])
    assert take(window) == [-1, -2]


def test_a_packet_id_that_the_client_still_holds_is_not_used_again():
    window = new_window([(0, False, entry(1)), (PACKET_IDS, False, entry(1))])
    assert take(window) == [1]
    window.acknowledge(1)
    assert take(window) == [1]


def test_a_withheld_qos_2_message_is_released_if_the_client_may_know_its_packet_id():
    window = new_window([(0, True, entry(2)), (1, False, entry(2))])
    assert take(window, rights=Mock(may_receive=lambda _: False, is_suspended=lambda _: False)) == []
    assert window.report(window.source)[:2] == ([0], [1])


def test_expired_messages_and_repeated_qos_0_are_finished_unsent():
    expiring = entry(1, [(EXPIRY_HEADER, b"1")])
    window = new_window([(0, True, entry(0)), (1, True, expiring), (2, False, expiring)])
    assert take(window, wall_ms=5_000) == [2]
    assert window.report(window.source).finished == [0, 2]
