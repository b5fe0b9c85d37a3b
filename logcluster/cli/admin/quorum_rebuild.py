"""`logcluster cluster quorum inspect` and `rebuild`: recover from the loss of most voters' disks, on stopped nodes."""

from __future__ import annotations

from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from logcluster.cli.command import CommandFailed, ExitCode, Settings
from logcluster.cli.output import cell, note, print_facts, print_json, print_table
from logcluster.cli.server_extra import require_server_extra
from logcluster.cli.terminal import echo
from logcluster.cli.values import settings_map

if TYPE_CHECKING:
    from logcluster.core.rebuild.partitions import PartitionPlan
    from logcluster.core.rebuild.plan import RebuildPlan
    from logcluster.core.rebuild.reports import NodeReport

INSPECT_EXAMPLE: Final = (
    "logcluster cluster quorum inspect /var/lib/logcluster\n"
    "logcluster cluster quorum inspect /var/lib/logcluster -o json > node-4.json"
)
REBUILD_EXAMPLE: Final = (
    "logcluster cluster quorum rebuild /var/lib/logcluster --lost 1 --lost 2 --dry-run\n"
    "logcluster cluster quorum rebuild /var/lib/logcluster --lost 1 --lost 2 --report node-4.json --force"
)
_MEANINGS: Final = {
    "complete": "a surviving replica has every acknowledged record",
    "unverified": "complete, unless the best surviving replica was out of sync when the others were lost",
    "behind": "the best surviving replica was out of sync; records acknowledged after its end offset are lost",
    "lost": "no intact replica survives; `logcluster partition elect TOPIC PARTITION --unclean` starts it empty",
}

DirectoryArgument = Annotated[Path, typer.Argument(metavar="DIR", help="The `data.dir` of a stopped node.")]


def quorum_inspect(settings: Settings, directory: DirectoryArgument) -> None:
    """Show the metadata and the logs on a stopped node's disk.

    The newest copy of the metadata has the highest last term, then the highest last index. The JSON output is the
    report that `quorum rebuild` needs from every other node. The command changes nothing and needs no cluster.
    """
    require_server_extra("`logcluster cluster quorum inspect`")
    import msgspec

    from logcluster.broker.rebuild.stopped_node import inspect_node, locked

    with locked(str(directory)):
        report, _ = inspect_node(str(directory))
    if settings.is_json:
        print_json(msgspec.to_builtins(report))
        return
    facts: dict[str, object] = {"cluster_id": report.cluster_id, "node_id": report.node_id}
    metadata = report.metadata
    if metadata is None:
        facts["metadata"] = report.metadata_problem or "none"
    else:
        facts |= {
            "last_term": metadata.last_term,
            "last_index": metadata.last_index,
            "voters": [voter.node_id for voter in metadata.voters],
            "brokers": metadata.broker_ids,
            "topics": metadata.topic_count,
            "users": metadata.user_count,
            "feature_level": metadata.feature_level,
        }
    logs = [log for broker in report.brokers for log in broker.logs]
    print_facts(settings, facts | {"logs": len(logs), "damaged_logs": sum(log.is_damaged for log in logs)})


def quorum_rebuild(
    settings: Settings,
    directory: DirectoryArgument,
    reports: Annotated[
        list[Path] | None,
        typer.Option(
            "--report", metavar="FILE", help="JSON output of `quorum inspect` on another node. Can be repeated."
        ),
    ] = None,
    lost: Annotated[
        list[int] | None,
        typer.Option("--lost", metavar="ID", min=0, help="Node or broker whose disk is lost. Can be repeated."),
    ] = None,
    partitions: Annotated[
        list[str] | None,
        typer.Option(
            "--partitions",
            metavar="TOPIC=COUNT",
            help="Partition count of a topic that is newer than the metadata. Can be repeated.",
        ),
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show the outcome without changing anything.")] = False,
    force: Annotated[bool, typer.Option("--force", help="Confirm that the lost disks cannot be recovered.")] = False,
) -> None:
    """Rebuild a lost quorum from one stopped voter.

    The voter becomes the only one. This is a last resort, for when a majority of the voters has lost its disks:
    metadata changes that this voter lacks are lost. Stop all nodes, then run it once, on the
    voter with the newest metadata. Every other node needs either a --report or --lost. The reports determine which
    replica of each partition leads, and restore topics and replicas that the metadata lacks.

    The output lists each partition that may have lost records. The old store is copied to
    `DIR/quorum.before-rebuild-N`. Without --force or --dry-run, the command shows the outcome and exits with code 2.
    """
    require_server_extra("`logcluster cluster quorum rebuild`")
    from logcluster.broker.rebuild.stopped_node import inspect_node, locked, replace_quorum_store
    from logcluster.core.rebuild.plan import plan_rebuild

    counts = _partition_counts(partitions)
    others = [_read_report(path) for path in reports or ()]
    with locked(str(directory)):
        survivor, image = inspect_node(str(directory))
        plan = plan_rebuild(image, survivor, others, lost=set(lost or ()), partition_counts=counts)
        copy = replace_quorum_store(str(directory), survivor, plan.image) if force and not dry_run else None
    if settings.is_json:
        print_json(_plan_json(plan, survivor.node_id, copy))
    else:
        _print_plan(plan, survivor.node_id, copy)
    if not force and not dry_run:
        raise CommandFailed(
            "nothing was changed, because a rebuild must be confirmed",
            exit_code=ExitCode.USAGE,
            hint="if the lost disks cannot be recovered, repeat the command with --force",
        )


def _partition_counts(pairs: list[str] | None) -> dict[str, int]:
    for pair in pairs or ():
        name, _, count = pair.partition("=")
        if not name or not count.isdecimal():
            raise typer.BadParameter(f"--partitions: {pair!r} is not TOPIC=COUNT; for example --partitions orders=6")
    return {name: int(count) for name, count in settings_map(pairs).items()}


def _read_report(path: Path) -> NodeReport:
    import msgspec

    from logcluster.core.rebuild.reports import NodeReport

    try:
        return msgspec.json.decode(path.read_bytes(), type=NodeReport)
    except msgspec.DecodeError as error:
        raise CommandFailed(
            f"{path} is not a report: {error}",
            hint="create it on that node with `logcluster cluster quorum inspect DIR -o json`",
        ) from error


def _partition_row(partition: PartitionPlan) -> dict[str, object]:
    return {
        "topic": partition.topic,
        "partition": partition.record.partition,
        "outcome": partition.outcome.value,
        "end_offset": partition.end_offset,
        "candidates": partition.candidates,
        "replicas": partition.record.replicas,
        "previous_replicas": partition.previous_replicas,
        "lost_replicas": partition.lost_replicas,
    }


def _plan_json(plan: RebuildPlan, node_id: int, copy: str | None) -> dict[str, object]:
    return {
        "rebuilt": copy is not None,
        "node_id": node_id,
        "copy": copy,
        "last_term": plan.source.last_term,
        "last_index": plan.source.last_index,
        "removed_voters": [voter.node_id for voter in plan.source.voters if voter.node_id != node_id],
        "lost_brokers": plan.lost_brokers,
        "added_brokers": plan.unknown_brokers,
        "added_topics": plan.topics.adopted,
        "extended_topics": plan.topics.extended,
        "stray_topics": [{"topic": one.name, "topic_id": one.topic_id.hex()} for one in plan.topics.strays],
        "unclean_elections_disabled": plan.topics.unclean_disabled,
        "partitions": [_partition_row(partition) for partition in plan.topics.partitions],
    }


def _print_plan(plan: RebuildPlan, node_id: int, copy: str | None) -> None:
    topics, source = plan.topics, plan.source
    notable = [
        partition
        for partition in topics.partitions
        if partition.outcome != "complete" or partition.record.replicas != partition.previous_replicas
    ]
    if notable:
        columns = ["topic", "partition", "outcome", "end_offset", "candidates", "replicas", "lost_replicas"]
        print_table(columns, map(_partition_row, notable))
        echo("")
    counts = Counter(partition.outcome.value for partition in topics.partitions)
    for outcome, meaning in _MEANINGS.items():
        if counts[outcome]:
            echo(f"{counts[outcome]:,} {outcome}: {meaning}")
    for name, count in topics.adopted.items():
        echo(f"topic {name} is newer than the metadata; it gets {count} partition(s) and unlimited retention")
    for name, count in topics.extended.items():
        echo(f"topic {name} has grown since the metadata; it gets {count} partitions")
    if topics.adopted or topics.extended:
        echo("empty partitions leave no files; if a partition count is too low, correct it with --partitions")
    for stray in topics.strays:
        echo(f"topic {stray.name} (ID {stray.topic_id.hex()}) was deleted; its files are kept but not served")
    if topics.unclean_disabled:
        echo(f"unclean elections are turned off, so that the best replica leads: {cell(topics.unclean_disabled)}")
    if plan.unknown_brokers:
        echo(f"brokers that are newer than the metadata: {cell(plan.unknown_brokers)}")
    echo(
        f"users ({source.user_count}), ACLs, quotas and settings are those of term {source.last_term}, index "
        f"{source.last_index}; later changes are lost"
    )
    if copy is None:
        echo(f"node {node_id} would become the only voter; nothing was changed")
        return
    echo(f"node {node_id} is now the only voter; its old store is in {copy}")
    note("next: start all nodes, then run `logcluster cluster quorum add NODE_ID --wait` for each other voter")
