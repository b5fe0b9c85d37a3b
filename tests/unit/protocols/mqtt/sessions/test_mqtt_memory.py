"""What a shard charges to its pools is close to the memory that it takes."""

import tracemalloc
from unittest.mock import Mock

import pytest

from logcluster.core.mqtt import records
from logcluster.core.mqtt.requests import Subscription
from logcluster.core.rights.pools import Pool
from logcluster.protocols.mqtt.core import session
from logcluster.protocols.mqtt.core.budgets import Budgets, Limits
from logcluster.protocols.mqtt.core.forwarding import Forwarding
from logcluster.protocols.mqtt.core.inbox import InboxHost
from logcluster.protocols.mqtt.core.journal import Journal
from logcluster.protocols.mqtt.core.sessions import Sessions
from logcluster.wire.mqtt_records import decode_record, encode_record


class Shard:
    def __init__(self):
        self.pool, journal = Pool("pool", 1 << 30), Journal(encode_record, lambda: None)
        budgets = Budgets(*(self.pool.account() for _ in range(5)), Mock(), Mock())
        host, forwarding = InboxHost(journal, Mock(), Mock(), Mock(), budgets), Forwarding(journal, budgets, Mock())
        self.sessions = Sessions(
            host, forwarding, Limits(*[1 << 30] * 4), Mock(), Mock(), may_publish_will=Mock(), is_deleted=Mock()
        )

    def load(self, kind, number, record, suffix=b""):
        self.sessions.restore(records.numbered_key(kind, number) + suffix, decode_record(kind, encode_record(record)))

    def add(self, number, will=None):
        self.load(
            records.SESSION, number, records.SessionRecord(f"c{number}", "u", 999, changed_at_ms=2**40, will=will)
        )
        self.load(records.INBOX, number, records.InboxRecord(tail=1, size_bytes=300))

    def subscribe(self, topic_filter):
        self.load(records.SUBSCRIPTION, 0, Subscription(topic_filter.encode(), 1))

    def measure(self, step, count=500):
        self.add(0)
        tracemalloc.start()
        try:
            for number in range(1_000, 1_000 + count):
                step(self, number)
            return tracemalloc.get_traced_memory()[0]
        finally:
            tracemalloc.stop()


WILL = records.LogMessage("mqtt", 0, b"status", bytes(500), [("name", b"value")] * 20)
STEPS = {
    "session": Shard.add,
    "will": lambda shard, n: shard.add(n, WILL),
    "plain filter": lambda shard, n: shard.subscribe(f"devices/{n}/set"),
    "deep filter": lambda shard, n: shard.subscribe(f"d/{n}/{'a/' * 61}#"),
    "deep pair": lambda shard, n: shard.subscribe(f"d/{n // 2}/{'a/' * 60}{n}/#"),
    "branch for each filter": lambda shard, n: shard.subscribe("/".join(f"{n:b}#")),
    "long pair": lambda shard, n: shard.subscribe(f"{n // 2}{'a' * 4_000}/{n}/#"),
    "packet ID": lambda shard, n: shard.load(records.PACKET_ID, 0, records.PacketIdRecord(2**31), n.to_bytes(2)),
}


@pytest.mark.parametrize("name", STEPS)
def test_the_charge_for_stored_mqtt_state_covers_its_memory(name):
    shard = Shard()
    assert 0.3 < shard.measure(STEPS[name]) / shard.pool.used_bytes < 1.15


def test_removed_subscriptions_leave_no_large_tables():
    def churn(shard, number):
        shard.add(number)
        index, owner = shard.sessions.index, shard.sessions.by_client_id[f"c{number}"]
        filters = [b"%d/%d/#" % (number, other) for other in range(200)]
        for one in filters:
            index.add(owner, Subscription(one, 1))
        for one in filters[2:]:
            index.remove(owner, one)

    assert Shard().measure(churn, 20) < 20 * 6_000


def test_the_cache_of_matches_is_bounded_in_bytes(monkeypatch):
    monkeypatch.setattr(session, "CACHE_BYTES_MAX", 50_000)
    assert Shard().measure(lambda shard, n: shard.sessions.index.targets(b"%1000d" % n)) < 60_000
