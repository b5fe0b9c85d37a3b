"""Brokers keep nothing of clients, queues, topics and peers that have gone, and the census notices if they do."""

import pytest
from support.leaks.churn import Churn
from support.leaks.traffic import TOPIC

from logcluster.broker.replication.compactor import Compactor
from logcluster.broker.requests.access import Access
from logcluster.model import internal_topics as internal
from logcluster.protocols.amqp.connection import AmqpConnection

MOVED = (TOPIC, internal.GROUP_TOPIC, internal.TRANSACTION_TOPIC, internal.CATALOG_TOPIC, internal.MQTT_SESSIONS_TOPIC)
STAYING = ("mqtt", internal.QUEUE_TOPIC, internal.SCHEDULE_TOPIC, internal.MQTT_RETAINED_TOPIC)
LONG = pytest.mark.long


@pytest.mark.parametrize("rounds", [3, pytest.param(12, marks=LONG)])
def test_a_broker_keeps_nothing_of_its_clients(rounds):
    """One broker leads everything throughout, so no change of leader clears a leak away."""
    churn = Churn(brokers=1)

    async def one_round():
        await churn.visit_all(drops=False)
        await churn.visit_all(drops=True)
        await churn.use_open_connections()

    counts = churn.assert_no_leaks(one_round, rounds=rounds)
    assert all(counts[f"bytes of {topic}"] for topic in (*MOVED, *STAYING) if internal.is_internal(topic))


@pytest.mark.parametrize(("rounds", "seed"), [(2, 1), pytest.param(8, 2, marks=LONG)])
def test_survivors_keep_nothing_of_killed_peers_moves_and_former_leaders(rounds, seed):
    """Clients of broker 0 reach leaders on broker 1 too. Each round ends with the same replicas and leaders."""
    churn = Churn(brokers=4, seed=seed)
    lasting = (*MOVED, *STAYING, "sqs.lasting", "sqs.lasting.fifo")
    homes = {topic: [[0, 2, 3], [1, 0, 2]][index % 2] for index, topic in enumerate(lasting)}

    async def one_round():
        await churn.visit_all(drops=churn.round_count % 2 == 0)
        victim = 2 + churn.round_count % 2
        await churn.move(dict.fromkeys(MOVED, (victim, 1, 5 - victim)))
        await churn.kill(victim)
        topics = lasting if churn.round_count == 2 else MOVED  # the second round creates the last of them
        await churn.move({topic: homes[topic] for topic in topics})

    churn.assert_no_leaks(one_round, rounds=rounds)


@pytest.mark.medium
def test_planted_leaks_are_named(monkeypatch):
    connection_lost, wants_compaction = AmqpConnection.connection_lost, Compactor._wants_compaction
    churn = Churn(brokers=1)

    def keep_connection(self, error):
        vars(churn.world.nodes[0].node).setdefault("closed", []).append(self)
        connection_lost(self, error)

    def keep_number(self, *arguments):
        vars(self).setdefault("numbers", {})[churn.round_count] = 0
        return is_known(self, *arguments)

    def skip_catalog(self, partition):
        return partition.topic != internal.CATALOG_TOPIC and wants_compaction(self, partition)

    is_known = Access._is_known
    monkeypatch.setattr(AmqpConnection, "connection_lost", keep_connection)
    monkeypatch.setattr(Access, "_is_known", keep_number)
    monkeypatch.setattr(Compactor, "_wants_compaction", skip_catalog)
    with pytest.raises(AssertionError) as failure:
        churn.assert_no_leaks(lambda: churn.visit("amqp", drops=False), rounds=3)
    report = str(failure.value)
    assert "objects of logcluster.protocols.amqp.connection.AmqpConnection: 4 -> 7 -> 10 -> 13 -> 16" in report
    assert "length of Node.closed: 3 -> 6 -> 9 -> 12 -> 15" in report
    assert "length of Access.numbers: 4 -> 7 -> 10 -> 13 -> 16" in report
    assert f"bytes of {internal.CATALOG_TOPIC}: " in report
    assert f"bytes of {internal.QUEUE_TOPIC}: " not in report
