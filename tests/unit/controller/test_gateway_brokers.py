"""The controller never puts a replica on a gateway."""

import pytest
from support.core.controller_bench import Bench

from logcluster import config
from logcluster.core.balance.inputs import Usage, plan_brokers
from logcluster.core.controller.move_requests import AlterReassignments, Reassignment
from logcluster.core.controller.requests import CreateTopics, NewTopic
from logcluster.model.errors import InvalidConfig, InvalidReplicaAssignment, InvalidReplicationFactor
from logcluster.wire.records import decode_snapshot, encode_snapshot

GATEWAY = {"is_gateway": True}


@pytest.fixture
def bench():
    """Brokers 0 and 1, and the gateway 2."""
    bench = Bench(2)
    bench.register(2, **GATEWAY)
    bench.beat(2)
    return bench


def create(bench, **options):
    (result,) = bench.do(CreateTopics(topics=(NewTopic(name="t", **options),)))
    return result.error


def test_placement_and_the_default_replication_factor_ignore_a_gateway(bench):
    assert isinstance(create(bench, replication_factor=3), InvalidReplicationFactor)
    assert create(bench, partitions=6) is None
    assert {frozenset(one.replicas) for one in bench.image.topic_by_name("t").partitions.values()} == {
        frozenset({0, 1})
    }


def test_assignments_and_moves_to_a_gateway_are_refused(bench):
    refused = [create(bench, assignments=((0, 2),))]
    bench.topic(assignments=((0,),))
    refused.append(bench.do(AlterReassignments(partitions=(Reassignment("t", 0, (0, 2)),)))[0].error)
    assert [(type(error), error.message) for error in refused] == [
        (InvalidReplicaAssignment, "broker 2 is a gateway and cannot host replicas")
    ] * 2


def test_the_planner_does_not_see_a_gateway(bench):
    brokers = plan_brokers(bench.image, Usage(), leaving=set(), dead=set(), full=set(), percent_max=90)
    assert [broker.broker_id for broker in brokers] == [0, 1]


def test_a_broker_with_replicas_cannot_become_a_gateway_but_a_gateway_can_become_a_broker(bench):
    bench.topic(assignments=((0, 1),))
    bench.crash(1)
    with pytest.raises(InvalidConfig, match="cannot become a gateway, because it hosts 1 replica"):
        bench.register(1, incarnation=b"b", **GATEWAY)
    bench.crash(2)
    bench.register(2, incarnation=b"b")
    assert not any(broker.is_gateway for broker in bench.image.brokers.values())


def test_a_gateway_survives_a_snapshot(bench):
    image = decode_snapshot(encode_snapshot(bench.image), offset=bench.image.offset, term=bench.image.term)
    assert image.brokers[2].is_gateway


def test_a_gateway_cannot_vote():
    settings = ['cluster.id="c"', "node.id=0", 'data.dir="/data"', 'quorum.voters=["0@127.0.0.1:1"]']
    with pytest.raises(InvalidConfig, match="a gateway cannot have the controller role"):
        config.load(None, [*settings, "node.gateway=true"])
