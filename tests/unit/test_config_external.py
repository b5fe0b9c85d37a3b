"""The `[external]` section: which ports it opens and advertises, and what it rejects."""

from __future__ import annotations

import pytest

from logcluster.apps.overview.cluster_checks import shared_external_addresses
from logcluster.client.metadata_cache import BrokerFacts
from logcluster.config import load
from logcluster.config.node import NodeConfig
from logcluster.model.errors import InvalidConfig
from logcluster.model.external import NO_EXTERNAL_ADDRESS, ExternalAddress

BASE = ("cluster.id=c", "node.id=2", 'quorum.voters=["2@a:7071"]', "data.dir=/d", "external.host=outside")


def configured(*overrides: str) -> NodeConfig:
    return load(None, (*BASE, *overrides))


def test_the_kafka_port_follows_the_internal_one_and_advertised_ports_default_to_the_bound_ones() -> None:
    assert configured().external_address == ("outside", 7170, 7171, 0)
    config = configured("listeners.kafka_port=9092", "external.advertised_lane_port=30001")
    assert config.external_address == ("outside", 7170, 30001, 9192)
    assert config.external_ports == {"grpc_port": 7170, "lane_port": 7171, "kafka_port": 9192}


def test_the_sqs_ports_move_with_the_process() -> None:
    second = configured("listeners.sqs_port=9324", "node.processes=2").each_process[1]
    assert (second.listeners.sqs_port, second.external_ports["sqs_port"]) == (9334, 9434)


def test_the_external_amqp_and_mqtt_ports_are_bound_but_not_advertised() -> None:
    second = configured("listeners.amqp_port=5672", "listeners.mqtt_port=1883", "node.processes=2").each_process[1]
    assert (second.listeners.mqtt_port, second.external_ports["mqtt_port"]) == (1893, 1993)
    assert (second.listeners.amqp_port, second.external_ports["amqp_port"]) == (5682, 5782)
    assert second.external_address == ("outside", 7180, 7181, 0)


@pytest.mark.parametrize("override", ['external.host=""', 'node.roles=["controller"]'])
def test_the_section_is_ignored_without_a_host_or_the_broker_role(override: str) -> None:
    config = configured(override, "external.grpc_port=7070")
    assert (config.external_ports, config.external_address) == ({}, NO_EXTERNAL_ADDRESS)


def test_each_process_shifts_the_bound_and_the_advertised_ports() -> None:
    third = configured("node.processes=3", "external.advertised_grpc_port=30000").each_process[2]
    assert third.external_ports == {"grpc_port": 7190, "lane_port": 7191}
    assert third.external_address == ("outside", 30020, 7191, 0)


@pytest.mark.parametrize("host", ["broker-0.example.com", "broker.example.com.", "10.0.0.7", "2001:db8::7"])
def test_names_and_addresses_are_accepted(host: str) -> None:
    assert configured(f'external.host="{host}"').external_address.host == host


@pytest.mark.parametrize(
    ("overrides", "message"),
    [
        (["external.host=outside:7070"], "is not a host name or address"),
        (["external.host=tcp://outside"], "is not a host name or address"),
        (['external.host="[::1]"'], "is not a host name or address"),
        (['external.host="0.0.0.0"'], "clients cannot connect"),
        (['external.host="::"'], "clients cannot connect"),
        (["external.lane_port=7072"], "listeners.http_port and external.lane_port are both 7072"),
        (["external.advertised_grpc_port=7171"], "advertised_grpc_port and external.advertised_lane_port are both"),
        (["node.processes=11"], "two processes would listen on port 7170"),
        (["node.processes=2", "external.advertised_grpc_port=7181"], "two processes would advertise port 7181"),
        (["node.processes=2", "external.advertised_grpc_port=65530"], "would use port 65540"),
    ],
)
def test_mistakes_are_named(overrides: list[str], message: str) -> None:
    with pytest.raises(InvalidConfig, match=message):
        configured(*overrides)


def test_doctor_reports_brokers_that_share_an_external_address():
    addresses = [ExternalAddress("nat", 1, 2), ExternalAddress("NAT", 1, 2), ExternalAddress("nat", 3, 4), None, None]
    brokers = [
        BrokerFacts(broker_id=number, host="in", grpc_port=7070, lane_port=7071, external=external)
        for number, external in enumerate(addresses)
    ]

    (check,) = shared_external_addresses(brokers)
    assert (check.subject, check.found) == ("brokers 0, 1", "advertise the same external address nat:1")
    assert shared_external_addresses(brokers[1:]) == []
