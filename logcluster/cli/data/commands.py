"""`logcluster produce` and `logcluster consume`: their options; the work is in `produce.py` and `consume.py`."""

from __future__ import annotations

import os
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Any

import typer

from logcluster.cli.command import Settings, command
from logcluster.cli.data.formats import compile_format, json_line, value_per_line
from logcluster.cli.data.input_records import JSON_LINE_BYTES_MAX, JsonReader, LineReader, ReadRecord
from logcluster.cli.data.lines import LINE_BYTES_MAX
from logcluster.cli.file_text import CarriageReturns, Say
from logcluster.cli.positions import PositionKind, place, say_local_day, time_ms
from logcluster.cli.values import duration_ms, header_pairs, separator_bytes
from logcluster.runtime.clock import SystemClock


class CompressionChoice(StrEnum):
    """Codecs of a record batch."""

    NONE = "none"
    ZSTD = "zstd"
    LZ4 = "lz4"
    SNAPPY = "snappy"
    GZIP = "gzip"


class InputFormat(StrEnum):
    """What a line of input is."""

    LINE = "line"
    JSON = "json"


class IsolationChoice(StrEnum):
    """Which records of transactions a consumer reads."""

    READ_UNCOMMITTED = "read_uncommitted"
    READ_COMMITTED = "read_committed"


TopicArgument = Annotated[str, typer.Argument(metavar="TOPIC", help="Name of the topic.")]


def register(app: typer.Typer) -> None:
    """Add the two commands to the root."""
    command(
        app,
        "produce",
        example="seq 1000 | logcluster produce orders\n"
        "logcluster produce orders lines.txt --key-separator : --header source=import\n"
        "logcluster produce orders --format json < backup.jsonl",
    )(produce_command)
    command(
        app,
        "consume",
        example="logcluster consume orders --from beginning -n 3 -f '%p/%o %k %v\\n'\n"
        "logcluster consume orders --from -15m --until now -o json\n"
        "logcluster consume orders --from -5",
    )(consume_command)


FileArgument = Annotated[Path | None, typer.Argument(metavar="[FILE]", help="Default: standard input.")]
InputFormatOption = Annotated[
    InputFormat,
    typer.Option("-f", "--format", help="Each line is a value, or an object as `consume -o json` writes it."),
]
KeySeparatorOption = Annotated[
    str | None,
    typer.Option(
        "-K", "--key-separator", metavar="S", help=r"What precedes the first S in a line is the key; \t works."
    ),
]
HeaderOption = Annotated[
    list[str] | None,
    typer.Option("-H", "--header", metavar="NAME=VALUE", help="A header of every record; may be repeated."),
]
CrlfOption = Annotated[
    bool, typer.Option("--crlf", help="Lines end with carriage return and line feed, as on Windows.")
]
RawOption = Annotated[
    bool, typer.Option("--raw", help="Bytes as they are: keep a byte order mark, leave UTF-16 alone, notice nothing.")
]
AcksOption = Annotated[
    str, typer.Option("--acks", metavar="all|1|0", help="Wait for all in-sync replicas, the leader, or nobody.")
]
CompressionOption = Annotated[
    CompressionChoice | None, typer.Option("-z", "--compression", help="Codec of the batches. [default: zstd]")
]
KeepPartitionsOption = Annotated[
    bool, typer.Option("--keep-partitions", help="With --format json: the partition that each record names.")
]


async def produce_command(  # noqa: PLR0913  (one per option)
    settings: Settings,
    topic: TopicArgument,
    file: FileArgument = None,
    input_format: InputFormatOption = InputFormat.LINE,
    key: Annotated[str | None, typer.Option("-k", "--key", help="Key of every record.")] = None,
    key_separator: KeySeparatorOption = None,
    headers: HeaderOption = None,
    tombstone: Annotated[
        bool, typer.Option("-Z", "--tombstone", help="A line with an empty value deletes its key.")
    ] = False,
    crlf: CrlfOption = False,
    raw: RawOption = False,
    acks: AcksOption = "all",
    compression: CompressionOption = None,
    partition: Annotated[
        int | None, typer.Option("-p", "--partition", min=0, help="Default: by key, or spread.")
    ] = None,
    keep_partitions: KeepPartitionsOption = False,
    delay: Annotated[
        str | None, typer.Option("--delay", metavar="10m", help="The records come into the topic so much later.")
    ] = None,
    deliver_at: Annotated[
        str | None, typer.Option("--deliver-at", metavar="TIME", help="The records come into the topic then.")
    ] = None,
    ttl: Annotated[
        str | None, typer.Option("--ttl", metavar="1h", help="Consumers leave the records out when they are older.")
    ] = None,
) -> None:
    """Write records: each line of the input is one.

    Stops at the first record that fails; with --timeout, one that is not acknowledged in that time has (without: two
    minutes). The summary goes to standard error (standard output with -o json).
    """
    from logcluster.cli.data.produce import Notices, ProduceOptions, acks_option, produce

    producer: dict[str, Any] = {"acks": acks_option(acks)}
    if compression is not None:
        producer["compression"] = compression.value
    notices = Notices(settings)
    read_record = record_reader(
        input_format,
        notices.say,
        headers=headers,
        partition=partition,
        key=key,
        key_separator=key_separator,
        tombstone=tombstone,
        keep_partitions=keep_partitions,
    )
    options = ProduceOptions(
        topic=topic,
        path=file,
        read_record=read_record,
        notices=notices,
        is_raw=raw,
        carriage_returns=carriage_returns(input_format, is_crlf=crlf, is_raw=raw),
        line_bytes_max=LINE_BYTES_MAX if input_format is InputFormat.LINE else JSON_LINE_BYTES_MAX,
        producer=producer,
        timing=_timing(delay, deliver_at, ttl),
    )
    await produce(settings, options)


def _timing(delay: str | None, deliver_at: str | None, ttl: str | None) -> dict[str, int]:
    """When records come and how long they live, as `Producer.send` takes it.

    Raises:
        typer.BadParameter: one is no such time.
    """
    if delay is not None and deliver_at is not None:
        raise typer.BadParameter("--delay and --deliver-at say the same: give one of them")
    timing: dict[str, int] = {}
    if delay is not None:
        timing["delay_ms"] = duration_ms(delay)
    if deliver_at is not None:
        timing["deliver_at_ms"] = time_ms(deliver_at, now_ms=SystemClock().now_ms())
    if ttl is not None:
        timing["ttl_ms"] = duration_ms(ttl)
    return timing


def carriage_returns(input_format: InputFormat, *, is_crlf: bool, is_raw: bool) -> CarriageReturns:
    """What becomes of those at the ends of lines.

    Raises:
        typer.BadParameter: --crlf and --raw contradict one another.
    """
    if is_crlf and is_raw:
        raise typer.BadParameter("--crlf changes lines, and --raw leaves them alone: give one of them")
    if is_crlf or input_format is InputFormat.JSON:
        return CarriageReturns.REMOVED
    return CarriageReturns.KEPT if is_raw else CarriageReturns.NOTICED


def record_reader(
    input_format: InputFormat,
    say: Say,
    *,
    headers: list[str] | None,
    partition: int | None,
    key: str | None,
    key_separator: str | None,
    tombstone: bool,
    keep_partitions: bool,
) -> ReadRecord:
    """What reads a line, by the options of `produce`.

    Raises:
        typer.BadParameter: options that do not go together.
    """
    pairs = header_pairs(headers)
    if input_format is InputFormat.JSON:
        if key is not None or key_separator is not None or tombstone:
            raise typer.BadParameter("with --format json, each object says its own key and value")
        if keep_partitions and partition is not None:
            raise typer.BadParameter("--partition and --keep-partitions: give one of them")
        return JsonReader(headers=pairs, partition=partition, is_partition_kept=keep_partitions, say=say)
    if keep_partitions:
        raise typer.BadParameter("--keep-partitions needs --format json")
    if key is not None and key_separator is not None:
        raise typer.BadParameter("--key and --key-separator: give one of them")
    return LineReader(
        key=None if key is None else os.fsencode(key),
        key_separator=None if key_separator is None else separator_bytes(key_separator),
        headers=pairs,
        partition=partition,
        is_empty_null=tombstone,
    )


FormatOption = Annotated[
    str | None,
    typer.Option(
        "-f",
        "--format",
        metavar="FORMAT",
        help=r"%t topic %p partition %o offset %k key %v %s value %h headers %T time %K %S lengths, \n \t, "
        "%v{hex}, %v{base64}. [default: %v\\n]",
    ),
]
IsolationOption = Annotated[
    IsolationChoice,
    typer.Option(
        "--isolation", help="read_committed skips aborted transactions, and stops at the first one that is open."
    ),
]


async def consume_command(
    settings: Settings,
    topic: TopicArgument,
    start: Annotated[
        str,
        typer.Option(
            "--from",
            metavar="PLACE",
            help="beginning, end, an offset, -5 (the last five of each partition), or a time: -15m, -1h30m, now, "
            "today, yesterday, 2026-11-22T08:00 (local), @1700000000 (since 1970).",
        ),
    ] = "beginning",
    until: Annotated[
        str | None,
        typer.Option("--until", metavar="PLACE", help="Stop before this place; without it, wait for more records."),
    ] = None,
    count_max: Annotated[int | None, typer.Option("-n", "--max", min=1, help="Stop after so many records.")] = None,
    record_format: FormatOption = None,
    partitions: Annotated[
        list[int] | None, typer.Option("-p", "--partition", min=0, help="Only this one; may be repeated.")
    ] = None,
    group: Annotated[
        str | None,
        typer.Option(
            "-g", "--group", help="Share the partitions with the group's other members, and go on where it stopped."
        ),
    ] = None,
    with_expired: Annotated[
        bool, typer.Option("--with-expired", help="Read also records whose time to live is over.")
    ] = False,
    isolation: IsolationOption = IsolationChoice.READ_UNCOMMITTED,
) -> None:
    """Read records: the value of each on a line, or by format, or as JSON lines with -o json.

    Reads all partitions, each in its order, and waits for more until Ctrl-C; --until and -n give it an end; then,
    --timeout is how long to wait while nothing comes. In a group, --from says where to begin what the group has not
    read yet.
    """
    from logcluster.cli.data.consume import ConsumeOptions, consume
    from logcluster.runtime.clock import SystemClock

    now_ms = SystemClock().now_ms()
    start_place = place(start, now_ms=now_ms)
    if group is not None and start_place.kind is PositionKind.LAST:
        raise typer.BadParameter("--from: a group begins at beginning, end, an offset or a time")
    for option, text in (("--from", start), ("--until", until or "")):
        say_local_day(settings, option, text, now_ms=now_ms)
    if record_format is not None:
        format_record = compile_format(record_format)
    else:
        format_record = json_line if settings.is_json else value_per_line
    options = ConsumeOptions(
        topic=topic,
        start=start_place,
        until=None if until is None else place(until, now_ms=now_ms),
        count_max=count_max,
        partitions=partitions or None,
        format_record=format_record,
        group=group,
        with_expired=with_expired,
        isolation=isolation.value,
    )
    await consume(settings, options)
