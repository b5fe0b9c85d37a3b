"""An operator sees which disk is full, and what to do."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from logcluster.apps.overview.cluster_checks import Status, broker_states
from logcluster.cli.admin.brokers import _broker_row, _health, _what_is_wrong
from logcluster.client.admin.descriptions import ClusterFacts, QuorumFacts
from logcluster.client.metadata_cache import BrokerFacts

BROKERS = tuple(
    BrokerFacts(broker_id=number, host="h", grpc_port=1, lane_port=2, is_disk_full=number == 2) for number in (1, 2)
)


async def test_the_cluster_is_not_healthy_and_says_whose_disk_it_is() -> None:
    async def describe_cluster() -> ClusterFacts:
        return ClusterFacts(cluster_id="c", controller_id=1, metadata_offset=1, brokers=BROKERS)

    async def list_topics(**_options: object) -> dict[str, object]:
        return {}

    async def describe_quorum() -> QuorumFacts:
        return QuorumFacts(leader_id=1, term=1, commit_index=1, voters=())

    admin = SimpleNamespace(describe_cluster=describe_cluster, list_topics=list_topics, describe_quorum=describe_quorum)
    client: Any = SimpleNamespace(admin=admin)
    health = await _health(client)
    assert health["healthy"] is False
    assert health["full_brokers"] == [2]
    assert _what_is_wrong(health) == "brokers with a full disk: 2 (1 of 2)"


def test_a_list_of_brokers_shows_it() -> None:
    assert [_broker_row(broker)["disk_full"] for broker in BROKERS] == [False, True]


def test_the_doctor_says_what_to_do() -> None:
    first, second = broker_states(BROKERS)
    assert first.status is Status.OK
    assert second.status is Status.FAILED
    assert second.found == "active, but its disk is full"
    assert "retention.ms" in second.next_step
