"""Safeguards of MQTT sessions: QoS 2 is exactly once in both directions, across reconnects and failovers."""

from __future__ import annotations

from functools import partial
from typing import Final

from logcluster.broker.mqtt.connection import SessionAttachment
from logcluster.broker.mqtt.dispatching import Dispatching
from logcluster.broker.mqtt.evictions import Evictions
from logcluster.broker.mqtt.listeners import Listeners
from logcluster.broker.mqtt.retained import RetainedShard
from logcluster.broker.mqtt.shard import SessionShard
from logcluster.core.mqtt.dispatch import Dispatcher
from logcluster.core.mqtt.forwarding import Forwarding
from logcluster.core.mqtt.inbox import Inbox
from logcluster.core.mqtt.outgoing import Window
from logcluster.core.mqtt.sessions import Sessions
from logcluster.sim.ablations.ablation import Ablation
from logcluster.sim.ablations.editing import Edit, Patch

_ablation: Final = partial(Ablation, profile="mqtt")

ABLATIONS: Final = (
    _ablation(
        name="mqtt-packet-id-stored",
        safeguard="the packet ID of a QoS 2 message from a client is stored together with the message",
        promise="P4",
        source="MQTT 5, section 4.3.3: a PUBLISH with an unreleased packet ID is not delivered again",
        expected=frozenset({"mqtt-stored-twice"}),
        patch=Patch(
            Edit(
                Sessions.publish, "self._journal.put(key, PacketIdRecord(checksum) if stores_checksum else Mark())", ""
            )
        ),
    ),
    _ablation(
        name="mqtt-forward-stored-sequence",
        safeguard="a shard's new leader forwards staged messages with the stored producer ID and sequence",
        promise="P4",
        source="KIP-98: a retry is identified by producer id and sequence",
        expected=frozenset({"mqtt-stored-twice"}),
        patch=Patch(Edit(Forwarding.restore_line, "Line(record)", "Line(record._replace(producer_id=NO_PRODUCER_ID))")),
    ),
    _ablation(
        name="mqtt-cursor-with-inbox",
        safeguard="a shard stores its position in the log in the same batch as the entries of its inboxes",
        promise="P4",
        source="storing offsets with the output, as exactly-once sinks do",
        expected=frozenset({"mqtt-repeated"}),
        patch=Patch(Edit(Dispatcher.save_step, "self._cursors.save()", "pass")),
    ),
    _ablation(
        name="mqtt-split-record-resumes",
        safeguard="a record whose subscribers need several batches continues after the last session that has it",
        promise="P1",
        source="a message with more subscribers than one batch can hold",
        expected=frozenset({"mqtt-lost", "mqtt-share-lost"}),
        patch=Patch(Edit(Dispatcher.dispatch, "= record.offset, last_id, True", "= record.offset, 2**62, True")),
    ),
    _ablation(
        name="mqtt-release-before-pubrel",
        safeguard="PUBREL is sent only when the session has stored that the message is released",
        promise="P4",
        source="MQTT 5, section 4.3.3: a sender must not resend the PUBLISH once it has sent PUBREL",
        expected=frozenset({"mqtt-repeated"}),
        patch=Patch(
            Edit(
                Inbox.save,
                "releasing, self._releasing = self._releasing, []",
                "releasing, early, self._releasing = [], self._releasing, []\n"
                "    self._on_saved(self._committed, self._stored_floor, early)",
            )
        ),
    ),
    _ablation(
        name="mqtt-listener-knows-repeats",
        safeguard="the listener does not pass on what a shard's new leader delivers again",
        promise="P4",
        source="MQTT 5, section 4.4: messages are resent only after a reconnect",
        expected=frozenset({"mqtt-repeated"}),
        patch=Patch(
            Edit(
                Window.add,
                "if sequence >= self.received_end:",
                "if sequence != DIRECT and sequence not in self._unfinished:",
            )
        ),
    ),
    _ablation(
        name="mqtt-takeover-fences",
        safeguard="a connection whose session was taken over is closed, and its late packets have no effect",
        promise="P4",
        source="MQTT 5, section 3.1.4, and a PUBLISH that is delayed on the old connection",
        expected=frozenset({"mqtt-stored-twice"}),
        patch=Patch(
            Edit(Evictions.evict, "error is not None and ", "False and "),
            Edit(Evictions._evict, "and session.producer is not None", "and False"),
            Edit(Listeners._session_of, "session.reader is reader", "self._sessions.is_live(session)"),
        ),
    ),
    _ablation(
        name="mqtt-epoch-fenced",
        safeguard="a shard fences the producer epoch of a lost connection in every partition before it ends it",
        promise="P4",
        source="MQTT 5, section 4.6, and a broker that wakes from a pause with unread packets",
        expected=frozenset({"mqtt-stale-write"}),
        profile="mqtt-pauses",
        patch=Patch(Edit(Evictions._evict, "and session.producer is not None", "and False")),
    ),
    _ablation(
        name="mqtt-epoch-granted",
        safeguard="a connection publishes in a later producer epoch only after its shard has stored that epoch",
        promise="P4",
        source="KIP-98: a fenced producer cannot choose its next epoch",
        expected=frozenset({"mqtt-stale-write"}),
        profile="mqtt-pauses",
        patch=Patch(
            Edit(SessionAttachment.use_producer, "if self.has_ended:", "if False:"),
            Edit(SessionAttachment.use_producer, "if producer is not None:", "if False:"),
        ),
    ),
    _ablation(
        name="mqtt-will-of-dead-broker",
        safeguard="a shard ends the connections of a dead broker, and publishes their wills",
        promise="P1",
        source="MQTT 5, section 3.1.2.5: the will is published when the server fails",
        expected=frozenset({"mqtt-will-lost"}),
        patch=Patch(Edit(SessionShard._watch_owners, "await self._end_lost_connections()", "pass")),
    ),
    _ablation(
        name="mqtt-subscribe-at-log-end",
        safeguard="a subscription starts only when its shard has dispatched what the log had at SUBSCRIBE",
        promise="P3",
        source="MQTT 5, section 3.3.1.3: only retained messages reach later subscribers",
        expected=frozenset({"mqtt-before-subscribe"}),
        profile="mqtt-lag",
        patch=Patch(
            Edit(Dispatching._start_all, "ends = await ", "ends = {} if following.is_on else await "),
            Edit(Dispatching._start_all, "following.reach(_behind(found, ends),", "following.reach({},"),
        ),
    ),
    _ablation(
        name="mqtt-retained-before-store",
        safeguard="a search for retained messages includes those that have not reached the state store",
        promise="P1",
        source="a client that subscribes through one broker just after another has published through a second",
        expected=frozenset({"mqtt-retained-stale"}),
        patch=Patch(Edit(RetainedShard.find, "sorted(self._recent.values())", "[]")),
    ),
)
