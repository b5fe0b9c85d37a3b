"""Requests about the replicas of partitions: their state, and which of them leads."""

from __future__ import annotations

from collections.abc import Sequence

from logcluster.client.admin.calls import ATTEMPT_MS, AdminCalls
from logcluster.client.admin.descriptions import ElectionResult, ReplicaFacts, replica_facts
from logcluster.client.admin.group_descriptions import detail_error
from logcluster.client.connections import call
from logcluster.runtime.loop_budget import in_turns
from logcluster.wire.gen.logcluster.v1 import admin_pb2


async def describe(calls: AdminCalls, broker_ids: Sequence[int], topics: Sequence[str]) -> list[ReplicaFacts]:
    """Implements `Admin.describe_replicas`."""
    found: list[ReplicaFacts] = []
    for broker_id in broker_ids:
        stub = calls.context.connections.stubs(broker_id).admin
        response = await call(
            stub.DescribeReplicas,
            admin_pb2.DescribeReplicasRequest(topics=topics),
            timeout_ms=calls.timeout_ms(None, ATTEMPT_MS),
        )
        async for some in in_turns(response.replicas, calls.context.clock):
            found += [replica_facts(broker_id, replica) for replica in some]
    return found


async def elect_leaders(
    calls: AdminCalls, partitions: Sequence[tuple[str, int]], *, unclean: bool
) -> list[ElectionResult]:
    """Implements `Admin.elect_leaders`."""
    request = admin_pb2.ElectLeadersRequest(
        partitions=[admin_pb2.ElectPartition(topic=topic, partition=partition) for topic, partition in partitions],
        unclean=unclean,
    )
    response = await calls.ask(lambda stubs: stubs.admin.ElectLeaders, request)
    calls.context.metadata.request_refresh()
    return [
        ElectionResult(
            topic=result.topic,
            partition=result.partition,
            leader_id=result.leader_id if result.HasField("leader_id") else None,
            error=detail_error(result),
        )
        for result in response.partitions
    ]
