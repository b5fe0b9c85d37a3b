"""How a broker's external address reaches the metadata, and who is sent to it."""

from __future__ import annotations

from support.core.controller_bench import Bench

from logcluster.broker.coordinators.internal_topic import as_seen_by, coordinator_of
from logcluster.core.replication.read_replica import ClientLocation, is_suitable
from logcluster.model.caller import NOBODY
from logcluster.model.errors import CoordinatorNotAvailable
from logcluster.model.external import NO_EXTERNAL_ADDRESS, ExternalAddress
from logcluster.wire.records import decode_snapshot, encode_snapshot

ADDRESS = ExternalAddress("outside", 30070, 30071, 30092)


def exposed() -> Bench:
    """Two brokers, of which broker 1 has an external address."""
    bench = Bench(2)
    bench.beat(1, external=ADDRESS)
    return bench


def test_the_address_is_recorded_once() -> None:
    bench = Bench(2)
    bench.beat(1, external=ADDRESS)
    index = bench.index
    bench.beat(1, external=ADDRESS)
    assert (bench.image.brokers[1].external, bench.index) == (ADDRESS, index)


def test_the_address_survives_snapshots_and_restarts_until_a_heartbeat_omits_it() -> None:
    bench = exposed()
    decoded = decode_snapshot(encode_snapshot(bench.image), offset=bench.image.offset, term=bench.image.term)
    assert decoded.brokers[1].external == ADDRESS
    bench.crash(1)
    bench.register(1, incarnation=b"b")
    assert bench.image.brokers[1].external == ADDRESS
    bench.beat(1)
    assert (bench.image.brokers[1].is_active, bench.image.brokers[1].external) == (True, NO_EXTERNAL_ADDRESS)


def test_an_outside_consumer_is_not_sent_to_a_follower_that_it_cannot_reach() -> None:
    brokers = exposed().image.brokers.values()
    for is_external, expected in ((False, [0, 1]), (True, [1])):
        client = ClientLocation("", is_external=is_external)
        assert [broker.broker_id for broker in brokers if is_suitable(broker, (0, 1), client)] == expected


def test_a_coordinator_without_an_external_address_is_an_error_for_outside_clients() -> None:
    bench = exposed()
    bench.topic("hidden", assignments=((0,),))
    bench.topic("shown", assignments=((1,),))
    places = [coordinator_of(bench.image, topic, "group") for topic in ("hidden", "shown")]
    assert as_seen_by(NOBODY, places) == places
    hidden, shown = as_seen_by(NOBODY._replace(is_external=True), places)
    assert isinstance(hidden, CoordinatorNotAvailable) and "external.host" in hidden.hint
    assert (shown.host, shown.grpc_port, shown.lane_port) == ADDRESS[:3]
