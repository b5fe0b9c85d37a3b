"""The options of `logcluster produce` and `logcluster consume`. `produce.py` and `consume.py` implement them."""

from __future__ import annotations

import os
from collections.abc import Mapping
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Any

import typer

from logcluster.cli.command import command
from logcluster.cli.data.csv_records import CsvOptions, columns_option, delimiter_option
from logcluster.cli.data.input_records import JSON_LINE_BYTES_MAX, JsonLinesReader, JsonReader, LineReader, ReadRecord
from logcluster.cli.data.lines import LINE_BYTES_MAX
from logcluster.cli.file_text import CarriageReturns, encoding_option
from logcluster.cli.global_options import Settings
from logcluster.cli.output import note
from logcluster.cli.positions import PositionKind, position, say_local_day, time_ms
from logcluster.cli.values import duration_ms, header_pairs, separator_bytes
from logcluster.model.errors import InvalidRequest
from logcluster.runtime.clock import SystemClock


class CompressionChoice(StrEnum):
    """The value of `--compression`."""

    NONE = "none"
    ZSTD = "zstd"
    LZ4 = "lz4"
    SNAPPY = "snappy"
    GZIP = "gzip"


class InputFormat(StrEnum):
    """The format of the input."""

    LINE = "line"
    JSONL = "jsonl"
    JSON = "json"
    CSV = "csv"


class IsolationChoice(StrEnum):
    """The value of `--isolation`."""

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
        "logcluster produce orders orders.jsonl --format jsonl\n"
        "logcluster produce orders orders.csv --format csv --key-column id\n"
        "logcluster produce orders --format json < backup.jsonl",
    )(produce_command)
    command(
        app,
        "consume",
        example="logcluster consume orders --from beginning -n 3 -f '%p/%o %k %v\\n'\n"
        "logcluster consume orders --from -15m --until now -o json\n"
        "logcluster consume orders --from -5\n"
        "logcluster consume orders refunds --where value.customer.id=42 --group audit --until end",
    )(consume_command)


FileArgument = Annotated[Path | None, typer.Argument(metavar="FILE", help="Input file. [default: standard input]")]
InputFormatOption = Annotated[
    InputFormat | None,
    typer.Option(
        "-f",
        "--format",
        help=(
            "Input format. With `line`, each line is a value. With `jsonl`, each line is a value that must be JSON. "
            "With `json`, each line is an object as printed by `consume -o json`. With `csv`, each row becomes a JSON "
            "object of strings, named by the first row. [default: line, or jsonl for a .jsonl or .ndjson file]"
        ),
    ),
]
KeySeparatorOption = Annotated[
    str | None,
    typer.Option(
        "-K",
        "--key-separator",
        metavar="S",
        help=(
            "Split each line into key and value at the first S. A line without S has no key. Escapes such as \\t are "
            "supported."
        ),
    ),
]
KeyColumnOption = Annotated[
    str | None,
    typer.Option(
        "--key-column",
        metavar="NAME",
        help="With --format csv, use this column as the key. An empty field means no key.",
    ),
]
DelimiterOption = Annotated[
    str | None,
    typer.Option(
        "--delimiter",
        metavar="CHAR",
        help="With --format csv, the character between fields. [default: comma, semicolon, tab or pipe, as detected]",
    ),
]
ColumnsOption = Annotated[
    str | None,
    typer.Option(
        "--columns",
        metavar="NAMES",
        help="With --format csv, the column names for input without a header, such as id,name.",
    ),
]
HasHeaderOption = Annotated[
    bool,
    typer.Option("--has-header", help="With --format csv, take the first row as the header even if it has numbers."),
]
SkipLinesOption = Annotated[
    int | None,
    typer.Option(
        "--skip-lines", metavar="N", min=0, help="With --format csv, ignore the first N lines, such as a title."
    ),
]
EncodingOption = Annotated[
    str | None,
    typer.Option(
        "--encoding",
        metavar="NAME",
        help="Convert the input from this encoding, such as cp1252, to UTF-8. A byte order mark takes precedence.",
    ),
]
HeaderOption = Annotated[
    list[str] | None,
    typer.Option("-H", "--header", metavar="NAME=VALUE", help="Add a header to every record. Can be repeated."),
]
CrlfOption = Annotated[
    bool, typer.Option("--crlf", help="Remove the carriage return at the end of each line (Windows line endings).")
]
RawOption = Annotated[
    bool,
    typer.Option(
        "--raw",
        help="Send the input bytes unchanged: keep blank lines and a byte order mark, do not convert UTF-16, and "
        "print no notices.",
    ),
]
AcksOption = Annotated[
    str,
    typer.Option(
        "--acks",
        metavar="ACKS",
        help="Required acknowledgements: all in-sync replicas (all), the leader (1), or none (0).",
    ),
]
CompressionOption = Annotated[
    CompressionChoice | None,
    typer.Option("-z", "--compression", help="Compression codec. [default: the topic's, or none]"),
]
PartitionerOption = Annotated[
    str | None,
    typer.Option(
        "--partitioner",
        metavar="NAME",
        help="How keys map to partitions: murmur2 (as in Kafka's Java client), crc32 (librdkafka, kcat) or fnv1a "
        "(sarama). [default: the topic's, or murmur2]",
    ),
]
KeepPartitionsOption = Annotated[
    bool,
    typer.Option(
        "--keep-partitions", help="With --format json, send each record to the partition in its `partition` field."
    ),
]
PartitionOption = Annotated[
    int | None,
    typer.Option(
        "-p",
        "--partition",
        min=0,
        help="Partition for every record. [default: by key; records without a key are spread]",
    ),
]
DelayOption = Annotated[
    str | None,
    typer.Option(
        "--delay",
        metavar="DURATION",
        help=("Deliver the records to the topic after this delay, such as 10m. Until then, `schedule ls` lists them."),
    ),
]
DeliverAtOption = Annotated[
    str | None,
    typer.Option(
        "--deliver-at",
        metavar="TIME",
        help="Deliver the records to the topic at this time, such as 2026-12-24T08:00.",
    ),
]
TtlOption = Annotated[
    str | None,
    typer.Option("--ttl", metavar="DURATION", help="Time to live, such as 1h. Consumers skip records that are older."),
]
PriorityOption = Annotated[
    int | None,
    typer.Option(
        "--priority", min=0, max=255, help="Priority of every record, for queues that set queue.priority.max."
    ),
]


async def produce_command(  # noqa: PLR0913  (one per option)
    settings: Settings,
    topic: TopicArgument,
    file: FileArgument = None,
    input_format: InputFormatOption = None,
    key: Annotated[str | None, typer.Option("-k", "--key", help="Key for every record.")] = None,
    key_separator: KeySeparatorOption = None,
    key_column: KeyColumnOption = None,
    delimiter: DelimiterOption = None,
    columns: ColumnsOption = None,
    has_header: HasHeaderOption = False,
    skip_lines: SkipLinesOption = None,
    encoding: EncodingOption = None,
    headers: HeaderOption = None,
    tombstone: Annotated[
        bool, typer.Option("-Z", "--tombstone", help="Send an empty value as a tombstone, which deletes its key.")
    ] = False,
    crlf: CrlfOption = False,
    raw: RawOption = False,
    acks: AcksOption = "all",
    compression: CompressionOption = None,
    partitioner: PartitionerOption = None,
    partition: PartitionOption = None,
    keep_partitions: KeepPartitionsOption = False,
    delay: DelayOption = None,
    deliver_at: DeliverAtOption = None,
    ttl: TtlOption = None,
    priority: PriorityOption = None,
) -> None:
    """Write records to a topic, one per input line or CSV row.

    Stops at the first record that fails and reports its line number, how many records were acknowledged, and how many
    have an unknown outcome. Later records may already have been sent.

    The summary goes to standard error, or to standard output with -o json.

    --timeout limits how long each record waits for its acknowledgement (default: 2m). If it expires, the exit code is
    7.
    """
    from logcluster.cli.data.produce import Notices, ProduceOptions, acks_option, produce

    producer: dict[str, Any] = {"acks": acks_option(acks)}
    if compression is not None:
        producer["compression"] = compression.value
    if partitioner is not None:
        producer["partitioner"] = partitioner
    notices = Notices(settings)
    if raw and encoding is not None:
        raise typer.BadParameter("--encoding and --raw cannot be combined")
    if input_format is None:
        input_format = InputFormat.LINE if raw or tombstone or key_separator is not None else _format_of(file)
    parser: ReadRecord | CsvOptions
    if input_format is InputFormat.CSV:
        others = {"--key-separator": key_separator, "--tombstone": tombstone or None, "--raw": raw or None}
        _refuse_given(others | {"--keep-partitions": keep_partitions or None}, "cannot be combined with --format csv")
        if key is not None and key_column is not None:
            raise typer.BadParameter("--key and --key-column cannot be combined")
        if has_header and columns is not None:
            raise typer.BadParameter("--has-header and --columns cannot be combined; skip a header with --skip-lines")
        parser = CsvOptions(
            delimiter=None if delimiter is None else delimiter_option(delimiter),
            columns=None if columns is None else columns_option(columns),
            has_header=has_header,
            skipped_line_count=skip_lines or 0,
            key_column=key_column,
            key=None if key is None else os.fsencode(key),
            headers=header_pairs(headers),
            partition=partition,
        )
    else:
        others = {"--key-column": key_column, "--delimiter": delimiter, "--columns": columns}
        _refuse_given(
            others | {"--skip-lines": skip_lines, "--has-header": has_header or None}, "requires --format csv"
        )
        parser = record_reader(
            input_format,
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
        parser=parser,
        encoding=None if encoding is None else encoding_option(encoding),
        notices=notices,
        is_raw=raw,
        carriage_returns=carriage_returns(input_format, is_crlf=crlf, is_raw=raw),
        sends_blank_lines=input_format is InputFormat.LINE and (raw or (tombstone and key is not None)),
        line_bytes_max=JSON_LINE_BYTES_MAX if input_format is InputFormat.JSON else LINE_BYTES_MAX,
        producer=producer,
        timing=_timing(delay, deliver_at, ttl) | ({} if priority is None else {"priority": priority}),
    )
    await produce(settings, options)


def _format_of(file: Path | None) -> InputFormat:
    """The default format.

    Raises:
        typer.BadParameter: the file is a table, whose header and quoted line breaks would become records.
    """
    suffix = "" if file is None else file.suffix.lower()
    if suffix in {".csv", ".tsv"}:
        raise typer.BadParameter(
            f"a {suffix} file needs a format: --format csv sends each row as a JSON object, and --format line sends "
            "each line as it is, including a header"
        )
    return InputFormat.JSONL if suffix in {".jsonl", ".ndjson"} else InputFormat.LINE


def _refuse_given(options: Mapping[str, object], reason: str) -> None:
    for name, value in options.items():
        if value is not None:
            raise typer.BadParameter(f"{name} {reason}")


def _timing(delay: str | None, deliver_at: str | None, ttl: str | None) -> dict[str, int]:
    """When records come and how long they live, as `Producer.send` takes it.

    Raises:
        typer.BadParameter: one is no such time.
    """
    if delay is not None and deliver_at is not None:
        raise typer.BadParameter("--delay and --deliver-at cannot be combined")
    timing: dict[str, int] = {}
    if delay is not None:
        timing["delay_ms"] = duration_ms(delay)
    if deliver_at is not None:
        timing["deliver_at_ms"] = time_ms(deliver_at, now_ms=SystemClock().now_ms())
    if ttl is not None:
        timing["ttl_ms"] = duration_ms(ttl)
        if not timing["ttl_ms"]:
            raise typer.BadParameter("--ttl must be at least 1ms")
    return timing


def carriage_returns(input_format: InputFormat, *, is_crlf: bool, is_raw: bool) -> CarriageReturns:
    """What becomes of those at the ends of lines.

    Raises:
        typer.BadParameter: --crlf and --raw contradict one another.
    """
    if is_crlf and is_raw:
        raise typer.BadParameter("--crlf and --raw cannot be combined")
    if is_crlf or input_format in {InputFormat.JSON, InputFormat.JSONL}:
        return CarriageReturns.REMOVED
    return CarriageReturns.KEPT if is_raw else CarriageReturns.NOTICED


def record_reader(
    input_format: InputFormat,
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
            raise typer.BadParameter("--key, --key-separator and --tombstone cannot be combined with --format json")
        if keep_partitions and partition is not None:
            raise typer.BadParameter("--partition and --keep-partitions cannot be combined")
        return JsonReader(headers=pairs, partition=partition, is_partition_kept=keep_partitions)
    if keep_partitions:
        raise typer.BadParameter("--keep-partitions requires --format json")
    if input_format is InputFormat.JSONL:
        others = {"--key-separator": key_separator, "--tombstone": tombstone or None}
        _refuse_given(others, "cannot be combined with --format jsonl")
        return JsonLinesReader(key=None if key is None else os.fsencode(key), headers=pairs, partition=partition)
    if key is not None and key_separator is not None:
        raise typer.BadParameter("--key and --key-separator cannot be combined")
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
        help=(
            "Output template: %t topic, %p partition, %o offset, %k key, %v or %s value, %h headers "
            "(name=value,...), %P decoded AMQP, MQTT or SQS properties and headers (name=value ...), "
            "%T timestamp in ms, %K and %S length of key and value (-1 if absent), %% a "
            "percent sign. Add {hex} or {base64} to %k or %v to encode its stored bytes. Escapes: \\n"
            " \\t \\r \\0 \\\\ \\xNN. [default: %v\\n"
            "]"
        ),
    ),
]
IsolationOption = Annotated[
    IsolationChoice,
    typer.Option(
        "--isolation",
        help=(
            "With read_uncommitted, records of open and aborted transactions are included. With read_committed, only "
            "committed records are read, and `--until end` stops with a warning at a transaction that stays open."
        ),
    ),
]
RackOption = Annotated[
    str | None,
    typer.Option(
        "--rack",
        metavar="RACK",
        envvar="LOGCLUSTER_RACK",
        help="Read from an in-sync replica in this rack or zone, if there is one, instead of the leader.",
    ),
]
FromOption = Annotated[
    str,
    typer.Option(
        "--from",
        metavar="POSITION",
        help=(
            "Start position: beginning, end, an offset, -5 (the last five offsets of each partition), or "
            "a time such as -15m, now, today, yesterday, 2026-11-22T08:00 (local time) or @1700000000 "
            "(Unix time)."
        ),
    ),
]
WhereOption = Annotated[
    list[str] | None,
    typer.Option(
        "--where",
        metavar="CONDITION",
        help=(
            "Print only records that meet NAME=TEXT (equals) or NAME~TEXT (contains, ignoring case); != and !~ negate. "
            "NAME is key, value, header.NAME, a JSON field such as value.customer.id, or a message property such as "
            "properties.correlation_id. Can be repeated; all conditions must hold."
        ),
    ),
]
GroupOption = Annotated[
    str | None,
    typer.Option(
        "-g",
        "--group",
        help=(
            "Join this consumer group and resume from its committed offsets. --from then applies only to "
            "partitions without a committed offset."
        ),
    ),
]


async def consume_command(  # noqa: PLR0913 - one argument for each option
    settings: Settings,
    topics: Annotated[list[str], typer.Argument(metavar="TOPIC", help="Names of one or more topics.")],
    start: FromOption = "beginning",
    until: Annotated[
        str | None,
        typer.Option(
            "--until",
            metavar="POSITION",
            help="Stop before this position. Accepts the same values as --from.",
        ),
    ] = None,
    count_max: Annotated[
        int | None, typer.Option("-n", "--max", min=1, help="Stop after printing this number of records.")
    ] = None,
    record_format: FormatOption = None,
    partitions: Annotated[
        list[int] | None,
        typer.Option("-p", "--partition", min=0, help="Read only this partition of each topic. Can be repeated."),
    ] = None,
    group: GroupOption = None,
    with_expired: Annotated[
        bool, typer.Option("--with-expired", help="Include records whose time to live has expired.")
    ] = False,
    isolation: IsolationOption = IsolationChoice.READ_COMMITTED,
    rack: RackOption = None,
    where: WhereOption = None,
    raw: Annotated[
        bool,
        typer.Option("--raw", help="Do not decode keys and values with the schema registry, or message properties."),
    ] = False,
) -> None:
    """Read records from topics and print them.

    Prints one value per line, unless --format or -o json is given. Each partition is read in order. Without --until or
    -n, the command waits for new records until Ctrl-C. It also exits as soon as its output is closed, as with `| head
    -1`.

    If a schema registry is known, keys and values in Confluent's wire format are printed as JSON. With --group, records
    that --where rejects are committed too, and --until applies to the partitions that this member is assigned.

    With --until or -n, an explicit --timeout limits the wait for the next record. If it expires, the command reports
    how many records it printed and exits with code 7.
    """
    from logcluster.cli.data.consume import ConsumeOptions, consume
    from logcluster.cli.data.formats import compile_format, decoded_json_line, printed_parts, value_per_line
    from logcluster.cli.data.where import Where
    from logcluster.record.json_lines import json_line
    from logcluster.runtime.clock import SystemClock

    now_ms = SystemClock().now_ms()
    start_position = position(start, now_ms=now_ms)
    if group is not None and start_position.kind is PositionKind.LAST:
        raise typer.BadParameter("with --group, --from must be beginning, end, an offset or a time")
    if group is not None and partitions:
        raise InvalidRequest(
            "--partition cannot be combined with --group, because the group assigns the partitions",
            hint="omit one of the two options",
        )
    for option, text in (("--from", start), ("--until", until or "")):
        say_local_day(settings, option, text, now_ms=now_ms)
    if record_format is not None:
        format_record = compile_format(record_format, is_raw=raw)
        if "%" not in record_format and record_format.isalpha():
            note(f"note: --format is a template, so every record prints as {record_format!r}; for JSON, use -o json")
    else:
        format_record = (json_line if raw else decoded_json_line) if settings.is_json else value_per_line
    conditions = Where(where) if where else None
    printed = printed_parts(record_format if record_format is not None else "%k%v" if settings.is_json else "%v")
    options = ConsumeOptions(
        topics=tuple(dict.fromkeys(topics)),
        start=start_position,
        until=None if until is None else position(until, now_ms=now_ms),
        count_max=count_max,
        partitions=partitions or None,
        format_record=format_record,
        group=group,
        with_expired=with_expired,
        isolation=isolation.value,
        rack=rack,
        where=conditions,
        decoded_parts=frozenset() if raw else printed | (conditions.parts if conditions else frozenset()),
    )
    await consume(settings, options)
