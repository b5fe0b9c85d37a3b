"""The metadata quorum as its leader sees it, for `DescribeQuorum`, and its voters as any of them knows them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from logcluster.broker.metadata.controller_client import ControllerClient
from logcluster.broker.raft.driver import RaftDriver
from logcluster.broker.requests.admin.forwarding import FORWARDED_KEY
from logcluster.core.raft.messages import Voter
from logcluster.model.errors import NotController
from logcluster.wire.gen.logcluster.v1 import metadata_pb2

QUORUM_TIMEOUT_MS: Final = 5_000


def describe_quorum(raft: RaftDriver | None) -> metadata_pb2.DescribeQuorumResponse | None:
    """Who votes and how far each is; None on a node that does not lead."""
    if raft is None or not raft.is_leader:
        return None
    joining = raft.joining
    return metadata_pb2.DescribeQuorumResponse(
        leader_id=raft.leader_id,
        term=raft.term,
        commit_index=raft.commit_index,
        voters=[_describe(raft, voter) for voter in raft.voters],
        joining=None if joining is None else _describe(raft, joining),
    )


def _describe(raft: RaftDriver, voter: Voter) -> metadata_pb2.QuorumVoter:
    """What is known of a disk; while another one of its node joins, nothing but that it is lost."""
    joining = raft.joining
    is_lost = voter.node_id in raft.strangers and voter != joining
    is_lost = is_lost or (joining is not None and joining.node_id == voter.node_id and joining != voter)
    matched, silences_ms = raft.peer_match_indexes(), raft.peer_silences_ms()
    return metadata_pb2.QuorumVoter(
        node_id=voter.node_id,
        directory_id=voter.directory_id,
        host=voter.host,
        port=voter.port,
        match_index=matched.get(voter.node_id, raft.last_log_index),
        last_contact_ms=silences_ms.get(voter.node_id),
        disk_lost=is_lost,
    )


async def find_quorum(
    describe: Callable[[], metadata_pb2.DescribeQuorumResponse | None], client: ControllerClient, *, is_forwarded: bool
) -> metadata_pb2.DescribeQuorumResponse:
    """The quorum as its leader sees it, whichever node that is.

    Args:
        describe: says it if it is this one, else None.
        is_forwarded: another node has asked this one, which asks no further.

    Raises:
        NotController: another node took this one for the active controller.
        LogClusterError: the active controller cannot be reached.
    """
    described = describe()
    if described is not None:
        return described
    if is_forwarded:
        raise NotController("this node is not the active controller")
    return await client.describe_quorum(timeout_ms=QUORUM_TIMEOUT_MS, metadata=((FORWARDED_KEY, "1"),))
