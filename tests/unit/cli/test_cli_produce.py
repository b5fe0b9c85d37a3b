"""`logcluster produce`: which records a file becomes, what is said about it, and how it ends when something fails."""

from __future__ import annotations

import asyncio
import json
import os
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from support.client.fake_cluster import FakeCluster
from typer.testing import CliRunner, Result

from logcluster.cli.app import app
from logcluster.cli.command import CommandFailed
from logcluster.cli.data import consume as consume_module, produce as produce_module
from logcluster.cli.data.input_records import LineReader
from logcluster.cli.data.produce import Notices, ProduceOptions, produce
from logcluster.cli.global_options import Settings
from logcluster.record.batch import decode_records
from logcluster.record.builder import build_batch

Record = tuple[bytes | None, bytes | None, list[tuple[str, bytes | None]]]


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> FakeCluster:
    fake = FakeCluster()
    for module in (produce_module, consume_module):
        monkeypatch.setattr(module, "open_client", lambda settings: fake.client())
    fake.add_topic("t")
    return fake


def run(*arguments: str, data: bytes, folder: Path) -> Result:
    path = folder / "input"
    path.write_bytes(data)
    return CliRunner().invoke(app, ["produce", "t", str(path), *arguments])


def records(cluster: FakeCluster, topic: str = "t", partition: int = 0) -> list[Record]:
    """Key, value and headers of what was written."""
    batches = cluster.topics[topic][partition].batches
    return [(record.key, record.value, list(record.headers)) for batch in batches for record in decode_records(batch)]


def values(cluster: FakeCluster) -> list[bytes | None]:
    return [value for _, value, _ in records(cluster)]


# Files as people and Windows save them.

TEXT = "1001:Müller\n1002:Søren\n"
EXPECTED: list[Record] = [(b"1001", "Müller".encode(), []), (b"1002", "Søren".encode(), [])]


@pytest.mark.parametrize(
    ("data", "options", "notice"),
    [
        (TEXT.encode(), [], ""),
        (TEXT.rstrip().encode(), [], ""),
        (TEXT.encode("utf-8-sig"), [], "removed the byte order mark at the start of the input; use --raw"),
        (TEXT.encode("utf-16"), [], "the input is UTF-16 and is converted to UTF-8"),
        (b"\xfe\xff" + TEXT.encode("utf-16-be"), [], "the input is UTF-16 and is converted to UTF-8"),
        (TEXT.replace("\n", "\r\n").encode(), ["--crlf"], ""),
        (TEXT.replace("\n", "\r\n").encode("utf-16"), ["--crlf"], "the input is UTF-16"),
    ],
    ids=["plain", "no-last-line-feed", "byte-order-mark", "utf-16-le", "utf-16-be", "crlf", "utf-16-crlf"],
)
def test_text_gives_the_same_records_however_it_was_saved(
    cluster: FakeCluster, tmp_path: Path, data: bytes, options: list[str], notice: str
) -> None:
    shown = run("--key-separator", ":", *options, data=data, folder=tmp_path)

    assert shown.exit_code == 0
    assert records(cluster) == EXPECTED
    assert notice in shown.stderr
    assert shown.stderr.count("note:") == (1 if notice else 0)


def test_carriage_returns_stay_and_are_spoken_of_once(cluster: FakeCluster, tmp_path: Path) -> None:
    shown = run(data=b"a\nb\r\nc\r\n", folder=tmp_path)

    assert values(cluster) == [b"a", b"b\r", b"c\r"]
    assert shown.stderr.count("note:") == 1
    assert "line 2 ends with a carriage return" in shown.stderr
    assert "use --crlf to remove it" in shown.stderr


@pytest.mark.parametrize(
    ("options", "stored"),
    [
        ([], [b"a", b"b"]),
        (["-K", ":", "-Z"], [b"a", b"b"]),
        (["--raw"], [b"a", b"", b" \r", b"b", b""]),
        (["-k", "k", "-Z", "--crlf"], [b"a", None, b" ", b"b", None]),
    ],
)
def test_a_blank_line_is_a_record_only_on_request(
    cluster: FakeCluster, tmp_path: Path, options: list[str], stored: list[bytes | None]
) -> None:
    shown = run(*options, data=b"a\n\n \r\nb\n\n", folder=tmp_path)

    assert values(cluster) == stored
    assert shown.stderr.count("skipping blank lines, first line 2") == (len(stored) == 2)


JSON_LINES = ['{ "b": 1.10, "a":"Søren\u2028\\u00e9" }', "null", f" [{'9' * 5_000}, 1e999]"]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("ending", ["\n", "\r\n", "\r", "\n\n", "\r\n \r\n"])
def test_json_lines_are_stored_as_they_are_written(
    cluster: FakeCluster, tmp_path: Path, encoding: str, ending: str
) -> None:
    data = "".join(line + ending for line in JSON_LINES).encode(encoding)

    assert run("--format", "jsonl", "-k", "k", "-H", "h=1", data=data, folder=tmp_path).exit_code == 0
    assert records(cluster) == [(b"k", line.encode(), [("h", b"1")]) for line in JSON_LINES]


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (b'{"id": 2', "invalid JSON"),
        (b'{"id": 2},', "Extra data at character 10"),
        (b'{"id": NaN}', "NaN is not a number"),
        (b'"M\xfcller"', "byte 3 is not UTF-8"),
        (b'\xef\xbb\xbf{"id": 2}', "byte order mark"),
        pytest.param(b"[" * 200_000, "invalid JSON", id="deep"),
    ],
)
@pytest.mark.parametrize(("name", "options"), [("input", ["--format", "jsonl"]), ("orders.JSONL", [])])
def test_nothing_is_sent_from_a_file_with_a_line_that_is_not_json(
    cluster: FakeCluster, tmp_path: Path, line: bytes, reason: str, name: str, options: list[str]
) -> None:
    (tmp_path / name).write_bytes(b'{"id": 1}\n\n' + line + b"\n")
    shown = CliRunner().invoke(app, ["produce", "t", str(tmp_path / name), *options])

    assert (shown.exit_code, values(cluster)) == (1, [])
    assert "line 3: " in shown.stderr and reason in shown.stderr


def test_text_in_a_legacy_code_page_passes_as_bytes(cluster: FakeCluster, tmp_path: Path) -> None:
    shown = run(data="Müller\n".encode("cp1252"), folder=tmp_path)

    assert values(cluster) == [b"M\xfcller"]
    assert "note:" not in shown.stderr


@pytest.mark.parametrize("data", [b"\xef\xbb\xbfa\r\nb\n", b"\xff\xfea\0\n\0", b"a\0b\0c\0d\0e\0\n\0"])
def test_raw_input_is_sent_byte_by_byte_and_without_a_word(cluster: FakeCluster, tmp_path: Path, data: bytes) -> None:
    shown = run("--raw", data=data, folder=tmp_path)

    assert shown.exit_code == 0
    assert values(cluster) == data.removesuffix(b"\n").split(b"\n")
    assert "note:" not in shown.stderr


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
def test_utf_16_without_a_mark_needs_its_encoding(cluster: FakeCluster, tmp_path: Path, encoding: str) -> None:
    shown = run(data=TEXT.encode(encoding), folder=tmp_path)

    assert (shown.exit_code, values(cluster)) == (1, [])
    assert f"--encoding {encoding}" in shown.stderr
    run("--encoding", encoding, "-K", ":", data=TEXT.encode(encoding), folder=tmp_path)
    assert records(cluster) == EXPECTED


@pytest.mark.parametrize(
    "data",
    [
        b"\xff\xfeab\n",
        b"\xff\xfeabc\n",
        b"\xfe\xffabc\ndef\n",
        b"\xff\xfeodd",
        b"\xff\xfe\x00\xdc\n\x00\n",
        b"\xff\xfe" + (b"x" * 999 + b"\n") * 70,
    ],
    ids=["odd-length", "decodes", "big-endian", "no-line-feed", "lone-surrogate", "long"],
)
def test_bytes_that_only_begin_like_utf_16_are_sent_with_a_warning(
    cluster: FakeCluster, tmp_path: Path, data: bytes
) -> None:
    shown = run(data=data, folder=tmp_path)

    assert shown.exit_code == 0
    assert values(cluster) == data.removesuffix(b"\n").split(b"\n")
    assert "is not UTF-16 text; its bytes are sent unchanged" in shown.stderr


@pytest.mark.parametrize("text", ["one line", "\u4e0a\u6d77", "\u4e0a\ufffd\U0001f600\n"])
def test_one_line_of_utf_16_is_converted(cluster: FakeCluster, tmp_path: Path, text: str) -> None:
    assert run(data=text.encode("utf-16"), folder=tmp_path).exit_code == 0
    assert values(cluster) == [text.strip().encode()]


def test_utf_16_that_another_program_has_appended_to_is_refused(cluster: FakeCluster, tmp_path: Path) -> None:
    shown = run(data=TEXT.encode("utf-16") + b"odd", folder=tmp_path)

    assert shown.exit_code == 1
    assert "line 3: the input starts as UTF-16 but is invalid" in shown.stderr


@pytest.mark.parametrize("ending", ["\r", "\r\n"])
def test_json_lines_may_have_any_line_ending(cluster: FakeCluster, tmp_path: Path, ending: str) -> None:
    data = f'{{"value": "a"}}{ending}{{"value": "ü"}}{ending}'.encode("utf-16")

    assert run("--format", "json", data=data, folder=tmp_path).exit_code == 0
    assert values(cluster) == [b"a", "ü".encode()]


def test_utf_32_is_not_mistaken_for_utf_16(cluster: FakeCluster, tmp_path: Path) -> None:
    shown = run(data=TEXT.encode("utf-32"), folder=tmp_path)

    assert (shown.exit_code, values(cluster)) == (1, [])
    assert "iconv -f UTF-32" in shown.stderr


@pytest.mark.parametrize("saved_as", ["cp1252", "utf-8-sig", "utf-16"])
def test_a_named_encoding_applies_unless_there_is_a_mark(cluster: FakeCluster, tmp_path: Path, saved_as: str) -> None:
    assert run("-K", ":", "--encoding", "cp1252", data=TEXT.encode(saved_as), folder=tmp_path).exit_code == 0
    assert records(cluster) == EXPECTED


def test_notices_are_in_the_summary_when_it_is_json(cluster: FakeCluster, tmp_path: Path) -> None:
    shown = run("-o", "json", data=b"\xef\xbb\xbfa\r\n", folder=tmp_path)

    summary = json.loads(shown.stdout)
    assert summary["notices"] == [
        "removed the byte order mark at the start of the input; use --raw to keep it in the first record",
        "line 1 ends with a carriage return (Windows line ending), which is kept in the record; "
        "use --crlf to remove it",
    ]
    assert (summary["sent"], summary["acked"], summary["failed"], summary["unknown"]) == (1, 1, 0, 0)
    assert shown.stderr == ""


# Lines as records.


def test_key_and_headers_of_every_record(cluster: FakeCluster, tmp_path: Path) -> None:
    run("--key", "eu", "-H", "source=import", "-H", "source=again", data=b"a\nb\n", folder=tmp_path)

    headers: list[tuple[str, bytes | None]] = [("source", b"import"), ("source", b"again")]
    assert records(cluster) == [(b"eu", b"a", headers), (b"eu", b"b", headers)]


@pytest.mark.parametrize(("options", "value"), [([], b""), (["--tombstone"], None)])
def test_empty_value_is_a_tombstone_only_when_asked_for(
    cluster: FakeCluster, tmp_path: Path, options: list[str], value: bytes | None
) -> None:
    run("-K", ":", *options, data=b"gone:\nkept:x\n", folder=tmp_path)

    assert records(cluster) == [(b"gone", value, []), (b"kept", b"x", [])]


@pytest.mark.parametrize(
    "options",
    [
        ["--key", "a", "--key-separator", ":"],
        ["--crlf", "--raw"],
        ["--format", "json", "--key", "a"],
        ["--format", "json", "--tombstone"],
        ["--format", "json", "--keep-partitions", "-p", "0"],
        ["--keep-partitions"],
        ["--ttl", "0s"],
        ["--header", "source"],
    ],
    ids=" ".join,
)
def test_options_that_contradict_one_another_are_usage_errors(
    cluster: FakeCluster, tmp_path: Path, options: list[str]
) -> None:
    assert run(*options, data=b"a\n", folder=tmp_path).exit_code == 2
    assert cluster.calls == []


# Records as JSON.

ORIGINALS: list[tuple[int, bytes | None, bytes | None, list[tuple[str, bytes | None]]]] = [
    (1_700_000_000_000, b"k", b"v", []),
    (1_700_000_000_001, b"deleted", None, []),
    (1_700_000_000_002, None, b"without a key", []),
    (1_700_000_000_003, b"", b"", []),
    (1_700_000_000_004, b"\xff\x00", b"\x80binary\r\nlines\n", []),
    (1_700_000_000_005, b"headers", b"x", [("a", b"1"), ("a", b"\xff"), ("b", None), ("c", b"")]),
    (1_700_000_000_006, "Schlüssel".encode(), "\ufeff \u2028 \x01 \U0001f600".encode(), []),
    (0, b"first", b'{"value": "quoted"}', []),
]


def test_what_consume_writes_as_json_is_read_back_to_the_byte(cluster: FakeCluster, tmp_path: Path) -> None:
    cluster.topics["t"][0].append(build_batch(ORIGINALS))
    (restored,) = cluster.add_topic("restored")
    backup = tmp_path / "backup.jsonl"

    written = CliRunner().invoke(app, ["consume", "t", "--until", "end", "-o", "json"])
    backup.write_bytes(written.stdout_bytes)
    shown = CliRunner().invoke(app, ["produce", "restored", str(backup), "--format", "json"])

    assert (written.exit_code, shown.exit_code) == (0, 0)
    assert "note:" not in shown.stderr
    found = [record for batch in restored.batches for record in decode_records(batch)]
    assert [(r.timestamp, r.key, r.value, list(r.headers)) for r in found] == ORIGINALS


def test_partitions_are_kept_when_asked_for_and_by_key_otherwise(cluster: FakeCluster, tmp_path: Path) -> None:
    lines = b"".join(b'{"key": "same", "value": "%d", "partition": %d}\n' % (number, number) for number in range(3))
    cluster.create_again("t", 3)

    run("--format", "json", "--keep-partitions", data=lines, folder=tmp_path)
    assert [records(cluster, partition=number) for number in range(3)] == [
        [(b"same", b"%d" % number, [])] for number in range(3)
    ]

    cluster.create_again("t", 3)
    run("--format", "json", data=lines, folder=tmp_path)
    assert sorted(len(records(cluster, partition=number)) for number in range(3)) == [0, 0, 3]


def test_json_written_by_hand_needs_only_a_value(cluster: FakeCluster, tmp_path: Path) -> None:
    data = b'\n{"value": "a"}\r\n{"value": null, "key": "k", "headers": {"x": "1"}, "timestamp_ms": -1}\n  \n'

    shown = run("--format", "json", "-H", "source=hand", data=data, folder=tmp_path)

    assert shown.exit_code == 0
    assert records(cluster) == [(None, b"a", [("source", b"hand")]), (b"k", None, [("x", b"1"), ("source", b"hand")])]


def test_fields_that_no_record_has_are_refused(cluster: FakeCluster, tmp_path: Path) -> None:
    shown = run("--format", "json", data=b'{"value": "a", "Key": "k"}\n' * 3, folder=tmp_path)

    assert (shown.exit_code, records(cluster)) == (1, [])
    assert 'line 1: unknown fields would be lost: ["Key"]' in shown.stderr


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        (b"plain text", "invalid JSON: Expecting value at character 1: plain text"),
        (b'{"value": "a"', "invalid JSON: Expecting ',' delimiter at character 14"),
        (b'["a"]', 'expected a JSON object: ["a"]'),
        (b'{"value": "\xff"}', "byte 12 is not UTF-8"),
        (b'{"key": "a"}', "the value field is missing"),
        (b'{"value": {"id": 1}}', 'value must be a string: {"id": 1}'),
        (b'{"value": "a", "value_base64": "YQ=="}', "value and value_base64 are both set"),
        (b'{"value_base64": "Y"}', 'value_base64 is not valid base64: "Y"'),
        (b'{"value_base64": 5}', "value_base64 is not valid base64: 5"),
        (b'{"value": "a", "key": 7}', "key must be a string: 7"),
        (b'{"value": "\\ud800"}', "value contains an unpaired surrogate"),
        (
            b'{"value": "a", "timestamp_ms": "now"}',
            'timestamp_ms must be an integer from 0 to 9223372036854775807: "now"',
        ),
        (b'{"value": "a", "timestamp_ms": 99999999999999999999}', ": 99999999999999999999"),
        (b'{"value": "a", "headers": "x"}', 'headers must be an array of objects: "x"'),
        (b'{"value": "a", "headers": [{"value": "x"}]}', 'a header has no key: {"value": "x"}'),
        (b"[" * 100_000, "invalid JSON: nested too deep"),
        (b"\x1b[31mred", r"Expecting value at character 1: \x1b[31mred"),
    ],
)
def test_line_that_is_no_record_is_named_with_its_cause(
    cluster: FakeCluster, tmp_path: Path, line: bytes, cause: str
) -> None:
    shown = run("--format", "json", data=b'{"value": "1"}\n\n' + line + b'\n{"value": "4"}\n', folder=tmp_path)

    assert shown.exit_code == 1
    assert "error: line 3: " in shown.stderr
    assert cause in shown.stderr
    assert "sent before the error: 1" in shown.stderr
    assert "1 of 1 records acknowledged" in shown.stderr
    assert values(cluster) == [b"1"]


def test_record_without_a_partition_to_keep_is_refused(cluster: FakeCluster, tmp_path: Path) -> None:
    shown = run("--format", "json", "--keep-partitions", data=b'{"value": "a"}\n', folder=tmp_path)

    assert shown.exit_code == 1
    assert "line 1: the partition field is missing" in shown.stderr


# Failures.


def test_record_that_no_topic_takes_is_named_by_its_line(cluster: FakeCluster, tmp_path: Path) -> None:
    shown = run("-o", "json", data=b"a\n" + b"x" * (8 * 1024 * 1024 - 10) + b"\nb\n", folder=tmp_path)

    assert shown.exit_code == 1
    assert json.loads(shown.stdout)["acked"] == 1
    assert "first failure at line 2: a record of 8388" in json.loads(shown.stderr)["error"]["message"]


def test_partition_that_does_not_exist_is_a_sentence_with_what_was_sent(cluster: FakeCluster, tmp_path: Path) -> None:
    data = b'{"value": "a", "partition": 0}\n{"value": "b", "partition": 7}\n'

    shown = run("--format", "json", "--keep-partitions", data=data, folder=tmp_path)

    assert shown.exit_code == 3
    assert "1 of 2 records failed; first failure at line 2: topic 't' has partitions 0 to 0, not 7" in shown.stderr


def test_silent_broker_ends_the_work_after_the_timeout_with_code_7(cluster: FakeCluster, tmp_path: Path) -> None:
    async def fall_silent(broker_id: int, method: str, request: Any) -> None:
        if method == "Produce" and values(cluster):
            cluster.silent.add(broker_id)

    cluster.before = fall_silent
    # Two batches, since the second one waits for the answer to the first.
    data = b"x" * 600_000 + b"\n" + b"y" * 600_000 + b"\n"

    shown = run("--timeout", "300ms", "-o", "json", data=data, folder=tmp_path)

    assert shown.exit_code == 7
    summary = json.loads(shown.stdout)
    assert (summary["sent"], summary["acked"], summary["failed"], summary["unknown"]) == (2, 1, 1, 1)
    message = json.loads(shown.stderr)["error"]["message"]
    assert "1 of 2 records failed, 1 of them with an unknown outcome; first failure at line 2: timed out" in message


@pytest.mark.parametrize("is_named", [False, True], ids=["standard-input", "named-pipe"])
async def test_failure_is_noticed_while_the_input_gives_nothing(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, is_named: bool
) -> None:
    async def fall_silent(broker_id: int, method: str, request: Any) -> None:
        if method == "Produce":
            cluster.silent.add(broker_id)

    cluster.before = fall_silent
    path = tmp_path / "pipe"
    os.mkfifo(path)
    settings = Settings(timeout_ms=200, has_timeout=True)
    options = ProduceOptions(
        topic="t",
        path=path if is_named else None,
        parser=LineReader(),
        notices=Notices(settings),
        producer={"acks": "all"},
    )
    with os.fdopen(os.open(path, os.O_RDWR), "r+b", buffering=0) as pipe:  # stays open to the end, as of `tail -f`
        pipe.write(b"a\n")
        monkeypatch.setattr(sys, "stdin", SimpleNamespace(buffer=pipe, fileno=pipe.fileno, isatty=pipe.isatty))
        async with asyncio.timeout(60):
            with pytest.raises(CommandFailed, match="unknown outcome"):
                await produce(settings, options)


@pytest.mark.parametrize(
    ("options", "advice"),
    [
        (["--delay", "400d"], "next:  use a --delay or --deliver-at that is at most one year from now"),
        (["-p", "9"], "omit --partition"),
        (["--format", "json"], "next:  to send each line as the value, use --format jsonl"),
    ],
)
def test_advice_names_options(cluster, tmp_path, options, advice):
    assert advice in run(*options, data=b'{"id": 1}\n', folder=tmp_path).stderr


def test_no_summary_precedes_an_error_in_the_first_line(cluster, tmp_path):
    assert run("--format", "json", data=b"a\n", folder=tmp_path).stderr.startswith("error: line 1: invalid JSON")
