"""`logcluster backup`: creates, lists, verifies, restores and prunes backups."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated, Final

import typer

from logcluster.apps.overview.text import span_text
from logcluster.cli.admin.group_text import time_text
from logcluster.cli.command import CommandFailed, ExitCode, command, new_group
from logcluster.cli.connection import open_client
from logcluster.cli.global_options import Settings
from logcluster.cli.output import done, note, print_json, print_table, progress, require_yes
from logcluster.cli.positions import say_local_day, time_ms
from logcluster.cli.values import duration_ms, settings_map
from logcluster.model.text import count_text, format_size

if TYPE_CHECKING:
    from logcluster.apps.backup import BackupStatus, Progress
    from logcluster.apps.backup.progress import OnProgress

app = new_group("Back up a running cluster to a folder or S3, and restore it.")

STALL_MS_DEFAULT: Final = 60_000
COLUMNS: Final = ["backup_id", "time", "age", "scope", "topics", "size", "added", "state"]
_STAGES: Final = {"copy": "copying", "verify": "verifying", "restore": "restoring"}

LocationArgument = Annotated[str, typer.Argument(metavar="LOCATION", help="A folder, or s3://BUCKET/PREFIX.")]
EndpointOption = Annotated[
    str | None,
    typer.Option(metavar="URL", help="URL of an S3 service other than Amazon's. [env var: AWS_ENDPOINT_URL]"),
]


@command(app, "create", example="logcluster backup create /backups/prod\nlogcluster backup create s3://backups/prod")
async def create(
    settings: Settings,
    location: LocationArgument,
    topic: Annotated[
        list[str] | None,
        typer.Option(metavar="NAME", help="Back up only this topic, with its dead letters and offsets. Repeatable."),
    ] = None,
    exclude: Annotated[
        list[str] | None,
        typer.Option(metavar="PATTERN", help="Leave out the topics that match, such as 'amqp.replies-*'. Repeatable."),
    ] = None,
    full: Annotated[bool, typer.Option("--full", help="Copy everything, using no file of an earlier backup.")] = False,
    endpoint: EndpointOption = None,
) -> None:
    """Back up the cluster as it is at one instant.

    Only records that the location lacks are copied. The backup includes password verifiers, and is not encrypted.
    --timeout is how long a partition may be unavailable (default: 60s).
    """
    from logcluster.apps.backup import create_backup

    patterns = topic_patterns(exclude)
    async with open_client(settings) as client:
        with _showing_progress("backup") as show:
            facts = await create_backup(
                client,
                location,
                topics=topic or None,
                exclude=patterns,
                full=full,
                endpoint=endpoint,
                timeout_ms=stall_ms(settings),
                on_progress=show,
            )
    warn(facts.warnings)
    contents = _contents(len(facts.topics), facts.size_bytes, facts.counts)
    kind = "partial backup" if facts.left_out_topics else "backup"
    done(
        settings,
        asdict(facts),
        f"created {kind} {facts.backup_id}: {contents}; wrote {format_size(facts.written_bytes)}",
    )


@command(app, "ls", example="logcluster backup ls /backups/prod\nlogcluster backup ls s3://backups/prod --max-age 26h")
async def ls(
    settings: Settings,
    location: LocationArgument,
    max_age: Annotated[
        str | None,
        typer.Option(metavar="DURATION", help="Exit with code 1 if no backup of the whole cluster is this recent."),
    ] = None,
    endpoint: EndpointOption = None,
) -> None:
    """List the complete backups of a location, oldest first.

    Reads only their manifests, and needs no cluster. A partial backup lacks topics that were being restored, and does
    not satisfy --max-age. Exits with code 3 if there is no backup.
    """
    from logcluster.apps.backup import list_backups

    age_ms_max = None if max_age is None else duration_ms(max_age)
    statuses = await list_backups(location, endpoint=endpoint)
    if not statuses:
        raise CommandFailed(
            f"there is no complete backup in {location}",
            exit_code=ExitCode.NOT_FOUND,
            hint="check the location; `logcluster backup create LOCATION` makes a backup",
        )
    _print(settings, statuses, "complete")
    readable = [status.facts for status in statuses if status.facts is not None]
    whole = [facts for facts in readable if facts.selected_topics is None]
    times = [facts.time_ms for facts in whole if not (facts.left_out_topics or facts.losses)]
    if age_ms_max is not None and _now_ms() - max(times, default=0) > age_ms_max:
        raise CommandFailed(
            f"no backup of the whole cluster is newer than {max_age}",
            hint="check the job that runs `logcluster backup create LOCATION`",
        )


@command(app, "verify", example="logcluster backup verify /backups/prod")
async def verify(
    settings: Settings,
    location: LocationArgument,
    backup: Annotated[str | None, typer.Option(metavar="ID", help="Verify only this backup.")] = None,
    endpoint: EndpointOption = None,
) -> None:
    """Read every file of every backup and check its checksum.

    Needs no cluster. Exits with code 1 if a backup is damaged or lacks records, and with code 3 if there is none.
    """
    from logcluster.apps.backup import verify_backups

    with _showing_progress("verify") as show:
        statuses = await verify_backups(location, backup_id=backup, endpoint=endpoint, on_progress=show)
    _print(settings, statuses, "intact")
    damaged = [status for status in statuses if status.problems]
    if damaged:
        raise CommandFailed(
            f"{len(damaged)} of {count_text(len(statuses), 'backup')} cannot be restored in full",
            hint="`logcluster backup create LOCATION --full` makes a backup that uses no earlier files",
        )


@command(
    app,
    "restore",
    example="logcluster backup restore /backups/prod\n"
    "logcluster backup restore s3://backups/prod --topic orders --until 2026-11-22T08:00",
)
async def restore(  # noqa: PLR0913
    settings: Settings,
    location: LocationArgument,
    backup: Annotated[
        str | None, typer.Option(metavar="ID", help="Backup to restore. [default: the newest that has the topics]")
    ] = None,
    topic: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME[=NEW_NAME]",
            help="Restore only this topic, with its dead letters, offsets and queue progress. It must be absent or "
            "empty; the cluster may be in use. Repeatable.",
        ),
    ] = None,
    until: Annotated[
        str | None,
        typer.Option(
            metavar="TIME",
            help="Restore records up to this time, such as 2026-11-22T08:00 or -2h. Batches are not split: each "
            "partition ends before its first batch that has a later record. Later dead letters of earlier "
            "messages are kept, and queues that delete finished records are rewound.",
        ),
    ] = None,
    rewind: Annotated[
        bool,
        typer.Option(
            "--rewind",
            help="With --until, move every group back to where it was in the newest backup before that time, or else "
            "to the start of the log.",
        ),
    ] = False,
    allow_loss: Annotated[
        bool, typer.Option("--allow-loss", help="Restore even if records, dead letters or definitions are left out.")
    ] = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Check the cluster and the files, and show what --until would leave out.")
    ] = False,
    config: Annotated[
        list[str] | None,
        typer.Option("-c", "--config", metavar="KEY=VALUE", help="Setting for all restored topics. Repeatable."),
    ] = None,
    rights_only: Annotated[
        bool, typer.Option("--rights-only", help="Restore only users, ACLs and quotas: the last step of a restore.")
    ] = False,
    endpoint: EndpointOption = None,
) -> None:
    """Restore a backup into a running, empty cluster of any size.

    Every file is verified before anything is written. Clients cannot use the topics until the restore is complete. If
    it is interrupted, run it again. --timeout is how long a partition may be unavailable (default: 60s).
    """
    from logcluster.apps.backup import restore_backup

    until_ms = None if until is None else _until_ms(settings, until)
    names = {name: new or name for name, _, new in (text.partition("=") for text in topic or ())}
    overrides = settings_map(config)
    async with open_client(settings) as client:
        with _showing_progress("restore") as show:
            result = await restore_backup(
                client,
                location,
                backup_id=backup,
                topics=names or None,
                until_ms=until_ms,
                config=overrides,
                rights_only=rights_only,
                rewind=rewind,
                allow_loss=allow_loss,
                dry_run=dry_run,
                endpoint=endpoint,
                timeout_ms=stall_ms(settings),
                on_progress=show,
            )
    warn(result.warnings)
    facts, contents = result.backup, _contents(len(result.topics), result.size_bytes, result.counts)
    verb, contents = ("would restore", count_text(len(result.topics), "topic")) if dry_run else ("restored", contents)
    done(
        settings,
        {**asdict(result), "dry_run": dry_run},
        f"{verb} backup {facts.backup_id} of {time_text(facts.time_ms)}: {contents}",
    )


@command(app, "prune", example="logcluster backup prune /backups/prod --keep 14")
async def prune(
    settings: Settings,
    location: LocationArgument,
    keep: Annotated[int, typer.Option(min=1, metavar="COUNT", help="Number of the newest backups to keep.")],
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show what would be deleted.")] = False,
    no_verify: Annotated[
        bool, typer.Option("--no-verify", help="Skip the checksums, and risk keeping only corrupt backups.")
    ] = False,
    yes: Annotated[bool, typer.Option("-y", "--yes", help="Do not ask for confirmation.")] = False,
    endpoint: EndpointOption = None,
) -> None:
    """Delete old backups, and the files that no remaining backup uses.

    Backups of the whole cluster, and those of each --topic selection, are counted separately. Deletes nothing while a
    backup is running, if a remaining backup lacks files, or if the newest one of a selection fails its checksums.
    """
    from logcluster.apps.backup import prune_backups

    require_yes(settings, f"Delete all but the newest {count_text(keep, 'backup')} in {location}?", yes=yes or dry_run)
    with _showing_progress("prune") as show:
        result = await prune_backups(
            location, keep=keep, dry_run=dry_run, verify=not no_verify, endpoint=endpoint, on_progress=show
        )
    done(
        settings,
        {**asdict(result), "dry_run": dry_run},
        f"{'would delete' if dry_run else 'deleted'} {count_text(len(result.deleted), 'backup')} and "
        f"{format_size(result.freed_bytes)}, keeping {len(result.kept)}",
    )


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def _until_ms(settings: Settings, text: str) -> int:
    try:
        until_ms = time_ms(text, now_ms=_now_ms())
    except typer.BadParameter as error:
        raise typer.BadParameter(
            f"--until: {text!r} is not a time; use a form such as 2026-11-22T08:00, -2h, yesterday or @1700000000"
        ) from error
    say_local_day(settings, "--until", text, now_ms=_now_ms())
    if text == "now" or text.startswith("-"):
        note(f"if this restore is interrupted, repeat it with --until @{until_ms}")
    return until_ms


def topic_patterns(texts: list[str] | None) -> tuple[str, ...]:
    """The names or shell patterns of a repeated option, which may also be separated by commas."""
    patterns = tuple(part.strip() for text in texts or () for part in text.split(","))
    if not all(patterns):
        raise typer.BadParameter("a topic pattern is empty")
    return patterns


def stall_ms(settings: Settings) -> int:
    """How long a partition may be unavailable."""
    return settings.timeout_ms if settings.has_timeout else STALL_MS_DEFAULT


@contextmanager
def _showing_progress(title: str) -> Iterator[OnProgress]:
    with progress(title, total=100, unit="%") as line:

        def show(step: Progress) -> None:
            line.update(int(step.fraction * 100), text=f"{_STAGES[step.stage]}, {format_size(step.size_bytes)}")

        yield show
        line.update(100)


def warn(warnings: Sequence[str]) -> None:
    """Print warnings on standard error."""
    for warning in warnings:
        note(f"warning: {warning}")


def _contents(topic_count: int, size_bytes: int, counts: Mapping[str, int]) -> str:
    return ", ".join([count_text(topic_count, "topic"), format_size(size_bytes), *count_texts(counts)])


def count_texts(counts: Mapping[str, int]) -> list[str]:
    """Describe the objects of a backup or a promotion, such as `3 ACLs`."""
    texts = [
        f"{count:,} {re.sub('ies$', 'y', kind).removesuffix('s') if count == 1 else kind}".replace("_", " ")
        for kind, count in counts.items()
        if count
    ]
    return [re.sub("acl|amqp|mqtt|sqs", lambda word: word[0].upper(), text) for text in texts]


def _print(settings: Settings, statuses: Sequence[BackupStatus], good_state: str) -> None:
    now_ms = _now_ms()
    rows: list[dict[str, object]] = []
    for status in statuses:
        facts = status.facts
        state = "partial" if facts is not None and (facts.left_out_topics or facts.losses) else good_state
        row: dict[str, object] = {"backup_id": status.backup_id, "state": "damaged" if status.problems else state}
        if settings.is_json:
            row["problems"] = list(status.problems)
            row |= {} if facts is None else {**asdict(facts), "age_ms": now_ms - facts.time_ms}
        elif facts is None:
            row = {**dict.fromkeys(COLUMNS), **row}
        else:
            row |= {
                "time": time_text(facts.time_ms),
                "age": span_text(max(0, now_ms - facts.time_ms)),
                "scope": " -".join([",".join(facts.selected_topics or ["cluster"]), *facts.excluded_patterns]),
                "topics": len(facts.topics),
                "size": format_size(facts.size_bytes),
                "added": format_size(facts.written_bytes),
            }
        rows.append(row)
    if settings.is_json:
        print_json(rows)
        return
    print_table(COLUMNS, rows)
    for problem in dict.fromkeys(problem for status in statuses for problem in status.problems):
        note(problem)
