"""`logcluster cluster quorum`: shows and changes the voters of the metadata quorum."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Final

import typer

from logcluster.apps.overview.cluster_checks import VOTER_SILENCE_MS_MAX
from logcluster.cli.admin import quorum_rebuild
from logcluster.cli.command import command, new_group
from logcluster.cli.connection import client_within, open_client
from logcluster.cli.global_options import Settings
from logcluster.cli.output import done, print_json, print_table

if TYPE_CHECKING:
    from logcluster.client.admin.descriptions import QuorumFacts, VoterFacts
    from logcluster.client.client import Client

app = new_group(
    "Manage the voters of the metadata quorum.\n"
    "\n"
    "Voters change one at a time. A change that would leave the quorum without a majority is rejected."
)

MISSING_VOTERS_HINT: Final = "start the missing voters; one that has lost its disk rejoins on an empty one"

NodeArgument = Annotated[int, typer.Argument(metavar="NODE_ID", min=0, help="Node id.")]
AddressOption = Annotated[
    str | None,
    typer.Option(
        "--address", metavar="HOST:PORT", help="Lane address of the node. Required if the cluster does not know it."
    ),
]
WaitOption = Annotated[
    bool,
    typer.Option(
        "--wait",
        help=(
            "Wait until the node is a voter, up to --timeout. Without it, the command returns once the node starts to "
            "catch up."
        ),
    ),
]


@command(app, "describe", example="logcluster cluster quorum describe -o json")
async def quorum_describe(settings: Settings) -> None:
    """Show each voter's state, address and lag."""
    async with client_within(settings) as client:
        quorum = await client.admin.describe_quorum()
    rows = [_row(quorum, voter) for voter in quorum.voters]
    if quorum.joining is not None:
        rows.append({**_row(quorum, quorum.joining), "state": "joining"})
    if settings.is_json:
        print_json(
            {
                "leader_id": quorum.leader_id,
                "term": quorum.term,
                "commit_index": quorum.commit_index,
                "voters": rows,
            }
        )
        return
    print_table(["node_id", "state", "address", "lag_entries", "last_contact_ms"], rows)


@command(app, "replace", example="logcluster cluster quorum replace 3 --wait")
async def quorum_replace(
    settings: Settings, node_id: NodeArgument, address: AddressOption = None, wait: WaitOption = False
) -> None:
    """Replace a voter's lost disk with its new one.

    The active controller does this by itself when the node is started on an empty disk. Use the command to wait for
    the change, or to see what prevents it. It is always safe to repeat.
    """
    async with open_client(settings) as client:
        is_done = await client.admin.replace_voter(node_id, address=address, wait=wait)
    _report(settings, "replace", node_id, is_done=is_done, text=f"node {node_id} is now a voter with its new disk")


@command(app, "add", example="logcluster cluster quorum add 4 --address node-4.example.net:7071 --wait")
async def quorum_add(
    settings: Settings, node_id: NodeArgument, address: AddressOption = None, wait: WaitOption = False
) -> None:
    """Add a node as a voter.

    The node must be running with the controller role and be listed in its own `quorum.voters`.
    """
    async with open_client(settings) as client:
        is_done = await client.admin.add_voter(node_id, address=address, wait=wait)
    _report(settings, "add", node_id, is_done=is_done, text=f"node {node_id} is now a voter")


@command(app, "remove", example="logcluster cluster quorum remove 3")
async def quorum_remove(settings: Settings, node_id: NodeArgument) -> None:
    """Remove a voter, whether or not it is running.

    If the node is also a broker, it continues as a broker.
    """
    async with open_client(settings) as client:
        await client.admin.remove_voter(node_id)
    _report(settings, "remove", node_id, is_done=True, text=f"node {node_id} is no longer a voter")


command(app, "inspect", example=quorum_rebuild.INSPECT_EXAMPLE)(quorum_rebuild.quorum_inspect)
command(app, "rebuild", example=quorum_rebuild.REBUILD_EXAMPLE)(quorum_rebuild.quorum_rebuild)


async def missing_voters(client: Client) -> dict[int, str]:
    """Return the unavailable voters with their states, or nothing if the quorum cannot be described.

    Raises:
        ClusterAuthorizationFailed: The caller may not describe the quorum.
    """
    from logcluster.model.errors import ClusterAuthorizationFailed, LogClusterError

    try:
        quorum = await client.admin.describe_quorum()
    except ClusterAuthorizationFailed:
        raise
    except LogClusterError:
        return {}
    states = {voter.node_id: _state(quorum, voter) for voter in quorum.voters}
    return {node_id: state for node_id, state in states.items() if state in {"silent", "disk lost"}}


def _state(quorum: QuorumFacts, voter: VoterFacts) -> str:
    """`leader`, `follower`, `silent`, or `disk lost`: its node came back with another one."""
    if voter.disk_lost:
        return "disk lost"
    if voter.node_id == quorum.leader_id:
        return "leader"
    silence_ms = voter.last_contact_ms
    return "silent" if silence_ms is not None and silence_ms > VOTER_SILENCE_MS_MAX else "follower"


def _row(quorum: QuorumFacts, voter: VoterFacts) -> dict[str, object]:
    return {
        "node_id": voter.node_id,
        "state": _state(quorum, voter),
        "address": f"{voter.host}:{voter.port}" if voter.host else None,
        "directory_id": voter.directory_id.hex(),
        "match_index": voter.match_index,
        "lag_entries": max(0, quorum.commit_index - voter.match_index),
        "last_contact_ms": voter.last_contact_ms,
    }


def _report(settings: Settings, change: str, node_id: int, *, is_done: bool, text: str) -> None:
    if not is_done:
        text = f"node {node_id} is catching up; run the command again with --wait to wait for it"
    done(settings, {"change": change, "node_id": node_id, "done": is_done}, text)
