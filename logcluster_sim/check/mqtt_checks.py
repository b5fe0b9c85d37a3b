"""Checks of MQTT clients with persistent sessions.

A message is a topic and a number. Each topic has one publisher, which numbers its messages in order. A reader is a
subscriber, a shared subscription or the log topic; it is owed every acknowledged message that was published after it
had subscribed.

Client libraries hide their resends, on which the storage and order rules of `mqtt_rules.Judge` depend. The rules here
need neither those nor the log, and are stricter about order.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final

from logcluster_sim.check.entries import Index
from logcluster_sim.check.history import Event
from logcluster_sim.check.message_checks import NS_PER_MS
from logcluster_sim.check.mqtt_book import Delivery
from logcluster_sim.check.mqtt_rules import repeat_anomaly
from logcluster_sim.check.registry import Check, Findings

LOG_READER: Final = "log"
"""The reader of the log topic. It needs no subscription, and reads at the end of the run."""
Message = tuple[str, int]


@dataclass(slots=True)
class Reader:
    """A subscription and its deliveries, in the order in which they arrived."""

    qos: int = 2
    is_shared: bool = False
    since_ns: int | None = None
    receipts: dict[Message, list[Event]] = field(default_factory=dict)


@dataclass(slots=True)
class Traffic:
    """The MQTT events of a history."""

    published: dict[Message, Event] = field(default_factory=dict)
    acknowledged: dict[Message, Event] = field(default_factory=dict)
    readers: dict[str, Reader] = field(default_factory=dict)
    connects: dict[str, list[Event]] = field(default_factory=dict)
    end: Event | None = None

    @classmethod
    def of(cls, events: Iterable[Event]) -> Traffic:
        """Collect events, which must be in order for each client."""
        found = cls()
        for event in events:
            if event.f == "mqtt_publish" and event.type in ("invoke", "ok"):
                (found.published if event.type == "invoke" else found.acknowledged)[tuple(event.value)] = event
            elif event.f == "mqtt_receive":
                reader = found.readers.setdefault(event.meta["reader"], Reader())
                reader.receipts.setdefault(tuple(event.value), []).append(event)
            elif event.f == "mqtt_subscribe":
                reader = found.readers.setdefault(event.value, Reader())
                reader.qos, reader.is_shared = event.meta["qos"], event.meta["shared"]
                if event.type == "ok" and (reader.since_ns is None or event.t_ns < reader.since_ns):
                    reader.since_ns = event.t_ns
            elif event.f == "mqtt_connect":
                found.connects.setdefault(event.value, []).append(event)
            elif event.f == "mqtt_end":
                found.end = event
                found.readers.setdefault(LOG_READER, Reader()).since_ns = 0
        return found

    def owed(self, reader: Reader) -> list[Message]:
        """The messages that a reader must receive."""
        since_ns = reader.since_ns
        return [] if since_ns is None else [one for one in self.acknowledged if self.published[one].t_ns >= since_ns]

    def missing(self) -> Iterator[tuple[str, Message]]:
        """Yield each reader's name with each message that it is still owed."""
        for name, reader in self.readers.items():
            yield from ((name, message) for message in self.owed(reader) if message not in reader.receipts)


def _check(index: Index, findings: Findings) -> None:
    traffic = Traffic.of(index.events)
    for client_id, connects in traffic.connects.items():
        for event in connects[1:]:
            if not event.meta["session_present"]:
                shown = [connects[0].index, event.index]
                findings.add("mqtt-session-lost", client_id, "CONNACK reported no session", shown)
    for name, reader in traffic.readers.items():
        _check_receipts(traffic, name, reader, findings)
        findings.metrics.setdefault("messages", {})[name] = {
            "confirmed": len(traffic.owed(reader)),
            "received": len(reader.receipts),
            "deliveries": sum(map(len, reader.receipts.values())),
            "redelivered": sum(len(receipts) - 1 for receipts in reader.receipts.values()),
        }
    if traffic.end is not None or findings.options.drain_required:
        for name, message in traffic.missing():
            detail = f"{_text(message)} was acknowledged, but never received"
            findings.add("mqtt-lost", name, detail, [traffic.acknowledged[message].index])
    if traffic.end is not None:
        _check_progress(traffic, traffic.end, findings)


def _check_receipts(traffic: Traffic, name: str, reader: Reader, findings: Findings) -> None:
    latest: dict[str, Message] = {}
    for message, receipts in reader.receipts.items():
        published, shown = traffic.published.get(message), [event.index for event in receipts]
        if published is None or receipts[0].index < published.index:
            findings.add("mqtt-phantom", name, f"{_text(message)} was received, but had not been published", shown)
            continue
        if len(receipts) > 1 and (anomaly := _repeat_anomaly(traffic, reader, message)):
            findings.add(anomaly, name, f"{_text(message)} was received {len(receipts)} times", shown)
        before = latest[message[0]] = max(message, latest.get(message[0], message))
        if before != message and not reader.is_shared:
            detail = f"{_text(message)} was first received after message {before[1]}"
            findings.add("mqtt-reordered", name, detail, [reader.receipts[before][0].index, shown[0]])


def _repeat_anomaly(traffic: Traffic, reader: Reader, message: Message) -> str | None:
    """QoS 1 is checked only for a single session, and only if the log tells how many copies there are."""
    qos = min(reader.qos, traffic.published[message].meta["qos"])
    stored = traffic.readers.get(LOG_READER, Reader()).receipts.get(message, ())
    if qos != 2 and (reader.is_shared or not stored):
        return None
    deliveries = [
        Delivery(
            message[1], one.index, one.meta.get("connection", one.index), qos, False, one.meta.get("dup", True), ()
        )
        for one in reader.receipts[message]
    ]
    return repeat_anomaly(deliveries, 1 if qos == 2 else len(stored))


def _check_progress(traffic: Traffic, end: Event, findings: Findings) -> None:
    limit_ms, count_min = end.meta["pause_ms_max"], end.value

    def check_delay(key: str, what: str, message: Message, start: Event, finish: Event) -> None:
        if (delay_ms := (finish.t_ns - start.t_ns) // NS_PER_MS) > limit_ms:
            detail = f"{_text(message)} was not {what} for {delay_ms} ms; the limit is {limit_ms} ms"
            findings.add("mqtt-progress", key, detail, [start.index, finish.index])

    for message, published in traffic.published.items():
        if (acknowledged := traffic.acknowledged.get(message)) is None:
            findings.add("mqtt-progress", message[0], f"{_text(message)} was never acknowledged", [published.index])
        else:
            check_delay(message[0], "acknowledged", message, published, acknowledged)
    for name, reader in traffic.readers.items():
        owed = traffic.owed(reader)
        counts = Counter(traffic.published[message].meta["qos"] for message in owed)
        if (count := min(counts[1], counts[2])) < count_min:
            detail = f"only {count} messages of one QoS were due, but at least {count_min} are required"
            findings.add("mqtt-progress", name, detail, [end.index])
        for message in owed:
            if name != LOG_READER and message in reader.receipts:
                check_delay(name, "received", message, traffic.acknowledged[message], reader.receipts[message][0])


def _text(message: Message) -> str:
    return f"message {message[1]} of {message[0]}"


CHECKS: Final = (
    Check(
        _check,
        {
            "mqtt-lost": "An acknowledged message must reach the log and every subscription that existed before it.",
            "mqtt-phantom": "Only messages that were published may be delivered.",
            "mqtt-repeated": "A QoS 2 message must arrive once, and a stored QoS 1 message once per connection.",
            "mqtt-unmarked-repeat": "A repeated delivery must have the DUP flag.",
            "mqtt-reordered": "The messages of one publisher and topic must first arrive in the order of publishing.",
            "mqtt-session-lost": "A persistent session must be present at every later connection.",
            "mqtt-progress": "Publishers and subscribers must resume after a failure.",
        },
    ),
)
