"""Commits what the leaders of tiered partitions have uploaded and deleted.

Only the current leader epoch may commit. The commits and the leader changes of a partition are in the same log, so
a new leader knows every commit of its predecessors.
"""

from __future__ import annotations

from dataclasses import replace

from logcluster.core.controller.requests import CommitRemoteLog, CommitRemoteLogResult, Result
from logcluster.core.controller.state import ControllerState
from logcluster.model.errors import (
    FencedLeaderEpoch,
    InvalidRequest,
    LogClusterError,
    NotController,
    NotLeaderOrFollower,
)
from logcluster.model.ids import TopicIdPartition
from logcluster.model.tiering.remote_log import RemoteLog


def commit_remote_log(request: CommitRemoteLog, state: ControllerState) -> Result:
    """Merge a proposal into the partition's remote log. A repetition writes nothing."""
    proposal = request.proposal
    current = state.image.remote_log(TopicIdPartition(proposal.topic_id, proposal.partition))
    merged = current.merge(proposal.remote_log)
    try:
        # ablation tiering-leader-epoch: skip
        _check_leader(request, state)
        _check_change(request, current, merged, state)
    except LogClusterError as error:
        return Result(records=(), response=CommitRemoteLogResult(outcome=error))
    records = () if merged == current else (replace(proposal, remote_log=merged),)
    return Result(records=records, response=CommitRemoteLogResult(outcome=merged))


def _check_leader(request: CommitRemoteLog, state: ControllerState) -> None:
    topic_id = request.proposal.topic_id
    partition = state.image.partition(topic_id, request.proposal.partition)
    if partition is None:
        raise NotLeaderOrFollower("the partition does not exist", topic_id=topic_id.hex())
    if request.leader_epoch > partition.leader_epoch:
        raise NotController("the request has a newer leader epoch than this controller")
    if request.leader_epoch < partition.leader_epoch:
        raise FencedLeaderEpoch(leader_id=partition.leader_id, leader_epoch=partition.leader_epoch)
    if request.broker_id != partition.leader_id:
        raise NotLeaderOrFollower(f"broker {request.broker_id} is not the leader", leader_id=partition.leader_id)


def _check_change(request: CommitRemoteLog, current: RemoteLog, merged: RemoteLog, state: ControllerState) -> None:
    topic_id = request.proposal.topic_id
    if merged.end_offset > current.end_offset and not state.config_of(topic_id).remote_storage_enable:
        # The topic may be compacted by now.
        raise InvalidRequest(f"topic {state.topic_name(topic_id)!r} does not have remote.storage.enable")
