"""`logcluster produce --format csv`: files as people save them, and input that must not be guessed at."""

from __future__ import annotations

import asyncio
import csv
import io
import json
import os
from collections.abc import Callable
from pathlib import Path

import pytest
from hypothesis import given, strategies as st
from support.client.fake_cluster import FakeCluster
from typer.testing import CliRunner, Result

from logcluster.cli.app import app
from logcluster.cli.command import CommandFailed
from logcluster.cli.data import csv_records, lines as lines_module, produce as produce_module
from logcluster.cli.data.csv_records import CsvOptions, CsvReader
from logcluster.cli.data.produce import Notices, ProduceOptions, produce
from logcluster.cli.file_text import InputRefused
from logcluster.cli.global_options import Settings
from logcluster.record.batch import decode_records

TABLE = [
    ["id", "name", "note"],
    ["007", "Müller, Jörg", 'two\n\n"lines"; a|b'],
    ["2", " Søren", ""],
]
ROWS = [dict(zip(TABLE[0], row, strict=True)) for row in TABLE[1:]]
Run = Callable[..., Result]


def saved(table: list[list[str]] = TABLE, **dialect: object) -> str:
    text = io.StringIO()
    csv.writer(text, **{"lineterminator": "\n", **dialect}).writerows(table)
    return text.getvalue()


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> FakeCluster:
    fake = FakeCluster()
    monkeypatch.setattr(produce_module, "open_client", lambda settings: fake.client())
    fake.add_topic("t")
    return fake


@pytest.fixture
def run(cluster: FakeCluster, tmp_path: Path) -> Run:
    def run(data: str | bytes, *options: str) -> Result:
        path = tmp_path / "input.csv"
        path.write_bytes(data.encode() if isinstance(data, str) else data)
        return CliRunner().invoke(app, ["produce", "t", str(path), "--format", "csv", *options])

    return run


def stored(cluster: FakeCluster) -> list:
    return [record for batch in cluster.topics["t"][0].batches for record in decode_records(batch)]


def rows(cluster: FakeCluster) -> list[dict[str, str]]:
    return [json.loads(record.value) for record in stored(cluster)]


VARIANTS = {
    "clean": saved(),
    "no-last-line-feed": saved().rstrip("\n"),
    "semicolon": saved(delimiter=";"),
    "tab": saved(delimiter="\t"),
    "pipe": saved(delimiter="|"),
    "all-quoted": saved(delimiter=";", quoting=csv.QUOTE_ALL),
    "sep-line": "sep=:\r\n" + saved(delimiter=":", lineterminator="\r\n"),
    "quoted-sep-line": '\ufeff"sep=;"\n' + saved(delimiter=";"),
    "byte-order-mark": saved(quoting=csv.QUOTE_ALL).encode("utf-8-sig"),
    "excel-unicode-text": saved(delimiter="\t", lineterminator="\r\n").encode("utf-16"),
    "utf-16-be": ("\ufeff" + saved()).encode("utf-16-be"),
    "crlf-between-rows": saved(lineterminator="\r\n"),
    "crlf": saved().replace("\n", "\r\n"),
    "cr": saved().replace("\n", "\r"),
    "cr-cr-lf": saved().replace("\n", "\r\r\n"),
    "utf-16-cr": saved().replace("\n", "\r").encode("utf-16"),
    "mixed-endings": saved(TABLE[:1]) + saved(TABLE[1:], lineterminator="\r\n"),
    "empty-rows": saved([[], ["", "", ""], TABLE[0], [], TABLE[1], ["", " "], TABLE[2], ["", "", ""], []]),
    "quoted-empty-rows": saved([["", "", ""], *TABLE, ["", "", ""]], delimiter=";", quoting=csv.QUOTE_ALL),
    "empty-columns": saved([["", *row, "", ""] for row in TABLE]),
    "spaces": 'id, name , note\n007, "Müller, Jörg", "two\n\n""lines""; a|b"\n2, " Søren", \n',
}


@pytest.mark.parametrize("chunk_bytes", [1, 1_000])
@pytest.mark.parametrize("variant", VARIANTS)
def test_rows_are_the_same_however_the_file_was_saved(
    cluster: FakeCluster, run: Run, monkeypatch: pytest.MonkeyPatch, variant: str, chunk_bytes: int
) -> None:
    monkeypatch.setattr(lines_module, "CHUNK_BYTES", chunk_bytes)

    shown = run(VARIANTS[variant])

    assert shown.exit_code == 0 and "note:" not in shown.stderr
    assert rows(cluster) == ROWS


@given(
    st.lists(st.lists(st.text('ab,;\t|" \n\u2028', max_size=6), min_size=2, max_size=2), max_size=5),
    st.sampled_from(csv_records.DELIMITERS),
    st.integers(1, 5),
)
def test_what_the_csv_module_writes_is_read_back(table: list[list[str]], delimiter: str, step: int) -> None:
    lines = saved([["x", "y"], *table], delimiter=delimiter).encode().split(b"\n")[:-1]
    reader = CsvReader(CsvOptions())

    found = [one for first in range(0, len(lines), step) for one in reader.feed(lines[first : first + step])]

    values = [list(json.loads(record.value).values()) for _, record in [*found, *reader.finish()]]
    assert values == [row for row in table if "".join(row).strip()]


@pytest.mark.parametrize(
    ("data", "options", "expected"),
    [
        ("id;price, net\n1;2\n", [], [{"id": "1", "price, net": "2"}]),
        ("id;price, net\n1;2,50\n", ["--delimiter", ";"], [{"id": "1", "price, net": "2,50"}]),
        ('"a,\nb";c\n1;2\n', [], [{"a,\nb": "1", "c": "2"}]),
        ('size,name\n5",a\n', [], [{"size": '5"', "name": "a"}]),
        ('a,b\n"x\ry",2\n', [], [{"a": "x\ry", "b": "2"}]),
        ('name\na b\n"c;d"\nname\n', [], [{"name": "a b"}, {"name": "c;d"}, {"name": "name"}]),
        ("name\na;b\n", ["--delimiter", "\\t"], [{"name": "a;b"}]),
        ("1;2\n", ["--columns", "a,b"], [{"a": "1", "b": "2"}]),
        ("Report\n\na,b\n1,2\n", ["--skip-lines", "1"], [{"a": "1", "b": "2"}]),
        ("a,a\n1,2\n", ["--skip-lines", "1", "--columns", "a,b"], [{"a": "1", "b": "2"}]),
        ("a\n€\n".encode("cp1252"), ["--encoding", "cp1252"], [{"a": "€"}]),
        ("a\n€\n".encode("utf-16-le"), ["--encoding", "utf-16-le"], [{"a": "€"}]),
        (f"a,b\n{'x' * 200_000},2\n", [], [{"a": "x" * 200_000, "b": "2"}]),
        ("a,b\n", [], []),
        ("", [], []),
    ],
    ids=lambda value: repr(value)[:30],
)
def test_unusual_files(cluster: FakeCluster, run: Run, data: str | bytes, options: list[str], expected: list) -> None:
    assert run(data, *options).exit_code == 0
    assert rows(cluster) == expected


@pytest.mark.parametrize(
    ("data", "problem", "fix"),
    [
        ('a,b\n1,2\n3,"x\n4,5\n', "line 3: a quote is not closed before the end", "add the closing quote"),
        ('a,b\n1,"x\n2,"y"\n', "line 2: a quote is not closed at the end of a field", "add the closing quote"),
        ('"a,b\n1,2\n', "line 1: a quote is not closed", "add the closing quote"),
        ('a,b\n1,"x"y\n', "line 2: text follows a closing quote", 'as ""'),
        ("a,b\n1,x\ry\n", "line 2: a carriage return is outside of quotes", "in quotes"),
        ('a,b\n"1\n",2\n3,4,5\n', "line 4: the row has 3 fields, but the header on line 1 has 2", "contain ','"),
        ("a,b\r\n\r\n1\r\n", "line 3: the row has 1 field,", "add the missing fields"),
        ("a,b,a\n1,2,3\n", 'line 1: 2 columns are named "a"', "--columns NAME,NAME,... and --skip-lines 1"),
        (",a\n0,x\n", 'line 2: column 1 has the value "0", but no name in the header on line 1', "--columns"),
        ("a;b,c\n1;2,5\n", "line 1: the delimiter could be ',' or ';'", "--delimiter ';'"),
        ("Report\na;b\n1;2\n", "line 2: the row seems to have several fields", "--skip-lines"),
        ("a,b\n1,2\n\ufeffa,b\n", "line 3: the row repeats the header on line 1", "one at a time"),
        ("a,b\n1,2\n3,ü\n".encode("cp1252"), "line 3: byte 3 is not UTF-8", "--encoding cp1252"),
        ("a,b\n1,2\n".encode("utf-16-le"), "looks like UTF-16LE", "--encoding utf-16-le"),
        ("a,b\n1,\0\n", "line 2: the text contains a null byte", "--encoding utf-16-le"),
        (b"PK\x03\x04\x14\0", "not CSV, but an Excel workbook", "save it as CSV"),
    ],
)
def test_a_doubtful_file_is_refused_before_anything_is_sent(
    cluster: FakeCluster, run: Run, data: str | bytes, problem: str, fix: str
) -> None:
    shown = run(data)

    assert (shown.exit_code, stored(cluster)) == (1, [])
    assert problem in shown.stderr and fix in shown.stderr and "no records were sent" in shown.stderr


def test_an_unclosed_quote_holds_no_more_than_a_record(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(csv_records, "LINE_BYTES_MAX", 100)
    with pytest.raises(InputRefused, match="line 2: a quote is not closed within 100 characters"):
        list(CsvReader(CsvOptions()).feed([b"a,b", b'1,"x', *[b"2,y"] * 50]))


def test_a_column_is_the_key_and_stays_in_the_value(cluster: FakeCluster, run: Run) -> None:
    assert run("\ufeffid,name\nü,a\n,b\n", "--key-column", "id", "-H", "source=import").exit_code == 0
    assert [(one.key, one.value, list(one.headers)) for one in stored(cluster)] == [
        ("ü".encode(), '{"id":"ü","name":"a"}'.encode(), [("source", b"import")]),
        (None, b'{"id":"","name":"b"}', [("source", b"import")]),
    ]
    assert 'is not one of the columns: ["id", "name"]' in run("id,name\n1,a\n", "--key-column", "ID").stderr


def test_a_first_row_that_looks_like_data_is_a_header_only_on_request(cluster: FakeCluster, run: Run) -> None:
    shown = run("name,2026\nAnn,7\n")
    assert shown.exit_code == 1 and "use --columns" in shown.stderr and not stored(cluster)
    for options in (["--has-header"], ["--key-column", "name"]):
        assert run("name,2026\nAnn,7\n", *options).exit_code == 0
    assert [record.value for record in stored(cluster)] == [b'{"name":"Ann","2026":"7"}'] * 2


def test_a_csv_file_is_sent_by_lines_only_on_request(cluster: FakeCluster, tmp_path: Path) -> None:
    (path := tmp_path / "orders.csv").write_text("a,b\n")
    shown = CliRunner().invoke(app, ["produce", "t", str(path)])
    assert shown.exit_code == 2 and "needs a format" in shown.stderr
    assert CliRunner().invoke(app, ["produce", "t", str(path), "--format", "line"]).exit_code == 0
    assert [record.value for record in stored(cluster)] == [b"a,b"]


@pytest.mark.parametrize(
    "options",
    [
        "--raw",
        "-K :",
        "--key a --key-column a",
        "--delimiter ab",
        "--columns a,a",
        "--encoding hex",
        "--format line --key-column a",
        "--format json --skip-lines 0",
    ],
)
def test_options_that_cannot_apply_are_usage_errors(run: Run, options: str) -> None:
    assert run("a,b\n1,2\n", *options.split()).exit_code == 2


async def test_rows_of_a_pipe_are_sent_while_it_is_open(cluster: FakeCluster, tmp_path: Path) -> None:
    path = tmp_path / "pipe"
    os.mkfifo(path)
    options = ProduceOptions(
        topic="t", path=path, parser=CsvOptions(), notices=Notices(Settings()), producer={"acks": "all"}
    )
    with os.fdopen(os.open(path, os.O_RDWR), "r+b", buffering=0) as pipe:
        producing = asyncio.create_task(produce(Settings(), options))
        async with asyncio.timeout(60):
            for count, piece in enumerate([b'a;b\r\n1;2\r\n3;"x\r', b'\ny"\r\n'], start=1):
                pipe.write(piece)
                while len(stored(cluster)) < count:
                    await asyncio.sleep(0.01)
            pipe.write(b"5\r\n")
            with pytest.raises(CommandFailed, match=r"line 5: .* records sent before the error: 2"):
                await producing

    assert rows(cluster) == [{"a": "1", "b": "2"}, {"a": "3", "b": "x\ny"}]
