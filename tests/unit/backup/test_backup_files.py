"""Locations, manifests and leases, without a cluster or a network."""

import asyncio
import hashlib
import json
import os
import sys
from dataclasses import replace
from types import SimpleNamespace

import pytest
from support.backup_stores import check_backup_store_contract
from typer.testing import CliRunner

from logcluster.apps.backup import BackupFacts, blocking, leases, manifest
from logcluster.apps.backup.stores import open_store
from logcluster.apps.backup.stores.s3 import S3Store
from logcluster.cli.app import app
from logcluster.model.errors import BackupDamaged, BackupRefused, InvalidConfig
from logcluster.runtime.disk import InlineDisk

KEYS = {"AWS_ACCESS_KEY_ID": "dummy", "AWS_SECRET_ACCESS_KEY": "dummy-secret"}
FACTS = BackupFacts(
    backup_id="",
    cluster_id="c",
    time_ms=1_700_000_000_000,
    selected_topics=None,
    topics=(),
    partition_count=0,
    size_bytes=4,
    written_bytes=4,
    counts={},
)


def write_backup(root, number, *, file_id=None, **facts):
    backup_id = manifest.new_backup_id(FACTS.time_ms + number, number, after=None)
    chunk = manifest.FileReference(backup_id, 1, 4, hashlib.sha256(b"data").hexdigest(), 1)
    sections = {"s": manifest.ChunkList((), (chunk._replace(backup_id=file_id or backup_id),), 4)}
    data = manifest.encode_manifest(manifest.Manifest(replace(FACTS, backup_id=backup_id, **facts), sections, ()))
    for name, content in ((chunk.name, b"data"), (manifest.manifest_name(backup_id), data)):
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(content)
    return backup_id


def command(*arguments):
    return CliRunner().invoke(app, ["backup", *map(str, arguments)])


def test_every_changed_byte_of_a_manifest_is_noticed(tmp_path):
    backup_id = write_backup(tmp_path, 1)
    data = (tmp_path / manifest.manifest_name(backup_id)).read_bytes()
    assert manifest.decode_manifest(backup_id, data).facts.backup_id == backup_id
    for position in range(len(data)):
        for damaged in (data[:position], data[:position] + bytes([data[position] ^ 1]) + data[position + 1 :]):
            with pytest.raises((BackupDamaged, BackupRefused)):
                manifest.decode_manifest(backup_id, damaged)
    with pytest.raises(BackupRefused, match="format version 2"):
        manifest.decode_manifest(backup_id, data.replace(b'"version":1', b'"version":2'))


def test_a_manifest_cannot_name_a_file_outside_its_location(tmp_path):
    (tmp_path / "00000001").write_bytes(b"data")
    write_backup(tmp_path / "location", 1, file_id="../..")
    (status,) = blocking.verify_backups(tmp_path / "location")
    assert "malformed" in status.problems[0]


def test_ids_ascend_when_the_clock_is_set_back():
    first = manifest.new_backup_id(FACTS.time_ms, 2**32 - 1, after=None)
    assert manifest.new_backup_id(FACTS.time_ms - 5_000, 0, after=first) > first


def test_pruning_counts_each_selection_and_deletes_only_its_own_files(tmp_path):
    root, outside = tmp_path / "location", tmp_path / "outside"
    ids = [write_backup(root, 1), write_backup(root, 2), write_backup(root, 3, selected_topics=("t",))]
    killed, linked = (manifest.new_backup_id(FACTS.time_ms, number, after=None) for number in (8, 9))
    foreign = [outside / "00000001", root / "data" / ids[0] / "notes.txt", root / "backups" / "README"]
    for path in [*foreign, root / "data" / killed / "00000001.part", root / "running" / killed]:
        path.parent.mkdir(exist_ok=True)
        path.write_text("1")
    (root / "data" / linked).symlink_to(outside)
    files = set(tmp_path.rglob("*"))
    planned = blocking.prune_backups(root, keep=1, dry_run=True)
    assert set(tmp_path.rglob("*")) == files
    assert planned == blocking.prune_backups(root, keep=1)
    assert (planned.deleted, planned.kept, planned.freed_bytes) == ((ids[0],), tuple(ids[1:]), 5)
    assert all(path.exists() for path in foreign)
    assert not list(root.rglob(killed))


@pytest.mark.parametrize("selection", [None, ("t",)])
def test_pruning_never_leaves_a_corrupt_backup_in_place_of_an_intact_one(tmp_path, selection):
    ids = [write_backup(tmp_path, number, selected_topics=selection) for number in (1, 2)]
    write_backup(tmp_path, 3, selected_topics=("other",))
    (tmp_path / "data" / ids[1] / "00000001").write_bytes(b"date")
    files = set(tmp_path.rglob("*"))
    for dry_run in (True, False):
        with pytest.raises(BackupDamaged, match=f"nothing was pruned, because backup {ids[1]}"):
            blocking.prune_backups(tmp_path, keep=1, dry_run=dry_run)
    assert command("prune", tmp_path, "--keep", 1).exit_code == 1
    assert set(tmp_path.rglob("*")) == files
    assert json.loads(command("prune", tmp_path, "--keep", 1, "--no-verify", "-o", "json").stdout)["deleted"] == ids[:1]


def test_a_backup_that_left_topics_out_does_not_count_as_a_whole_one(tmp_path):
    ids = [write_backup(tmp_path, 1)]
    ids += [write_backup(tmp_path, number, left_out_topics=("t",), time_ms=2**42) for number in (2, 3)]
    listed = command("ls", tmp_path, "--max-age", "1h", "-o", "json")
    assert [row["state"] for row in json.loads(listed.stdout)] == ["complete", "partial", "partial"]
    assert listed.exit_code == 1
    assert blocking.prune_backups(tmp_path, keep=1).kept == (ids[0], ids[2])
    whole = write_backup(tmp_path, 4)
    assert blocking.prune_backups(tmp_path, keep=1).kept == (whole,)


def write_as_release_0_13(root, number, *warnings):
    path = root / manifest.manifest_name(write_backup(root, number, warnings=warnings, time_ms=2**42))
    header, facts, rest = path.read_bytes().split(b"\n", 2)
    old = {key: value for key, value in json.loads(facts).items() if key not in ("excluded_patterns", "losses")}
    body = json.dumps(old).encode() + b"\n" + rest
    header = json.dumps({**json.loads(header), "sha256": hashlib.sha256(body).hexdigest()}).encode()
    path.write_bytes(header + b"\n" + body)


@pytest.mark.parametrize(
    ("warning", "loss"),
    [
        ("jobs-0 starts at offset 3: earlier records were deleted during the backup", "jobs-0 starts at offset 3"),
        ("the backup lacks the AMQP definitions that ACLs hide from its user", "lacks the AMQP definitions"),
        ("and 4 more warnings", "4 warnings of this backup were not recorded"),
    ],
)
def test_only_the_warnings_of_release_0_13_mean_that_a_backup_is_incomplete(tmp_path, warning, loss):
    write_as_release_0_13(tmp_path, 1, warning)
    assert command("ls", tmp_path, "--max-age", "1h").exit_code == 1
    write_as_release_0_13(tmp_path, 2, "topic 't' is not in the backup, because it is being restored")
    write_backup(tmp_path, 3, warnings=(warning,))
    incomplete, *others = blocking.verify_backups(tmp_path)
    assert incomplete.problems == incomplete.facts.losses and loss in incomplete.problems[0]
    assert [status.problems for status in others] == [(), ()]


@pytest.mark.parametrize("name", ["ls", "verify"])
def test_an_unreadable_location_is_not_reported_as_an_uncertain_request(tmp_path, name):
    (tmp_path / "file").touch()
    shown = command(name, tmp_path / "file")
    assert "cannot list" in shown.stderr
    assert "applied" not in shown.stderr


async def test_a_backup_that_was_suspended_beyond_its_lease_cannot_complete(tmp_path):
    clock = SimpleNamespace(now_ms=lambda: now_ms, sleep_ms=lambda _: asyncio.Event().wait())
    now_ms = 1_000
    async with open_store(tmp_path) as store, leases.holding_lease(store, "id", clock) as lease:
        now_ms += leases.EXPIRY_MS
        for step in (lease.renew, lease.renew):
            with pytest.raises(BackupRefused, match="suspended"):
                await step()


def test_exit_codes_tell_absent_old_and_damaged_backups_apart(tmp_path):
    assert [command(name, tmp_path / "none").exit_code for name in ("ls", "verify")] == [3, 3]
    backup_id = write_backup(tmp_path, 1)
    write_backup(tmp_path, 2, selected_topics=("t",), time_ms=2**42)
    assert [command("ls", tmp_path, "--max-age", age).exit_code for age in ("9999w", "1h")] == [0, 1]
    assert command("verify", tmp_path).exit_code == 0
    (tmp_path / "data" / backup_id / "00000001").write_bytes(b"date")
    shown = command("verify", tmp_path, "-o", "json")
    assert (shown.exit_code, [row["state"] for row in json.loads(shown.stdout)]) == (1, ["damaged", "intact"])


@pytest.mark.parametrize("location", ["", "gs://bucket/x", "s3:/bucket"])
def test_unsupported_locations_do_not_become_folders(location):
    with pytest.raises(InvalidConfig):
        blocking.list_backups(location)


@pytest.mark.parametrize(
    ("url", "endpoint", "environment", "text"),
    [
        ("s3://b/p", None, {}, "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY must be set"),
        ("s3://b/p", None, {"AWS_ACCESS_KEY_ID": "dummy"}, ": AWS_SECRET_ACCESS_KEY must be set"),
        ("s3://dummy:dummy-secret@b/p", None, KEYS, "location is invalid"),
        ("s3://b/../p", None, KEYS, "location is invalid"),
        ("s3://b/p", "127.0.0.1:9000", KEYS, "endpoint must be"),
        ("s3://b/p", "http://dummy:dummy-secret@127.0.0.1", KEYS, "endpoint must be"),
        ("s3://b/p", "http://127.0.0.1:9000", KEYS, r"logcluster\[backup\]"),
    ],
)
def test_s3_settings_are_checked_before_obstore_is_loaded(monkeypatch, url, endpoint, environment, text):
    monkeypatch.setitem(sys.modules, "obstore", None)
    with pytest.raises(InvalidConfig, match=text) as caught:
        S3Store(url, endpoint=endpoint, environment=environment, disk=InlineDisk())
    assert "dummy-secret" not in str(caught.value)


async def test_a_folder_meets_the_contract_of_backup_stores(tmp_path):
    async with open_store(tmp_path / "new" / "root") as store:
        await check_backup_store_contract(store)
    modes = {(path.is_dir(), path.stat().st_mode & 0o777) for path in tmp_path.rglob("*")}
    assert modes == {(True, 0o700), (False, 0o600)}


async def test_a_folder_syncs_files_before_naming_them_and_then_every_changed_folder(tmp_path, monkeypatch):
    synced = []
    monkeypatch.setattr(
        os, "fsync", lambda fd: synced.append(os.path.relpath(os.readlink(f"/proc/self/fd/{fd}"), tmp_path))
    )
    async with open_store(tmp_path / "root") as store:
        await store.put("a/1", b"x")
        await store.sync()
        assert synced == ["root/a/1.part", ".", "root", "root/a"]
        await store.delete("a/1")
        await store.sync()
        assert synced[4:] == ["root/a"]
