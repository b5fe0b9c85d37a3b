"""`logcluster consume`: where it begins and ends, and what it does when nobody reads, or nothing comes."""

from __future__ import annotations

import asyncio
import io
import json
import os
import sys
from typing import Any, TextIO

import pytest
from support.client.fake_cluster import FakeCluster, ModelPartition
from typer.testing import CliRunner, Result

from logcluster.cli.app import app
from logcluster.cli.data import consume as consume_module
from logcluster.cli.data.consume import ConsumeOptions, consume
from logcluster.cli.data.formats import value_per_line
from logcluster.cli.failures import is_closed_pipe
from logcluster.cli.global_options import Settings
from logcluster.cli.positions import Position, PositionKind
from logcluster.record.builder import build_batch

FIRST_RECORD_MS = 1_700_000_000_000


def fill(partition: ModelPartition, count: int) -> None:
    """One record a second."""
    for index in range(partition.end_offset, partition.end_offset + count):
        partition.append(build_batch([(FIRST_RECORD_MS + index * 1000, None, b"%d" % index, ())]))


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> FakeCluster:
    fake = FakeCluster()
    monkeypatch.setattr(consume_module, "open_client", lambda settings: fake.client())
    for partition, count in zip(fake.add_topic("t", 2), (10, 4), strict=True):
        fill(partition, count)
    return fake


def run(*arguments: str) -> Result:
    return CliRunner().invoke(app, ["consume", "t", "-f", r"%p/%o\n", *arguments])


def offsets(shown: Result) -> dict[int, list[int]]:
    """By partition, what was printed."""
    assert shown.exit_code == 0, shown.stderr
    found: dict[int, list[int]] = {}
    for line in shown.stdout.splitlines():
        partition, offset = line.split("/")
        found.setdefault(int(partition), []).append(int(offset))
    return found


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (["--from", "-2", "--until", "end"], {0: [8, 9], 1: [2, 3]}),
        (["--from", "end-6", "--until", "end"], {0: [4, 5, 6, 7, 8, 9], 1: [0, 1, 2, 3]}),
        (["--from", "-3", "--until", "end-1"], {0: [7, 8], 1: [1, 2]}),
        (["--until", "end-7"], {0: [0, 1, 2]}),
        (["--from", "-2", "--until", "end", "-p", "1"], {1: [2, 3]}),
        (["--from", "@1700000007", "--until", "@1700000009000"], {0: [7, 8]}),
        (["--from", "2", "--until", "4"], {0: [2, 3], 1: [2, 3]}),
        (["--from", "-1", "-n", "2"], {0: [9], 1: [3]}),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, list) else "",
)
def test_range_of_records(cluster: FakeCluster, arguments: list[str], expected: dict[int, list[int]]) -> None:
    assert offsets(run(*arguments)) == expected


def test_last_records_begin_where_the_log_begins(cluster: FakeCluster) -> None:
    cluster.topics["t"][0].log_start_offset = 9

    assert offsets(run("--from", "-5", "--until", "end", "-p", "0")) == {0: [9]}


@pytest.mark.parametrize("option", ["--from", "--until"])
def test_time_without_its_sign_is_refused_with_what_was_meant(cluster: FakeCluster, option: str) -> None:
    shown = run(option, "1700000003")

    assert shown.exit_code == 1
    assert "offset 1700000003" in shown.stderr
    assert "did you mean `@1700000003` (2023-11-14T22:13:23Z)?" in shown.stderr


@pytest.mark.parametrize("until", ["end", "end-1", "now", "3"])
def test_start_time_without_its_sign_is_refused_with_any_end(cluster: FakeCluster, until: str) -> None:
    shown = run("--from", "1700000003000", "--until", until)

    assert shown.exit_code == 1
    assert "did you mean `@1700000003000`" in shown.stderr


@pytest.mark.parametrize(("start", "warning"), [("10", ""), ("11", "warning: offset 11 is beyond the end of t (10)\n")])
def test_empty_range_that_starts_beyond_the_end_gives_a_warning(cluster: FakeCluster, start: str, warning: str) -> None:
    shown = run("--from", start, "--until", "end")

    assert (offsets(shown), shown.stderr) == ({}, warning)


def test_group_does_not_begin_at_the_last_records(cluster: FakeCluster) -> None:
    assert run("--group", "g", "--from", "-5").exit_code == 2


@pytest.mark.parametrize("arguments", [["-n", "50"], ["--until", "50"]], ids=" ".join)
def test_end_that_is_not_reached_in_time_gives_code_7(cluster: FakeCluster, arguments: list[str]) -> None:
    shown = run("--timeout", "300ms", "-o", "json", *arguments)

    assert shown.exit_code == 7
    assert len(shown.stdout.splitlines()) == 14
    error = json.loads(shown.stderr)["error"]
    assert error["message"] == "no record arrived for 0.3 s; records printed: 14"
    assert error["facts"] == {"printed": "14"}


def test_a_timeout_on_a_topic_that_is_being_restored_says_so(cluster: FakeCluster) -> None:
    cluster.configs["t"] = {"restore.id": "x"}
    shown = run("--timeout", "100ms", "-o", "json", "-n", "50")

    assert json.loads(shown.stderr)["error"]["name"] == "TopicBeingRestored"


async def test_records_that_keep_coming_hold_the_timeout_off(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    now_ms = 0
    seen: list[int] = []

    class Clock:
        def monotonic_ms(self) -> int:
            return now_ms

    class Records:
        async def batches(self, **options: Any) -> Any:
            nonlocal now_ms
            for _ in range(3):
                for is_quiet in (True, True, False):
                    now_ms += 400
                    yield [] if is_quiet else cluster_records
                    seen.append(now_ms)

    async with cluster.client() as client, client.consumer("t", start="earliest", until="end") as consumer:
        cluster_records = await consumer.read(1)
    monkeypatch.setattr("logcluster.runtime.clock.SystemClock", Clock)

    await consume_module._copy(Records(), lambda record: b"", 1_000)  # type: ignore[arg-type]

    assert seen[-1] == 3_600, "never 1,000 ms without a record"


def options(**others: Any) -> ConsumeOptions:
    values: dict[str, Any] = {
        "topics": ("t",),
        "start": Position(PositionKind.BEGINNING),
        "until": None,
        "count_max": None,
        "partitions": None,
        "format_record": value_per_line,
    }
    return ConsumeOptions(**values | others)


@pytest.mark.parametrize("timeout", [{}, {"timeout_ms": 1, "has_timeout": True}], ids=["", "with --timeout"])
async def test_quiet_topic_ends_with_the_reader_of_the_output(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, timeout: dict[str, Any]
) -> None:
    looks = 0

    def look(stream: TextIO) -> bool:
        nonlocal looks
        looks += 1
        return is_closed_pipe(stream)

    monkeypatch.setattr(consume_module, "POLL_MS", 5)
    monkeypatch.setattr(consume_module, "is_closed_pipe", look)
    read_end, write_end = os.pipe()
    with os.fdopen(write_end, "w") as output:
        monkeypatch.setattr(sys, "stdout", output)
        work = asyncio.get_running_loop().create_task(consume(Settings(**timeout), options(partitions=[1])))
        received = b""
        while received.count(b"\n") < 4:
            received += await asyncio.to_thread(os.read, read_end, 100)
        while looks < 5 and not work.done():
            await asyncio.sleep(0.001)
        assert not work.done(), "without an end it waits for more records, whatever --timeout says"

        os.close(read_end)

        async with asyncio.timeout(60):
            await work


def test_offset_beyond_the_end_is_reported_once_with_advice_for_the_command(cluster, monkeypatch, caplog):
    monkeypatch.setattr(consume_module, "open_client", lambda settings: cluster.client(topic_wait_ms=100))

    shown = run("--from", "9999")

    assert shown.exit_code == 1
    assert "next:  use --from beginning, or an offset in the range" in shown.stderr
    assert caplog.messages == []


def test_timeout_names_an_offset_beyond_the_end(cluster, monkeypatch):
    monkeypatch.setattr(consume_module, "open_client", lambda settings: cluster.client(topic_wait_ms=600_000))

    shown = run("--from", "9999", "-n", "1", "--timeout", "100ms")

    assert shown.exit_code == 7
    assert "offset 9999 is beyond the end of t-0 (10)" in shown.stderr and "leader" not in shown.stderr


def test_conflict_with_group_names_the_options(cluster):
    shown = run("-g", "g", "--partition", "1")

    assert shown.exit_code == 1
    assert "--partition cannot be combined with --group" in shown.stderr


def test_format_json_is_a_template_and_says_so(cluster):
    shown = run("-f", "json", "-n", "1")

    assert shown.stdout == "json"
    assert "for JSON, use -o json" in shown.stderr


async def test_a_short_write_to_unbuffered_output_is_continued(cluster, monkeypatch):
    written = bytearray()

    class Interrupted(io.RawIOBase):
        def writable(self):
            return True

        def write(self, data):
            written.extend(data[:1])
            return 1

    async with cluster.client() as client, client.consumer("t", start="earliest", until="end") as consumer:
        with monkeypatch.context() as patch:
            patch.setattr(sys, "stdout", io.TextIOWrapper(Interrupted(), write_through=True))
            await consume_module._copy(consumer, lambda record: record.value + b"\n", None)
    assert len(written.splitlines()) == 14
