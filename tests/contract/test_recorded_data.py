"""The archives of `scripts/record-release` contain the stored formats that the tests of released data rely on."""

from __future__ import annotations

import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from compatibility.power_loss import journaled_ends
from compatibility.recorded_releases import RELEASES
from support.released_data import ARCHIVES, Archive

from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.topic_config import FORMER_TTLS_KEY
from logcluster.core.mqtt import records as mqtt
from logcluster.core.mqtt.requests import SEND_TO_BRIDGE
from logcluster.core.queues.pages import stored_offsets
from logcluster.model import internal_topics
from logcluster.model.authors import principal_of
from logcluster.record.batch import decode_records
from logcluster.record.header import HEADER_SIZE_BYTES, BatchHeader, read_header
from logcluster.storage.fillers import is_filler
from logcluster.storage.inspection.quorum_copy import read_quorum_store
from logcluster.wire.gen.logcluster.internal.v1.catalog_pb2 import CatalogEntry
from logcluster.wire.mqtt_records import decode_record
from logcluster.wire.queue_records import QueueRecordCodec
from logcluster.wire.records import decode_snapshot

BY_NAME = {str(archive): archive for archive in ARCHIVES}
PRIMARY = "primary/node-0/data"
TENANT = "tenant"


def unpacked(name: str, directory: Path) -> Path:
    BY_NAME[name].unpack(directory)
    return directory


def batches(partition: Path) -> Iterator[tuple[BatchHeader, bytes]]:
    for segment in sorted(partition.glob("*.log")):
        rest = segment.read_bytes()
        while any(rest[:HEADER_SIZE_BYTES]):
            header = read_header(rest)
            yield header, rest[: header.size_bytes]
            rest = rest[header.size_bytes :]


def live_records(data_directory: Path, topic: str) -> list[tuple[bytes, bytes]]:
    """The latest value of each key in each partition of an internal topic, unless it is a tombstone."""
    found = []
    for partition in data_directory.glob(f"{topic}-*"):
        latest = {
            record.key: record.value
            for header, batch in batches(partition)
            if not header.is_control
            for record in decode_records(batch)
        }
        found += [(key, value) for key, value in latest.items() if value]
    return found


def snapshot_in(data_directory: Path) -> MetadataImage:
    snapshot = read_quorum_store(str(data_directory / "quorum")).snapshot
    assert snapshot is not None
    return decode_snapshot(snapshot.payload, offset=snapshot.index, term=snapshot.term)


@pytest.fixture(scope="module", params=["stopped", "killed"])
def primary(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return unpacked(f"0.14.0-protocols-{request.param}", tmp_path_factory.mktemp("released")) / PRIMARY


def test_every_release_has_the_archives_that_it_could_write() -> None:
    added_by_level = {
        1: "data-stopped data-killed",
        2: "state-stopped state-killed state-snapshot",
        3: "state-backup protocols-stopped protocols-killed protocols-snapshot "
        "moves-stopped moves-killed moves-snapshot election-killed",
        4: "data-unplugged state-unplugged protocols-unplugged election-snapshot",
    }
    expected = {
        f"{release}-{part}"
        for release in RELEASES
        for level, parts in added_by_level.items()
        for part in parts.split()
        if level <= release.feature_level
    }

    assert {release.version for release in RELEASES} >= {"0.1.0", "0.2.0", "0.13.0", "0.14.0"}
    assert BY_NAME.keys() == {*expected, "0.1.0-data-snapshot"}


@pytest.mark.parametrize("archive", ARCHIVES, ids=str)
def test_an_archive_names_no_path_of_the_recording_machine(archive: Archive) -> None:
    with tarfile.open(archive.release.folder / f"{archive.kind}-{archive.ending}.tar.gz") as files:
        contents = {member.name: files.extractfile(member).read() for member in files if member.isfile()}

    assert [name for name, content in contents.items() if b"/tmp/" in content or b"/home/" in content] == []


@pytest.mark.parametrize("archive", [archive for archive in ARCHIVES if archive.ending == "snapshot"], ids=str)
def test_a_snapshot_covers_the_recorded_state(archive: Archive, tmp_path: Path) -> None:
    archive.unpack(tmp_path)
    image = snapshot_in(min(tmp_path.rglob("quorum")).parent)

    assert image.feature_level == archive.release.feature_level
    assert len(image.deleted_topic_ids) > 2, "the padding, which follows all other state, has begun"


@pytest.mark.parametrize(
    ("kind", "folder", "topics"),
    [
        ("data", "data", {"codecs", internal_topics.GROUP_TOPIC}),
        ("state", "data", {"unfinished", internal_topics.SCHEDULE_TOPIC}),
        (
            "protocols",
            PRIMARY,
            {
                "sqs.orders",
                "amqp-shop.invoices",
                internal_topics.QUEUE_TOPIC,
                internal_topics.CATALOG_TOPIC,
                internal_topics.MQTT_SESSIONS_TOPIC,
            },
        ),
    ],
)
def test_confirmed_records_exist_only_in_the_journal(kind: str, folder: str, topics: set[str], tmp_path: Path) -> None:
    data_directory = unpacked(f"0.14.0-{kind}-unplugged", tmp_path) / folder

    lost = {
        segment.parent.name.rpartition("-")[0]
        for segment, position, _ in journaled_ends(data_directory)
        if not any(segment.read_bytes()[position:])
    }

    assert lost >= topics


@pytest.mark.parametrize(("release", "has_fillers"), [("0.2.0", False), ("0.13.0", False), ("0.14.0", True)])
def test_the_gaps_of_a_compacted_log_are_open_or_filled(release: str, has_fillers: bool, tmp_path: Path) -> None:
    (partition,) = (unpacked(f"{release}-state-stopped", tmp_path) / "data").glob("table-0.*")
    headers = [header for header, _ in batches(partition)]
    open_count = headers[-1].next_offset - sum(header.next_offset - header.base_offset for header in headers)

    assert any(map(is_filler, headers)) == has_fillers
    assert (open_count == 0) == has_fillers


@pytest.mark.parametrize("archive", [archive for archive in ARCHIVES if archive.ending == "backup"], ids=str)
def test_the_later_backup_uses_files_of_the_earlier_one(archive: Archive, tmp_path: Path) -> None:
    archive.unpack(tmp_path)
    earlier, later = sorted((tmp_path / "backup" / "backups").iterdir())

    assert f'["{earlier.stem}",' in later.read_text()


def test_retries_are_parked(primary: Path) -> None:
    records = [QueueRecordCodec().decode(*record) for record in live_records(primary, internal_topics.QUEUE_TOPIC)]
    pages = [record.value for record in records if getattr(record.value, "page", b"")]

    assert sum(len(stored_offsets(page)) for page in pages) > 1_000


def test_mqtt_shards_have_the_records_of_level_4(primary: Path) -> None:
    stored: dict[bytes, list[bytes]] = {kind: [] for kind in mqtt.STORED_TYPES}
    for topic in (internal_topics.MQTT_SESSIONS_TOPIC, internal_topics.MQTT_RETAINED_TOPIC):
        for key, value in live_records(primary, topic):
            if key.startswith(mqtt.PREFIX):
                stored[key.removeprefix(mqtt.PREFIX)[:1]].append(value)

    def decoded(kind: bytes) -> list:
        return [decode_record(kind, value) for value in stored[kind]]

    assert all(stored[kind] for kind in (mqtt.PAYLOAD, mqtt.HOLDERS, mqtt.HAS_PAYLOADS, mqtt.PRODUCER, mqtt.MAPS))
    assert max(len(one.chunk_keys) for one in decoded(mqtt.HOLDERS)) >= 8
    assert any(one.checksum is not None for one in decoded(mqtt.PACKET_ID))
    assert SEND_TO_BRIDGE in {one.retain_handling for one in decoded(mqtt.SUBSCRIPTION)}
    assert TENANT in {principal_of(one.author) for one in decoded(mqtt.WILL_AUTHOR)}
    assert TENANT in {one.user for one in decoded(mqtt.RETAINED)}


def test_the_catalog_has_the_entries_of_level_4(primary: Path) -> None:
    entries = [CatalogEntry.FromString(value) for _, value in live_records(primary, internal_topics.CATALOG_TOPIC)]

    assert {entry.policy.name for entry in entries} >= {"limits", "cap"}
    assert TENANT in {entry.creator for entry in entries}
    assert TENANT in {principal_of(entry.author) for entry in entries}


def test_the_metadata_has_the_fields_of_level_4(tmp_path: Path) -> None:
    image = snapshot_in(unpacked("0.14.0-protocols-snapshot", tmp_path) / PRIMARY)

    assert image.topic_by_name("retries").owner == TENANT
    assert image.group_config("retriers").keys() >= {"settings.owner", "queue.dead.letter.author"}
    assert image.topic_defaults.keys() == {"retention.ms"}
    assert FORMER_TTLS_KEY in image.topic_by_name("amqp-plant.limited").config


def test_the_metadata_remembers_an_unclean_election(tmp_path: Path) -> None:
    image = snapshot_in(unpacked("0.14.0-election-snapshot", tmp_path) / "node-0/data")

    assert image.topic_by_name("elected").partitions[0].unclean_epoch > 0
