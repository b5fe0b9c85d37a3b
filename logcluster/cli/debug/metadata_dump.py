"""The lines of `debug dump-metadata`. Records are described by reflection, so a new record type needs no code here."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from logcluster.broker.rebuild.stored_metadata import last_position, stored_image, stored_voters
from logcluster.cli.command import CommandFailed, ExitCode
from logcluster.cli.debug.lines import Line, described, plain
from logcluster.core.metadata.image_records import image_records
from logcluster.core.raft.messages import Entry, EntryKind
from logcluster.core.raft.quorum import decode_voters
from logcluster.storage.checkpoints import QUORUM_DIRECTORY
from logcluster.storage.inspection.quorum_copy import is_quorum_store, read_quorum_store
from logcluster.wire.records import decode_batch


def metadata_lines(directory: Path, *, with_log: bool, with_state: bool) -> Iterator[Line]:
    """Yield a summary, the records of the log, and the state as the records that would recreate it.

    Raises:
        CommandFailed: there is no quorum store.
        StorageFailure, CorruptLog, UnsupportedVersion: it cannot be read.
    """
    store = next((str(path) for path in (directory / QUORUM_DIRECTORY, directory) if is_quorum_store(str(path))), None)
    if store is None:
        raise CommandFailed(
            f"{directory} contains no metadata log",
            exit_code=ExitCode.NOT_FOUND,
            hint="pass the `data.dir` of a node that has the controller role",
        )
    state = read_quorum_store(store)
    last_term, last_index = last_position(state)
    voted_for = state.hard_state.voted_for
    yield {
        "type": "summary",
        "term": state.hard_state.term,
        "voted_for": None if voted_for is None else voted_for.node_id,
        "snapshot_index": 0 if state.snapshot is None else state.snapshot.index,
        "last_term": last_term,
        "last_index": last_index,
        "voters": plain(stored_voters(state)),
    }
    for entry in state.entries if with_log else ():
        for record in _entry_records(entry):
            yield {"type": "log", "index": entry.index, "term": entry.term, **record}
    if with_state:
        image = stored_image(state)
        yield from ({"type": "state", **described(record)} for record in image_records(image))
        for topic_id in image.deleted_topic_ids:
            yield {"type": "state", "record": "RemoveTopicRecord", "fields": {"topic_id": topic_id.hex()}}


def _entry_records(entry: Entry) -> Iterator[Line]:
    if entry.kind is EntryKind.DATA:
        yield from map(described, decode_batch(entry.payload))
    elif entry.kind is EntryKind.VOTERS:
        yield {"record": "Voters", "fields": {"voters": plain(decode_voters(entry.payload))}}
    else:
        yield {"record": "LeaderElected", "fields": {}}
