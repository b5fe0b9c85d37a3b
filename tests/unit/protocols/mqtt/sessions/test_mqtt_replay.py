"""The replay of a bridge whose state has packet ID 100. The cluster's value is `c`."""

import pytest

from logcluster.core.mqtt.messages import Publication
from logcluster.protocols.mqtt.core.replay import Replay, digest


@pytest.mark.parametrize("shift", [0, 65_435, 65_436])
@pytest.mark.parametrize(
    ("is_changed", "sent", "expected"),
    [
        (False, "c:0 c:0", "drop retain"),
        (False, "c:99 c:102 c:103", "drop drop retain"),
        (False, "c:97 c:98 c:99 c:102", "drop deliver deliver drop"),
        (False, "a:97 c:98 c:99 c:102", "retain retain drop drop"),
        (False, "b:0 a:99", "retain deliver"),
        (True, "a:0 b:0", "drop retain"),
        (True, ":0 a:0", "retain retain"),
        (True, "a:97 :98 b:99 b:102 b:103 d:104", "deliver deliver deliver drop drop retain"),
        (True, "a:-40000 b:-39999", "deliver deliver"),
        (True, "a:97 a:98 a:99 a:102", "deliver drop deliver drop"),
        (True, "a:102 a:-40000 z:103", "deliver drop retain"),
    ],
)
def test_what_becomes_of_each_payload_and_packet_id(is_changed, sent, expected, shift):
    def packet_id(number):
        return number and (number + shift - 1) % 65_535 + 1

    replay, results = Replay(lambda _: True), []
    replay.judge(Publication(b"$SYS/broker/connection/a/state", b"1", 1, True), packet_id(100))
    replay.add_value(b"t", b"c")
    replay.add_changes([digest(b"t")] * is_changed)
    for payload, number in (one.split(":") for one in sent.split()):
        judged = replay.judge(Publication(b"t", payload.encode(), int(number != "0"), True), packet_id(int(number)))
        results.append("drop" if judged is None else "retain" if judged.retain else "deliver")
    assert results == expected.split()


def test_a_copy_that_follows_a_change_during_the_replay_is_overruled():
    replay = Replay(lambda _: True)
    replay.judge(Publication(b"$SYS/broker/connection/a/state", b"1", 1, True), 100)
    replay.add_value(b"t", b"c")
    replay.supersede(b"t")
    first, second = (replay.judge(Publication(b"t", b"c", 1, True), packet_id) for packet_id in (98, 99))
    assert (first, second.retain, list(replay.overruled)) == (None, False, [b"t"])
