"""`logcluster cluster quorum inspect` and `rebuild`: recover from the loss of most voters' disks, on stopped nodes."""

from __future__ import annotations

import asyncio
from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from logcluster.cli.command import CommandFailed, ExitCode
from logcluster.cli.global_options import Settings
from logcluster.cli.output import cell, note, print_facts, print_json, print_table
from logcluster.cli.server_extra import require_server_extra
from logcluster.cli.terminal import echo
from logcluster.cli.values import settings_map

if TYPE_CHECKING:
    from logcluster.core.metadata.image import MetadataImage
    from logcluster.core.rebuild.partitions import PartitionPlan
    from logcluster.core.rebuild.plan import RebuildPlan
    from logcluster.core.rebuild.remote_logs import RemoteLogChange, RemoteLogsPlan, StoredLog
    from logcluster.core.rebuild.reports import NodeReport, StoreLocation
    from logcluster.model.ids import TopicIdPartition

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
TieringUrlOption = Annotated[
    str, typer.Option("--tiering-url", metavar="URL", help="Object store to read instead of the reported brokers' one.")
]
TieringEndpointOption = Annotated[
    str, typer.Option("--tiering-endpoint", metavar="URL", help="The `tiering.endpoint` for --tiering-url.")
]
TieringLostOption = Annotated[
    bool, typer.Option("--tiering-lost", help="Give up the records in the object store, without reading it.")
]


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
    tiering_url: TieringUrlOption = "",
    tiering_endpoint: TieringEndpointOption = "",
    tiering_lost: TieringLostOption = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show the outcome without changing anything.")] = False,
    force: Annotated[bool, typer.Option("--force", help="Confirm that the lost disks cannot be recovered.")] = False,
) -> None:
    """Rebuild a lost quorum from one stopped voter.

    The voter becomes the only one. This is a last resort, for when a majority of the voters has lost its disks:
    metadata changes that this voter lacks are lost. Stop all nodes, then run it once, on the
    voter with the newest metadata. Every other node needs either a --report or --lost. The reports determine which
    replica of each partition leads, and restore topics and replicas that the metadata lacks. With tiered storage, the
    command also reads the object store, and needs its credentials in the environment.

    The output lists each partition that may have lost records. The old store is copied to
    `DIR/quorum.before-rebuild-N`. Without --force or --dry-run, the command shows the outcome and exits with code 2.
    """
    require_server_extra("`logcluster cluster quorum rebuild`")
    from logcluster.broker.rebuild.stopped_node import inspect_node, locked, replace_quorum_store
    from logcluster.broker.rebuild.store_location import reported_location
    from logcluster.core.rebuild.plan import plan_rebuild

    location = _given_location(tiering_url, tiering_endpoint, is_lost=tiering_lost)
    counts = _partition_counts(partitions)
    others = [_read_report(path) for path in reports or ()]
    with locked(str(directory)):
        survivor, image = inspect_node(str(directory))
        location = None if tiering_lost else location or reported_location([survivor, *others])
        stored = (
            asyncio.run(_survey(location, survivor.cluster_id, image)) if location else {} if tiering_lost else None
        )
        plan = plan_rebuild(image, survivor, others, lost=set(lost or ()), partition_counts=counts, stored=stored)
        copy = replace_quorum_store(str(directory), survivor, plan.image) if force and not dry_run else None
    if settings.is_json:
        print_json(_plan_json(plan, survivor.node_id, copy))
    else:
        _print_plan(plan, survivor.node_id, copy, location)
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


def _given_location(url: str, endpoint: str, *, is_lost: bool) -> StoreLocation | None:
    from logcluster.core.rebuild.reports import StoreLocation

    if url and is_lost:
        raise typer.BadParameter("--tiering-url and --tiering-lost cannot be used together")
    if endpoint and not url:
        raise typer.BadParameter("--tiering-endpoint requires --tiering-url")
    return StoreLocation(url=url, endpoint=endpoint) if url else None


async def _survey(location: StoreLocation, cluster_id: str, image: MetadataImage) -> dict[TopicIdPartition, StoredLog]:
    from logcluster.broker.rebuild.stored_logs import survey_store
    from logcluster.core.rebuild.remote_logs import lists_objects
    from logcluster.model.errors import InvalidConfig, RemoteStorageUnavailable
    from logcluster.objects.opening import open_object_store

    hint = (
        "give this command the brokers' credentials, or pass the store's location with --tiering-url. Only if its "
        "records are lost permanently, pass --tiering-lost"
    )
    try:
        store = open_object_store(
            location.url, endpoint=location.endpoint, instance_credentials=location.instance_credentials
        )
        try:
            stored = await survey_store(store, cluster_id)
        finally:
            await store.close()
    except (InvalidConfig, RemoteStorageUnavailable) as error:
        raise CommandFailed(f"cannot read the object store: {error.message}", hint=hint) from error
    if not stored and lists_objects(image):
        raise CommandFailed(f"{location.url} has none of the objects that the metadata lists", hint=hint)
    return stored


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


def _tiered_row(change: RemoteLogChange) -> dict[str, object]:
    return {
        "topic": change.topic,
        "partition": change.partition,
        "start_offset": change.remote_log.start_offset,
        "end_offset": change.remote_log.covered_offset,
        "missing_objects": change.missing_count,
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
        "compaction_disabled": plan.remote_logs.uncompacted,
        "tiered_partitions": [_tiered_row(one) for one in (*plan.remote_logs.adopted, *plan.remote_logs.emptied)],
        "partitions": [_partition_row(partition) for partition in plan.topics.partitions],
    }


def _print_remote_logs(plan: RemoteLogsPlan, location: StoreLocation | None) -> None:
    if location is not None:
        echo(f"{len(plan.adopted):,} partition(s) have records in the object store at {location.url}")
    for one in plan.adopted:
        if one.missing_count:
            echo(f"partition {one.topic}-{one.partition} lacks {one.missing_count:,} object(s) in the store")
    if plan.emptied:
        topics = sorted({one.topic for one in plan.emptied})
        echo(f"{len(plan.emptied):,} partition(s) no longer have records in the object store: {cell(topics)}")
    for name in plan.uncompacted:
        echo(f"topic {name} was tiered after the metadata; it gets cleanup.policy=delete and unlimited retention")


def _print_plan(plan: RebuildPlan, node_id: int, copy: str | None, location: StoreLocation | None) -> None:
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
    _print_remote_logs(plan.remote_logs, location)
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
