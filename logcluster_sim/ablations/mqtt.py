"""Safeguards of MQTT sessions: QoS 2 is exactly once in both directions, across reconnects and failovers."""

from __future__ import annotations

from functools import partial
from typing import Final

from logcluster_sim.ablations.ablation import Ablation

_ablation: Final = partial(Ablation, profile="mqtt")

ABLATIONS: Final = (
    _ablation(
        name="mqtt-packet-id-stored",
        safeguard="the packet ID of a QoS 2 message from a client is stored together with the message",
        promise="P4",
        source="MQTT 5, section 4.3.3: a PUBLISH with an unreleased packet ID is not delivered again",
        expected=frozenset({"mqtt-stored-twice"}),
    ),
    _ablation(
        name="mqtt-forward-stored-sequence",
        safeguard="a shard's new leader forwards staged messages with the stored producer ID and sequence",
        promise="P4",
        source="KIP-98: a retry is identified by producer id and sequence",
        expected=frozenset({"mqtt-stored-twice"}),
    ),
    _ablation(
        name="mqtt-cursor-with-inbox",
        safeguard="a shard stores its position in the log in the same batch as the entries of its inboxes",
        promise="P4",
        source="storing offsets with the output, as exactly-once sinks do",
        expected=frozenset({"mqtt-repeated"}),
    ),
    _ablation(
        name="mqtt-split-record-resumes",
        safeguard="a record whose subscribers need several batches continues after the last session that has it",
        promise="P1",
        source="a message with more subscribers than one batch can hold",
        expected=frozenset({"mqtt-lost", "mqtt-share-lost"}),
    ),
    _ablation(
        name="mqtt-release-before-pubrel",
        safeguard="PUBREL is sent only when the session has stored that the message is released",
        promise="P4",
        source="MQTT 5, section 4.3.3: a sender must not resend the PUBLISH once it has sent PUBREL",
        expected=frozenset({"mqtt-repeated"}),
    ),
    _ablation(
        name="mqtt-listener-knows-repeats",
        safeguard="the listener does not pass on what a shard's new leader delivers again",
        promise="P4",
        source="MQTT 5, section 4.4: messages are resent only after a reconnect",
        expected=frozenset({"mqtt-repeated"}),
    ),
    _ablation(
        name="mqtt-takeover-fences",
        safeguard="a connection whose session was taken over is closed, and its late packets have no effect",
        promise="P4",
        source="MQTT 5, section 3.1.4, and a PUBLISH that is delayed on the old connection",
        expected=frozenset({"mqtt-stored-twice"}),
    ),
    _ablation(
        name="mqtt-epoch-fenced",
        safeguard="a shard fences the producer epoch of a lost connection in every partition before it ends it",
        promise="P4",
        source="MQTT 5, section 4.6, and a broker that wakes from a pause with unread packets",
        expected=frozenset({"mqtt-stale-write"}),
        profile="mqtt-pauses",
    ),
    _ablation(
        name="mqtt-epoch-granted",
        safeguard="a connection publishes in a later producer epoch only after its shard has stored that epoch",
        promise="P4",
        source="KIP-98: a fenced producer cannot choose its next epoch",
        expected=frozenset({"mqtt-stale-write"}),
        profile="mqtt-pauses",
    ),
    _ablation(
        name="mqtt-will-of-dead-broker",
        safeguard="a shard ends the connections of a dead broker, and publishes their wills",
        promise="P1",
        source="MQTT 5, section 3.1.2.5: the will is published when the server fails",
        expected=frozenset({"mqtt-will-lost"}),
    ),
    _ablation(
        name="mqtt-subscribe-at-log-end",
        safeguard="a subscription starts only when its shard has dispatched what the log had at SUBSCRIBE",
        promise="P3",
        source="MQTT 5, section 3.3.1.3: only retained messages reach later subscribers",
        expected=frozenset({"mqtt-before-subscribe"}),
        profile="mqtt-lag",
    ),
    _ablation(
        name="mqtt-retained-before-store",
        safeguard="a search for retained messages includes those that have not reached the state store",
        promise="P1",
        source="a client that subscribes through one broker just after another has published through a second",
        expected=frozenset({"mqtt-retained-stale"}),
    ),
)
