"""`logcluster cluster upgrade`: raises the feature level once every node supports it."""

from __future__ import annotations

from typing import Annotated

import typer

from logcluster.cli.command import CommandFailed, command
from logcluster.cli.connection import open_client
from logcluster.cli.global_options import Settings
from logcluster.cli.output import print_json, print_table
from logcluster.cli.terminal import echo


def register(group: typer.Typer) -> None:
    """Add the command to `logcluster cluster`."""
    command(group, "upgrade", example="logcluster cluster upgrade --dry-run\nlogcluster cluster upgrade")(upgrade)


async def upgrade(
    settings: Settings,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Show the feature level of each node without changing anything.")
    ] = False,
) -> None:
    """Raise the cluster's feature level.

    The new level is the highest that all nodes support. Afterwards, nodes cannot be downgraded to an older version. The
    cluster upgrades automatically unless `cluster.auto_upgrade` is false.

    If nodes prevent the upgrade, the command names them and exits with code 1.
    """
    async with open_client(settings) as client:
        facts = await client.admin.upgrade_cluster(validate_only=dry_run)
    nodes: list[dict[str, object]] = [
        {
            "node_id": node.node_id,
            "is_broker": node.is_broker,
            "is_voter": node.is_voter,
            "feature_level_max": node.feature_level_max,
        }
        for node in facts.nodes
    ]
    before, after = facts.feature_level, facts.feature_level_next
    if settings.is_json:
        print_json(
            {
                "feature_level": before if dry_run else after,
                "feature_level_next": after,
                "feature_level_max": facts.feature_level_max,
                "hindrance": facts.hindrance or None,
                "nodes": nodes,
                "dry_run": dry_run,
            }
        )
    else:
        if after > before:
            echo(f"{'would raise' if dry_run else 'raised'} the feature level from {before} to {after}")
        elif not facts.hindrance:
            echo(f"the cluster is already at the newest feature level, {before}")
        if dry_run:
            print_table(["node_id", "is_broker", "is_voter", "feature_level_max"], nodes)
    if facts.hindrance:
        raise CommandFailed(facts.hindrance, hint="upgrade or start these nodes, then try again")
