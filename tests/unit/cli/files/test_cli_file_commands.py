"""The commands that read a node's files: `debug dump-segment`, `dump-metadata`, `verify-log` and the quorum rebuild."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tarfile
from contextlib import closing, nullcontext
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace

import pytest
from support.authentication.authentication_world import user
from support.broker.stored_logs import BATCH_SIZE_BYTES, append, append_batch, open_directory, segment_path
from support.open_gaps import open_gaps
from typer.testing import CliRunner

from logcluster.broker.rebuild.stopped_node import inspect_node
from logcluster.broker.rebuild.stored_metadata import stored_voters
from logcluster.cli.debug.lines import described
from logcluster.cli.root import build
from logcluster.core.metadata.records import UserRecord
from logcluster.core.raft.effects import Persist
from logcluster.core.raft.messages import Entry, EntryKind, Voter
from logcluster.core.raft.quorum import encode_voters
from logcluster.record.batch import stamp
from logcluster.record.builder import build_batch
from logcluster.record.control import ControlType, build_control_batch
from logcluster.storage.inspection.files import ReadOnlyFiles
from logcluster.storage.inspection.log_check import Checkpoints, check_log
from logcluster.storage.journal.writer import Journal
from logcluster.storage.kv_store import RocksKeyValueStore
from logcluster.storage.log_manager import LogManager
from logcluster.storage.posix_filesystem import PosixFilesystem
from logcluster.storage.raft_store import RaftStore

RELEASED = Path(__file__).resolve().parents[3] / "compatibility" / "released"


def run(*arguments: object, code: int = 0):
    result = CliRunner().invoke(
        build(str(arguments[0])), [str(argument) for argument in arguments], catch_exceptions=False
    )
    assert result.exit_code == code, result.output
    return result


def lines(*arguments: object, code: int = 0) -> list[dict]:
    return [json.loads(line) for line in run("debug", *arguments, "-o", "json", code=code).stdout.splitlines()]


def findings(path: object, *, code: int) -> list[tuple]:
    found = json.loads(run("debug", "verify-log", path, "-o", "json", code=code).stdout)["findings"]
    return [(one["kind"], one["path"], one["position"], one["first_offset"], one["last_offset"]) for one in found]


def overwrite(path: object, position: int, data: bytes = b"\x55") -> None:
    with open(path, "r+b") as file:
        file.seek(position)
        file.write(data)


def contents(directory: Path) -> dict:
    return {path: (path.stat().st_mtime_ns, path.is_file() and path.read_bytes()) for path in directory.rglob("*")}


@pytest.fixture
def running(tmp_path: Path):
    """The log of a directory that is in use, with three segments and a checkpoint at offset 10."""
    manager, log = open_directory(PosixFilesystem(), str(tmp_path))
    append(log, 10)
    manager.checkpoint()
    yield log
    manager.close(clean=False)


def test_the_tools_see_records_that_only_the_journal_holds(tmp_path: Path, running):
    running.space.measure()
    journal = Journal(
        PosixFilesystem(),
        str(tmp_path),
        size_bytes_max=10**5,
        seed=b"s",
        space=running.space,
        check_usable=lambda: None,
    )
    segment = running.files.segments.active
    synced_bytes = segment.size_bytes
    running.append(stamp(build_batch([(1, None, b"v", [])]), base_offset=10, leader_epoch=running.leader_epochs.latest))
    assert journal.write([SimpleNamespace(log=running)]).accepted
    journal.close(clean=False)
    os.truncate(segment.path, synced_bytes + 20)
    before = contents(tmp_path)
    assert inspect_node(str(tmp_path))[0].brokers[0].logs[0].end_offset == 11
    assert findings(tmp_path, code=0) == []
    for path in (segment.path, running.directory):
        assert lines("dump-segment", path)[-1].get("base_offset") == 10
    assert contents(tmp_path) == before


def released(tmp_path: Path, release: str = "0bff31b1", name: str = "state-killed") -> list[Path]:
    with tarfile.open(RELEASED / release / f"{name}.tar.gz") as archive:
        archive.extractall(tmp_path)
    return sorted(path.parent for path in tmp_path.rglob("identity.json"))


@pytest.mark.parametrize(
    ("release", "name"), [("4217792", "data-killed"), ("4217792", "data-stopped"), ("0bff31b1", "state-killed")]
)
def test_directories_of_released_versions_are_read_and_left_unchanged(tmp_path: Path, release: str, name: str) -> None:
    directory = released(tmp_path, release, name)[0]
    before = contents(tmp_path)
    assert findings(directory, code=0) == []
    dumped = lines("dump-metadata", directory)
    assert {"summary", "log", "state"} == {line["type"] for line in dumped}
    assert "TopicRecord" in {line.get("record") for line in dumped if line["type"] == "state"}
    records = [
        line
        for partition in sorted({path.parent for path in directory.glob("*-*.*/*.log")})
        for line in lines("dump-segment", partition, "--records")
        if line["type"] == "record"
    ]
    assert any("value" in record for record in records)
    assert release == "4217792" or any(record.get("record") == "OffsetRecord" for record in records)
    assert "last index" in run("cluster", "quorum", "inspect", directory).stdout
    assert contents(tmp_path) == before


def test_new_record_types_are_described_without_secrets() -> None:
    @dataclass
    class FutureRecord:
        limits: dict
        secret: bytes = field(repr=False)

    assert described(FutureRecord({1: b"\x01"}, b"s")) == {"record": "FutureRecord", "fields": {"limits": {"1": "01"}}}
    verifiers = described(UserRecord(user=user("ann", "pw")))["fields"]["user"]["verifiers"]
    assert [set(verifier) for verifier in verifiers] == [{"mechanism", "iterations"}] * 2


def test_a_dump_shows_producers_markers_and_escaped_records(running) -> None:
    producer = {"producer_id": 7, "producer_epoch": 2}
    record = (5, b"\xff", "a\n\x1b[2J\u202e".encode(), [("h", b"1")])
    append_batch(running, build_batch([record], base_sequence=0, is_transactional=True, **producer))
    marker = {"coordinator_epoch": 3, "timestamp_ms": 6, "first_offset": 10, "stable_offset": 12}
    append_batch(running, build_control_batch(ControlType.ABORT, **producer, **marker))
    append(running, 1)
    arguments = ("dump-segment", segment_path(running, 2), "--records", "--from-offset", 10)

    _, batch, shown, abort = lines(*arguments)
    assert (batch["base_offset"], batch["producer_id"], batch["transactional"]) == (10, 7, True)
    assert (shown["key_base64"], shown["value"], shown["headers"]) == (
        "/w==",
        record[2].decode(),
        [{"key": "h", "value": "1"}],
    )
    assert (abort["marker"], abort["coordinator_epoch"]) == ("abort", 3)
    assert r'value="a\n\u001b[2J\u202e"' in run("debug", *arguments).stdout
    index = lines("dump-segment", running.files.segments.segments[2].index_path)
    assert index[-1] == {"type": "aborted", "producer_id": 7, "first_offset": 10, "marker_offset": 11}


@pytest.mark.parametrize("byte", [7, 11, 15, 16, 100], ids=["offset", "length", "epoch", "magic", "record"])
def test_damage_is_located_at_every_level(running, tmp_path: Path, byte: int) -> None:
    path = segment_path(running, 1)
    assert findings(tmp_path, code=0) == []
    overwrite(path, BATCH_SIZE_BYTES + byte)
    for level in (tmp_path, running.directory, path):
        assert findings(level, code=1) == [("damaged_records", path, BATCH_SIZE_BYTES, 5, 5)]
    assert "what to do: do not edit" in run("debug", "verify-log", path, code=1).stdout


def test_a_dump_continues_after_damage(running) -> None:
    overwrite(segment_path(running, 1), BATCH_SIZE_BYTES + 100)
    dumped = lines("dump-segment", segment_path(running, 1), code=1)
    assert [line.get("base_offset", line["type"]) for line in dumped] == ["segment", 4, "invalid", 6, 7]


@pytest.mark.parametrize("writing", [open_gaps, nullcontext])
def test_a_dump_shows_a_raised_last_batch_after_a_gap_as_invalid(running, writing) -> None:
    data = stamp(build_batch([(1, None, b"v", [])]), base_offset=20, leader_epoch=running.leader_epochs.latest)
    with writing():
        running.append(data, allow_gap=True)
    path = running.files.segments.active.path
    *_, before, last = [line for line in lines("dump-segment", running.directory) if line["type"] == "batch"]
    assert (before["base_offset"], last["base_offset"]) == (9, 20)
    overwrite(path, last["position"] + 7, bytes([21]))
    assert "follows a gap" in lines("dump-segment", path, code=1)[-1]["problem"]


def test_a_torn_tail_is_damage_only_below_the_recovery_point(running, tmp_path: Path) -> None:
    path = segment_path(running, 2)
    append(running, 1)
    os.truncate(path, 3 * BATCH_SIZE_BYTES - 10)
    assert findings(tmp_path, code=0) == [("torn_tail", path, 2 * BATCH_SIZE_BYTES, 10, None)]
    os.truncate(path, BATCH_SIZE_BYTES)
    assert findings(tmp_path, code=1) == [("damaged_records", path, None, 9, 9)]


def test_a_missing_segment_and_a_damaged_index_are_found(running, tmp_path: Path) -> None:
    index = running.files.segments.segments[0].index_path
    overwrite(index, 20)
    os.remove(segment_path(running, 1))
    assert findings(tmp_path, code=1) == [
        ("damaged_derived_file", index, None, None, None),
        ("damaged_records", segment_path(running, 2), 0, 4, 7),
    ]
    run("debug", "dump-segment", index, code=1)


@pytest.mark.parametrize(
    "change",
    [
        lambda log: log.apply_retention(10**13, high_watermark=10, retention_ms=None, retention_bytes=1),
        lambda log: log.truncate_to(2),
    ],
    ids=["retention", "truncation"],
)
def test_a_change_by_the_running_broker_is_no_alarm(running, tmp_path: Path, change) -> None:
    second = segment_path(running, 1)

    class Changing(ReadOnlyFiles):
        def open(self, path: str):
            if path == second:
                change(running)
            return super().open(path)

    files = Changing()
    assert check_log(files, running.directory, Checkpoints.read(files, str(tmp_path))).findings == []
    assert not os.path.exists(second)


@pytest.mark.parametrize("command", ["dump-segment", "verify-log"])
def test_empty_foreign_and_missing_files(tmp_path: Path, command: str) -> None:
    for name, data, code in [("empty", b"", 0), ("zeros", bytes(5_000), 0), ("text", b"not a log\n" * 500, 1)]:
        (tmp_path / name).write_bytes(data)
        run("debug", command, tmp_path / name, code=code)
    os.mkfifo(tmp_path / "pipe")
    assert "not a regular file" in run("debug", command, tmp_path / "pipe", code=1).output
    run("debug", command, tmp_path / "missing", code=3)
    assert "contains no segments" in run("debug", command, tmp_path, code=3).stderr


def test_a_damaged_metadata_store_is_named(tmp_path: Path) -> None:
    directory = released(tmp_path)[0]
    (directory / "quorum" / "CURRENT").unlink()
    assert [one[:2] for one in findings(directory, code=1)] == [("damaged_metadata", str(directory / "quorum"))]
    assert str(directory) in run("debug", "dump-metadata", directory, code=1).stderr
    assert "contains no metadata log" in run("debug", "dump-metadata", tmp_path, code=3).stderr


def test_a_closed_pipe_is_not_an_error(running) -> None:
    append(running, 1, value=b"x" * 500_000)
    command = [sys.executable, "-m", "logcluster", "debug", "dump-segment", running.directory, "--records"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        process.stdout.readline()
        process.stdout.close()
        assert (process.stderr.read(), process.wait()) == (b"", 0)


@pytest.mark.parametrize("command", ["inspect", "rebuild"])
def test_a_running_node_is_refused(running, tmp_path: Path, command: str) -> None:
    assert "another process is using" in run("cluster", "quorum", command, tmp_path, code=1).stderr


def test_a_rebuild_needs_confirmation_and_keeps_a_copy(tmp_path: Path) -> None:
    (directory,) = released(tmp_path)
    with closing(RocksKeyValueStore(directory / "quorum")) as store:
        state = RaftStore(store).load()
        (own,), last = stored_voters(state), state.entries[-1]
        voters = encode_voters([own, Voter(7, b"7" * 16), Voter(8, b"8" * 16)])
        entry = Entry(index=last.index + 1, term=last.term, kind=EntryKind.VOTERS, payload=voters)
        write = Persist(write_id=1, hard_state=None, truncate_from=None, base=None, snapshot=None, entries=(entry,))
        RaftStore(store).save([write])
    second, cluster_id = (
        tmp_path / "second",
        json.loads(run("cluster", "quorum", "inspect", directory, "-o", "json").stdout)["cluster_id"],
    )
    LogManager.open(
        PosixFilesystem(), str(second), cluster_id=cluster_id, node_id=7, new_directory_id=lambda: b"n" * 16
    ).close(clean=False)
    report = tmp_path / "report.json"
    report.write_text(run("cluster", "quorum", "inspect", second, "-o", "json").stdout)
    rebuild = ("cluster", "quorum", "rebuild", directory, "--lost", 8, "--report", report)
    before, dumped = contents(tmp_path), lines("dump-metadata", directory)

    assert "--force" in run(*rebuild, code=2).stderr
    assert "nothing was changed" in run(*rebuild, "--dry-run", "--force").stdout
    assert "is not a report" in run(*rebuild, "--report", directory / "identity.json", "--force", code=1).stderr
    assert contents(tmp_path) == before

    result = json.loads(run(*rebuild, "--force", "-o", "json").stdout)
    assert (result["rebuilt"], result["removed_voters"]) == (True, [7, 8])
    assert lines("dump-metadata", result["copy"]) == dumped
    rebuilt = lines("dump-metadata", directory)
    assert [voter["node_id"] for voter in rebuilt[0]["voters"]] == [own.node_id]
    rights = [line for line in dumped if line["type"] == "state" and line["record"] in {"UserRecord", "AclRecord"}]
    assert rights
    assert all(line in rebuilt for line in rights)
    assert "no rebuild is needed" in run(*rebuild, "--force", code=1).stderr
