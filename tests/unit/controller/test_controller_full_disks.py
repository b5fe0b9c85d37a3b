"""What the controller makes of brokers whose disk is full: others lead and take replicas, where they can."""

from __future__ import annotations

import pytest
from support.core.controller_bench import Bench

from logcluster.core.controller.requests import CreateTopics, NewTopic


@pytest.fixture
def bench():
    return Bench(brokers=4)


def test_users_topics_are_led_where_there_is_room(bench):
    bench.topic("t", assignments=((0, 1, 2), (1, 0, 2)))
    bench.beat(1, disk_full=True)
    assert [bench.part("t", index).leader_id for index in (0, 1)] == [0, 0]
    bench.beat(0, disk_full=True)
    assert [bench.part("t", index).leader_id for index in (0, 1)] == [2, 2]
    assert bench.part("t").in_sync_replicas == (0, 1, 2)
    assert not bench.image.brokers[0].is_fenced


def test_the_same_word_again_changes_nothing(bench):
    bench.topic()
    bench.beat(0, disk_full=True)
    index = bench.index
    bench.beat(0, disk_full=True)
    assert bench.index == index


def test_when_all_are_full_the_first_with_room_again_leads(bench):
    bench.topic()
    for broker_id in (0, 1, 2):
        bench.beat(broker_id, disk_full=True)
    assert bench.part().leader_id == 2
    bench.beat(1, disk_full=False)
    assert bench.part().leader_id == 1


def test_only_what_is_in_sync_takes_over(bench):
    bench.topic()
    bench.alter((0, 2))
    bench.beat(0, disk_full=True)
    assert bench.part().leader_id == 2
    bench.beat(2, disk_full=True)
    assert bench.part().leader_id == 2
    bench.alter((0, 1, 2))  # who could not take over then is found later
    for _ in range(3):
        bench.now_ms += 5_000
        for broker_id in range(4):
            bench.beat(broker_id, disk_full=broker_id in {0, 2})
        bench.run_due()
    assert bench.part().leader_id == 1


def test_the_preferred_leader_leads_again_when_it_has_room(bench):
    bench.topic()
    bench.beat(0, disk_full=True)
    for is_full, leader_id in ((True, 1), (False, 0)):
        for _ in range(3):
            bench.now_ms += 5_000
            for broker_id in range(4):
                bench.beat(broker_id, disk_full=is_full and broker_id == 0)
            bench.run_due()
        assert bench.part().leader_id == leader_id


def test_internal_topics_are_led_where_there_is_room_too(bench):
    bench.topic("t")
    state = bench.controller.state
    name = state.topic_name
    state.topic_name = lambda topic_id: "__logcluster-" + name(topic_id)
    bench.beat(0, disk_full=True)
    assert bench.part().leader_id == 1


def test_new_replicas_go_where_there_is_room_while_that_is_enough(bench):
    bench.beat(3, disk_full=True)
    (result,) = bench.do(CreateTopics(topics=(NewTopic(name="a", partitions=8, replication_factor=3),)))
    assert result.error is None
    assert all(3 not in bench.part("a", index).replicas for index in range(8))
    (result,) = bench.do(CreateTopics(topics=(NewTopic(name="b", partitions=8, replication_factor=4),)))
    assert result.error is None
    assert all(bench.part("b", index).leader_id != 3 for index in range(8))


def test_a_new_process_has_said_nothing_yet(bench):
    bench.beat(0, disk_full=True)
    bench.crash(0)
    bench.restart(0)
    assert bench.controller.sessions.full == set()
