"""The quorum's store opens after any power cut, and never without something that was synced."""

from __future__ import annotations

import errno
import os
import random
import shutil
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest
import rocksdict

from logcluster.model.errors import StorageFailure
from logcluster.storage.damaged_files import is_damage
from logcluster.storage.kv_store import Batch, RocksKeyValueStore
from logcluster.storage.rocks_log import SECTOR_SIZE_BYTES, Record, find_damage, read_records
from logcluster.storage.rocks_recovery import SYNCED_FILE

SYNCED = 12
LAST_SIZE_BYTES = 70_000  # over three blocks of the log


def write(store: RocksKeyValueStore, number: int, size_bytes: int) -> None:
    batch = Batch()
    batch.put(b"%d" % number, random.Random(number).randbytes(size_bytes))
    store.write(batch, sync=True)


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """What a killed process leaves: synced writes 0 to 11, and number 12, which a power cut is to tear."""
    directory = tmp_path_factory.mktemp("original")
    store = RocksKeyValueStore(directory / "db")
    for number in range(SYNCED):
        write(store, number, 100)
    mark = (directory / "db" / SYNCED_FILE).read_bytes()
    write(store, SYNCED, LAST_SIZE_BYTES)
    shutil.copytree(directory / "db", directory / "killed")
    (directory / "killed" / SYNCED_FILE).write_bytes(mark)
    store.close()
    return directory / "killed"


@pytest.fixture
def killed(original: Path, tmp_path: Path) -> Path:
    return shutil.copytree(original, tmp_path / "killed")


def log_of(directory: Path) -> tuple[Path, bytearray, list[Record]]:
    (path,) = directory.glob("*.log")
    data = path.read_bytes()
    return path, bytearray(data), list(read_records(data))


def found_in(directory: Path) -> list[int]:
    store = RocksKeyValueStore(directory)
    found = [number for number in range(SYNCED + 2) if store.get(b"%d" % number) is not None]
    store.close()
    return found


def content_of(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def test_whole_log_is_taken_whole(killed: Path) -> None:
    assert found_in(killed) == [*range(SYNCED + 1)]


@pytest.mark.parametrize("seed", range(16))
def test_a_write_that_lacks_any_of_its_sectors_is_dropped(killed: Path, seed: int) -> None:
    path, data, records = log_of(killed)
    rng, last = random.Random(seed), records[-1]
    sectors = range(last.position // SECTOR_SIZE_BYTES, -(-last.end_position // SECTOR_SIZE_BYTES))
    # The first seeds lack the beginning, the end, and everything.
    chosen = {0: sectors[:1], 1: sectors[-1:], 2: sectors}.get(seed) or rng.sample(sectors, rng.randint(1, 20))
    for sector in chosen:
        start = max(sector * SECTOR_SIZE_BYTES, last.position)
        end = min((sector + 1) * SECTOR_SIZE_BYTES, last.end_position)
        data[start:end] = bytes(end - start)
    path.write_bytes(data)
    assert found_in(killed) == [*range(SYNCED)]
    assert found_in(killed) == [*range(SYNCED)], "and again, after it was dropped"


@pytest.mark.parametrize("kept_bytes", [0, 3, 7, 500, 32_768, LAST_SIZE_BYTES])
def test_a_write_that_lacks_its_end_is_dropped(killed: Path, kept_bytes: int) -> None:
    path, data, records = log_of(killed)
    path.write_bytes(data[: records[-1].position + kept_bytes])
    assert found_in(killed) == [*range(SYNCED)]


def flip_in_the_middle(data: bytearray, records: list[Record]) -> None:
    data[records[5].position + 40] ^= 1


def flip_in_the_last_write(data: bytearray, records: list[Record]) -> None:
    data[records[-1].position + 50_000] ^= 1


def lose_a_sector_in_the_middle(data: bytearray, records: list[Record]) -> None:
    data[SECTOR_SIZE_BYTES : 2 * SECTOR_SIZE_BYTES] = bytes(SECTOR_SIZE_BYTES)


def lose_the_end(data: bytearray, records: list[Record]) -> None:
    del data[records[-3].position :]


def lose_everything(data: bytearray, records: list[Record]) -> None:
    data.clear()


DAMAGES = (
    flip_in_the_middle,
    flip_in_the_last_write,
    lose_a_sector_in_the_middle,
    lose_the_end,
    lose_everything,
)


@pytest.mark.parametrize("damage", DAMAGES, ids=lambda damage: damage.__name__)
def test_damage_to_synced_data_is_an_error_and_nothing_is_touched(
    killed: Path, damage: Callable[[bytearray, list[Record]], None]
) -> None:
    path, data, records = log_of(killed)
    damage(data, records)
    path.write_bytes(data)
    before = content_of(killed)
    for _ in range(2):
        with pytest.raises(StorageFailure) as raised:
            RocksKeyValueStore(killed)
        assert str(killed) in raised.value.message
        assert is_damage(raised.value)
    assert content_of(killed) == before


def test_the_loss_of_an_acknowledged_last_write_is_damage(tmp_path: Path) -> None:
    store = RocksKeyValueStore(tmp_path / "db")
    for number in range(2):
        write(store, number, 100)
    killed = shutil.copytree(tmp_path / "db", tmp_path / "killed")
    store.close()
    path, data, records = log_of(killed)
    path.write_bytes(data[: records[-1].position])
    with pytest.raises(StorageFailure, match="was synced up to 2"):
        RocksKeyValueStore(killed)


def flip_in(table: Path) -> None:
    data = bytearray(table.read_bytes())
    data[len(data) // 2] ^= 1
    table.write_bytes(data)


def test_damage_inside_a_table_fails_the_opening_for_as_long_as_it_lasts(killed: Path) -> None:
    RocksKeyValueStore(killed).close()
    [table] = killed.glob("*.sst")
    flip_in(table)
    with pytest.raises(StorageFailure) as raised:
        RocksKeyValueStore(killed)
    assert is_damage(raised.value)
    flip_in(table)
    assert found_in(killed) == [*range(SYNCED + 1)]


def test_damage_that_only_a_compaction_finds_fails_the_next_opening(tmp_path: Path) -> None:
    with closing(RocksKeyValueStore(tmp_path)) as store:
        for number in range(100):
            write(store, number, 5_000)
    with closing(RocksKeyValueStore(tmp_path)) as store:
        [table] = tmp_path.glob("*.sst")
        batch = Batch()
        batch.delete_range(b"1", b"9")
        store.write(batch, sync=True)
    flip_in(table)
    with closing(RocksKeyValueStore(tmp_path)) as store:
        store._database.compact_range(None, None)
        with pytest.raises(StorageFailure):
            write(store, 0, 10)
    for _ in range(2):
        with pytest.raises(StorageFailure) as raised:
            RocksKeyValueStore(tmp_path)
        assert is_damage(raised.value)


@pytest.mark.parametrize("number", [errno.EMFILE, errno.ENOMEM, errno.ENOSPC, errno.EACCES])
def test_a_lack_of_resources_or_rights_is_no_damage(killed: Path, monkeypatch: pytest.MonkeyPatch, number: int) -> None:
    def refuse(*_arguments, **_options):
        raise Exception(f"IO error: While open a file for random read: {os.strerror(number)}")

    monkeypatch.setattr(rocksdict, "Rdict", refuse)
    with pytest.raises(StorageFailure) as raised:
        RocksKeyValueStore(killed)
    assert not is_damage(raised.value)


@pytest.mark.parametrize("bit", range(56), ids=lambda bit: f"bit {bit}")
def test_a_flipped_bit_in_the_header_of_the_last_write_is_no_torn_write(killed: Path, bit: int) -> None:
    _, data, records = log_of(killed)
    position, end_position, _ = records[7]
    last = data[:end_position]
    assert find_damage(bytes(last[:-1]), position, next_sequence=8) is None
    last[position + bit // 8] ^= 1 << bit % 8
    assert find_damage(bytes(last), position, next_sequence=8) is not None


def test_a_log_that_was_followed_by_another_must_be_whole(killed: Path) -> None:
    path, data, records = log_of(killed)
    split = records[8].position  # all in the first block, so the rest is a log by itself
    path.with_name("000900.log").write_bytes(data[split : records[SYNCED].position])
    path.write_bytes(data[:split])
    whole = shutil.copytree(killed, killed.with_name("whole"))
    assert found_in(whole) == [*range(SYNCED)]
    path.write_bytes(data[: records[7].position])  # cut behind a record: each log is sound by itself
    with pytest.raises(StorageFailure, match="sequence numbers 8 to 8 are missing"):
        RocksKeyValueStore(killed)


def test_a_store_without_tables_has_its_first_log(killed: Path) -> None:
    path, data, records = log_of(killed)
    path.with_name("000900.log").write_bytes(data[records[8].position : records[SYNCED].position])
    path.unlink()
    with pytest.raises(StorageFailure, match="sequence numbers 1 to 8 are missing"):
        RocksKeyValueStore(killed)


def test_a_log_that_is_in_tables_already_may_be_left_over_torn(killed: Path) -> None:
    """A start died before it had removed the log that it had recovered."""
    path, data, records = log_of(killed)
    path.write_bytes(data[: records[-1].position + 500])
    torn = path.read_bytes()
    store = RocksKeyValueStore(killed)
    write(store, SYNCED, 10)
    write(store, SYNCED + 1, 10)
    again = shutil.copytree(killed, killed.with_name("again"))
    store.close()
    (again / path.name).write_bytes(torn)
    assert found_in(again) == [*range(SYNCED + 2)]


def test_a_missing_list_of_tables_is_no_new_store(killed: Path) -> None:
    (killed / "CURRENT").unlink()
    with pytest.raises(StorageFailure, match="CURRENT is missing"):
        RocksKeyValueStore(killed)


@pytest.fixture
def grown_manifest(tmp_path: Path) -> tuple[Path, list[Record]]:
    """A killed store whose manifest has got edits since it was opened."""
    store = RocksKeyValueStore(tmp_path / "db")
    assert store._database is not None
    for number in range(3):
        write(store, number, 100)
        store._database.flush()
    killed = shutil.copytree(tmp_path / "db", tmp_path / "killed")
    store.close()
    (manifest,) = killed.glob("MANIFEST-*")
    return manifest, list(read_records(manifest.read_bytes()))


def test_an_edit_of_the_manifest_that_was_torn_is_cut(grown_manifest: tuple[Path, list[Record]]) -> None:
    manifest, _ = grown_manifest
    store = RocksKeyValueStore(shutil.copytree(manifest.parent, manifest.parent.with_name("running")))
    write(store, 3, 100)
    assert store._database is not None
    (running,) = (path for path in store._directory.glob("MANIFEST-*"))
    # The table and the log are as before the edit: it is what makes the table count, and the log go.
    before = shutil.copytree(store._directory, manifest.parent.with_name("before"))
    store._database.flush()
    edited = running.read_bytes()
    store.close()
    start = (before / running.name).stat().st_size
    torn = edited[: start + 30] + bytes(len(edited) - start - 30)
    (before / running.name).write_bytes(torn)
    assert found_in(before) == [0, 1, 2, 3]


def test_damage_in_the_middle_of_the_manifest_is_an_error(grown_manifest: tuple[Path, list[Record]]) -> None:
    manifest, records = grown_manifest
    data = bytearray(manifest.read_bytes())
    data[records[-2].position + 20] ^= 1
    manifest.write_bytes(data)
    with pytest.raises(StorageFailure, match="MANIFEST"):
        RocksKeyValueStore(manifest.parent)
    assert manifest.read_bytes() == data


def test_directories_are_exchanged_with_versions_that_keep_no_mark(killed: Path) -> None:
    (killed / SYNCED_FILE).unlink()
    path, data, records = log_of(killed)
    path.write_bytes(data[: records[-1].position + 500])
    assert found_in(killed) == [*range(SYNCED)]
    options = rocksdict.Options(raw_mode=True)
    options.set_wal_recovery_mode(rocksdict.DBRecoveryMode.tolerate_corrupted_tail_records())
    older = rocksdict.Rdict(str(killed), options=options)
    older[b"%d" % SYNCED] = b"by the older one"
    older.close()
    assert found_in(killed) == [*range(SYNCED + 1)]


def test_records_are_followed_over_blocks_as_rocksdb_wrote_them(tmp_path: Path) -> None:
    """Sizes that leave 0 to 20 bytes at the end of a block, where no header fits, or a header and nothing else."""
    store = RocksKeyValueStore(tmp_path / "db")
    for left in range(21):
        write(store, 2 * left, 32_768 - 7 - 12 - 3 - 4 - left - len(b"%d" % (2 * left)))
        write(store, 2 * left + 1, 10)
    (path,) = (tmp_path / "db").glob("*.log")
    data = path.read_bytes()
    records = list(read_records(data))
    store.close()
    assert len(records) == 42
    assert records[-1].end_position == len(data)
    assert [int.from_bytes(record.head[:8], "little") for record in records] == [*range(1, 43)]
