"""Several brokers from one configuration: what each is told, and what cannot be."""

from __future__ import annotations

import pytest

from logcluster.config import examine, load
from logcluster.model.errors import InvalidConfig

BASE = (
    "cluster.id=c", "node.id=2", 'quorum.voters=["2@a:7071", "0@b:7071"]', "data.dir=/d", "listeners.kafka_port=9092",
)  # fmt: skip


def told(*overrides, environment=None):
    return load(None, (*BASE, *overrides), environment=environment)


def test_each_process_has_an_id_ports_and_a_directory_of_its_own():
    first, second, third = told("node.processes=3").each_process
    assert [one.node.id for one in (first, second, third)] == [2, 1002, 2002]
    assert [one.data.dir for one in (first, second, third)] == ["/d", "/d/broker-1002", "/d/broker-2002"]
    assert [one.node.roles for one in (first, second)] == [("controller", "broker"), ("broker",)]
    assert (first.listeners.grpc_port, first.listeners.kafka_port) == (7070, 9092)
    ports = third.listeners
    assert (ports.grpc_port, ports.lane_port, ports.http_port, ports.kafka_port) == (7090, 7091, 7092, 9112)


def test_what_a_process_is_told_does_not_depend_on_how_many_there_are():
    assert told().each_process[0].data == told("node.processes=2").each_process[0].data
    two, nine = (told(f"node.processes={count}").each_process[1] for count in (2, 9))
    assert (two.node.id, two.listeners, two.data) == (nine.node.id, nine.listeners, nine.data)


def test_a_port_that_is_off_stays_off():
    assert told("node.processes=2", "listeners.kafka_port=0").each_process[1].listeners.kafka_port == 0


def test_one_process_alone_is_a_node_like_any_other():
    one = told(environment={"LOGCLUSTER_NODE_PROCESSES": "2", "LOGCLUSTER_NODE_PROCESS": "1"})
    assert (one.node.id, one.listeners.http_port) == (1002, 7082)
    assert one.each_process == (one,)


@pytest.mark.parametrize(
    ("overrides", "message"),
    [
        (["node.processes=0"], r"node\.processes = 0"),
        (["node.processes=101"], r"node\.processes = 101"),
        (["node.processes=2", "node.process=2"], r"node\.process=2 must be less than node\.processes=2"),
        (["node.process=1"], r"node\.process=1 must be less than node\.processes=1"),
        (["node.processes=2", "node.process=-1"], r"node\.process = -1"),
        (["node.processes=2", "listeners.http_port=7080"], "two processes would listen on port 7080"),
        (["node.processes=2", "listeners.kafka_port=65530"], "the last process would use port 65540"),
        (["node.processes=2", 'node.roles=["controller"]'], "requires the broker role"),
        (["node.processes=2", "node.id=1002", 'node.roles=["broker"]'], "must be less than 1000"),
    ],
)
def test_what_cannot_be_is_refused(overrides, message):
    with pytest.raises(InvalidConfig, match=message):
        told(*overrides)


def test_a_mistake_elsewhere_is_told_with_the_process_it_is_about():
    examined = examine(None, (*BASE, "node.processes=2", "node.process=1", "log.level=loud"))
    assert [mistake.message.split(" ")[0] for mistake in examined.mistakes] == ["log.level"]
