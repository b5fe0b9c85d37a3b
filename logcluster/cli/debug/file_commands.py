"""The `debug` commands that read a node's files. They change nothing, need no cluster, and work while the node runs."""

from __future__ import annotations

from enum import StrEnum
from pathlib import Path
from typing import Annotated

import typer

from logcluster.cli.command import CommandFailed, ExitCode, command
from logcluster.cli.global_options import Settings
from logcluster.cli.server_extra import require_server_extra


class MetadataPart(StrEnum):
    """The value of `dump-metadata --show`."""

    LOG = "log"
    STATE = "state"
    ALL = "all"


def register(app: typer.Typer) -> None:
    """Add the commands to a group."""
    partition = "/var/lib/logcluster/orders-0.TOPIC_ID"
    example = (
        f"logcluster debug dump-segment {partition}/00000000000000000000.log\n"
        f"logcluster debug dump-segment {partition} --records --from-offset 1200"
    )
    command(app, "dump-segment", example=example)(dump_segment)
    command(app, "dump-metadata", example="logcluster debug dump-metadata /var/lib/logcluster --show state")(
        dump_metadata
    )
    command(app, "verify-log", example="logcluster debug verify-log /var/lib/logcluster")(verify_log)


def dump_segment(
    settings: Settings,
    path: Annotated[
        Path, typer.Argument(metavar="PATH", help="A segment (.log), an index (.index) or a partition directory.")
    ],
    records: Annotated[
        bool, typer.Option("--records", help="Also print each record. Records of internal topics are decoded.")
    ] = False,
    from_offset: Annotated[
        int, typer.Option("--from-offset", metavar="OFFSET", min=0, help="Skip the batches below this offset.")
    ] = 0,
) -> None:
    """Print the batches of a segment, or the entries of an index.

    Each line shows a batch with its position, offsets, leader epoch, producer and transaction marker. After invalid
    bytes, the output continues at the next valid batch, and the exit code is 1. With -o json, each line is a JSON
    object. The command only reads, and works while the node runs.
    """
    require_server_extra("`logcluster debug dump-segment`")
    from logcluster.cli.debug.lines import print_line
    from logcluster.cli.debug.segment_dump import dump_lines

    invalid_count = 0
    for line in dump_lines(_existing(path), with_records=records, from_offset=from_offset):
        print_line(settings, line)
        invalid_count += line["type"] == "invalid"
    if invalid_count:
        raise CommandFailed(
            f"{path} has invalid data in {invalid_count} place(s)",
            hint="`logcluster debug verify-log PATH` tells damage from an incomplete last write, and says what to do",
        )


def dump_metadata(
    settings: Settings,
    directory: Annotated[
        Path, typer.Argument(metavar="DIR", help="The `data.dir` of a controller, or its `quorum` directory.")
    ],
    show: Annotated[
        MetadataPart, typer.Option("--show", help="The records of the log, the resulting state, or both.")
    ] = MetadataPart.ALL,
) -> None:
    """Print a voter's metadata log and the resulting state.

    The last entries may be uncommitted, and entries that a snapshot has replaced are gone. Password verifiers are
    omitted. With -o json, each line is a JSON object. The command reads a temporary copy of the store, and works while
    the node runs.
    """
    require_server_extra("`logcluster debug dump-metadata`")
    from logcluster.cli.debug.lines import print_line
    from logcluster.cli.debug.metadata_dump import metadata_lines

    with_log, with_state = show is not MetadataPart.STATE, show is not MetadataPart.LOG
    for line in metadata_lines(_existing(directory), with_log=with_log, with_state=with_state):
        print_line(settings, line)


def verify_log(
    settings: Settings,
    path: Annotated[Path, typer.Argument(metavar="PATH", help="A segment, a partition directory or a `data.dir`.")],
) -> None:
    """Check stored logs and indexes for damage.

    Each finding names the file, the position, the affected offsets and what to do. The exit code is 1 if anything is
    damaged; an incomplete last write after a crash is not damage. At most 100 findings are listed for each partition.
    The command only reads, at full speed, and works while the node runs.
    """
    require_server_extra("`logcluster debug verify-log`")
    from logcluster.cli.debug.verification import verify

    verify(settings, _existing(path))


def _existing(path: Path) -> Path:
    if not path.exists():
        raise CommandFailed(f"{path} does not exist", exit_code=ExitCode.NOT_FOUND, hint="check the path")
    return path.resolve()
