"""`GroupAdmin.progress`, and resets that are planned first and applied later."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from support.client.group_cluster import FIRST_RECORD_MS, GroupCluster, cluster_with_records, committed

from logcluster.client.admin.group_progress import PROBES_MAX
from logcluster.client.admin.log_positions import _first_record
from logcluster.model import errors
from logcluster.record.builder import build_batch
from logcluster.record.control import ControlType, build_control_batch
from logcluster.record.header import stamp
from logcluster.wire.gen.logcluster.v1 import data_pb2


def group_at(*offsets: int, records: int = 20) -> GroupCluster:
    cluster = cluster_with_records(*[records] * len(offsets))
    cluster.add_group("g")
    for partition, offset in enumerate(offsets):
        cluster.commit("g", "t", partition, offset)
    return cluster


def marker(kind: ControlType, offset: int) -> bytes:
    batch = build_control_batch(kind, producer_id=1, producer_epoch=0, coordinator_epoch=0, timestamp_ms=1)
    return bytes(stamp(batch, base_offset=offset, leader_epoch=0))


async def test_progress_has_the_next_and_the_previous_record() -> None:
    cluster = group_at(4, 10, 20)
    cluster.add_member("g", "m", "t", [0, 1, 2])

    async with cluster.client() as client:
        found = (await client.admin.groups.progress("g")).partitions

    assert [(item.next_offset, item.is_inside_batch) for item in found] == [(4, True), (10, False), (None, False)]
    assert found[0].next_time_ms == FIRST_RECORD_MS + 4_000
    assert [item.previous_time_ms for item in found] == [FIRST_RECORD_MS + 1_000 * n for n in (3, 9, 19)]


async def test_progress_includes_subscribed_partitions_without_an_owner() -> None:
    cluster = cluster_with_records(5, 5)
    cluster.add_group("g")
    cluster.add_member("g", "m", "t", [0]).subscription.topics.append("t")

    async with cluster.client() as client:
        found = (await client.admin.groups.progress("g")).partitions

    assert [(item.lag.member_id, item.lag.records, item.next_offset) for item in found] == [
        ("m", None, 0),
        (None, None, 0),
    ]


async def test_trailing_marker_is_no_next_record() -> None:
    cluster = group_at(20)
    log = cluster.topics["t"][0]
    log.batches.append(marker(ControlType.COMMIT, 20))
    log.end_offset += 1

    async with cluster.client() as client:
        (found,) = (await client.admin.groups.progress("g")).partitions

    assert (found.lag.records, found.next_offset, found.next_time_ms) == (1, 21, None)


def test_aborted_records_are_skipped_up_to_their_marker() -> None:
    batch = build_batch([(7, None, b"v", ())], producer_id=1, producer_epoch=0, base_sequence=0, is_transactional=True)
    first, second = (bytes(stamp(batch, base_offset=offset, leader_epoch=0)) for offset in (0, 2))
    answer = data_pb2.PartitionFetch(batches=first + marker(ControlType.ABORT, 1) + second)
    answer.aborted_transactions.add(producer_id=1, first_offset=0)

    assert _first_record(answer, 0) == ((2, 7, False), 3)


async def test_progress_does_not_wait_for_a_leader_that_fails() -> None:
    cluster = group_at(4, 4, 4)

    async def refuse(broker_id: int, method: str, request: Any) -> None:
        if method == "ListOffsets" and any(item.partition == 2 for item in request.partitions):
            raise errors.Overloaded("too busy")

    async with cluster.client() as client:
        cluster.before = refuse
        found = (await client.admin.groups.progress("g")).partitions

    assert [(item.lag.records, item.error) for item in found] == [(16, None), (16, None), (None, "too busy")]


async def test_progress_fetches_from_a_bounded_number_of_partitions() -> None:
    async with group_at(*[1] * 100, records=2).client() as client:
        found = (await client.admin.groups.progress("g")).partitions

    assert sum(item.next_offset is not None for item in found) == PROBES_MAX
    assert [item.lag.records for item in found] == [1] * 100


async def test_reset_is_planned_with_members_but_applied_only_without() -> None:
    cluster = group_at(4)
    cluster.add_member("g", "m", "t", [0])

    async with cluster.client() as client:
        changes = await client.admin.groups.plan_reset("g", to="end")
        with pytest.raises(errors.NonEmptyGroup):
            await client.admin.groups.apply_reset("g", changes)
        cluster.groups["g"].members.clear()
        cluster.topics["t"][0].append(build_batch([(1, None, b"later", ())]))
        await client.admin.groups.apply_reset("g", changes)

    assert committed(cluster) == {0: 20}, "the planned end, not the present one"


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        (lambda cluster: cluster.commit("g", "t", 1, 5), "t-1 has changed from 4 to 5"),
        (lambda cluster: cluster.create_again("t", 2), "deleted and created again"),
        (lambda cluster: setattr(cluster.topics["t"][1], "log_start_offset", 10), "offset 0 is outside t-1"),
    ],
    ids=["committed", "recreated", "retention"],
)
async def test_plan_that_is_out_of_date_changes_nothing(change: Callable[[GroupCluster], None], problem: str) -> None:
    cluster = group_at(4, 4)

    async with cluster.client() as client:
        changes = await client.admin.groups.plan_reset("g", to="beginning")
        change(cluster)
        with pytest.raises(errors.InvalidRequest, match=problem):
            await client.admin.groups.apply_reset("g", changes)

    assert cluster.count("CommitOffsets") == 0


async def test_progress_of_an_empty_group_includes_the_other_partitions_of_its_topics() -> None:
    cluster = cluster_with_records(5, 5)
    cluster.add_group("g")
    cluster.commit("g", "t", 0, 5)

    async with cluster.client() as client:
        found = (await client.admin.groups.progress("g")).partitions

    assert [(item.lag.records, item.lag.end_offset) for item in found] == [(0, 5), (None, 5)]
