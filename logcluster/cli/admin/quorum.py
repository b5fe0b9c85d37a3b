"""`logcluster cluster quorum`: who votes in the metadata quorum, and how a voter that is gone is replaced."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Final

import typer

from logcluster.cli.command import Settings, command, new_group
from logcluster.cli.connection import client_within, open_client
from logcluster.cli.output import done, print_json, print_table
from logcluster.overview.cluster_checks import VOTER_SILENCE_MS_MAX

if TYPE_CHECKING:
    from logcluster.client.admin.descriptions import QuorumFacts, VoterFacts
    from logcluster.client.client import Client

app = new_group("The voters of the metadata quorum: describe, replace, add, remove.")

REPLACE_HINT: Final = "start the missing voters, or, if a disk is lost: `logcluster cluster quorum replace NODE_ID`"

NodeArgument = Annotated[int, typer.Argument(metavar="NODE_ID", min=0, help="Id of the node.")]
AddressOption = Annotated[
    str | None,
    typer.Option("--address", metavar="HOST:PORT", help="Its lane port, for a node of which the cluster knows none."),
]
WaitOption = Annotated[bool, typer.Option("--wait", help="Until it votes; bounded by --timeout.")]


@command(app, "describe", example="logcluster cluster quorum describe -o json")
async def quorum_describe(settings: Settings) -> None:
    """Show who votes, where, how far each one is, and whose disk is lost."""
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
    """Let a voter whose disk is lost vote with the one it runs on now. The old disk must never be used again beside it.

    First start the node on an empty disk; it waits for this. The same command again finishes what was begun.
    """
    async with open_client(settings) as client:
        is_done = await client.admin.replace_voter(node_id, address=address, wait=wait)
    _report(settings, "replace", node_id, is_done=is_done, text=f"node {node_id} votes with the disk it runs on")


@command(app, "add", example="logcluster cluster quorum add 4 --address node-4.example.net:7071 --wait")
async def quorum_add(
    settings: Settings, node_id: NodeArgument, address: AddressOption = None, wait: WaitOption = False
) -> None:
    """Let one more node vote. It must run with the role controller, and name itself in its own `quorum.voters`."""
    async with open_client(settings) as client:
        is_done = await client.admin.add_voter(node_id, address=address, wait=wait)
    _report(settings, "add", node_id, is_done=is_done, text=f"node {node_id} votes")


@command(app, "remove", example="logcluster cluster quorum remove 3")
async def quorum_remove(settings: Settings, node_id: NodeArgument) -> None:
    """Take a voter out, be it there or not. As a broker the node goes on."""
    async with open_client(settings) as client:
        await client.admin.remove_voter(node_id)
    _report(settings, "remove", node_id, is_done=True, text=f"node {node_id} votes no more")


async def missing_voters(client: Client) -> dict[int, str]:
    """Voters without which the quorum has to do now, and why; empty when nobody can tell.

    Raises:
        ClusterAuthorizationFailed: somebody can, and not to us.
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
        text = f"node {node_id} is catching up; the same command with --wait waits for it"
    done(settings, {"change": change, "node_id": node_id, "done": is_done}, text)
