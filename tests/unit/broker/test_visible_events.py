"""Group events are stored as text, so topic names must be hidden in the wording of every version."""

from dataclasses import dataclass
from types import SimpleNamespace

import pytest

from logcluster.broker.requests.visibility import HIDDEN, visible_events
from logcluster.core.coordinators.groups.assignment import TopicSize, _lost_rights, difference
from logcluster.core.coordinators.groups.requests import GroupEvents


@dataclass
class Event:
    reason: str


def sizes(**partitions):
    return {
        name.encode(): TopicSize(topic=name, topic_id=name.encode(), partitions=n) for name, n in partitions.items()
    }


GROUP = SimpleNamespace(targets={"m": SimpleNamespace(topic_names={b"id": "secret"})})
CURRENT = [
    difference(sizes(), sizes(orders=1, secret=1)),
    difference(sizes(orders=1, secret=1), sizes()),
    difference(sizes(orders=1, secret=1), sizes(orders=2, secret=2)),
    _lost_rights(GROUP, SimpleNamespace(by_member={})),
]
RELEASED = [
    "orders is new, secret is new",
    "orders is gone, secret is gone",
    "orders has 2 partitions, secret has 2 partitions",
    "member m may not read secret any more",
]


@pytest.mark.parametrize("reason", CURRENT + RELEASED)
def test_only_the_hidden_topic_is_replaced_in_a_reason(reason):
    assert "secret" in reason

    shown = visible_events(GroupEvents(events=((1, Event(reason)),)), lambda topic: topic == "orders")

    assert shown.events == ((1, Event(reason.replace("secret", HIDDEN))),)
