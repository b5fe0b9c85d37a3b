"""The work of `debug verify-log`: finds the logs at a path, verifies them and reports what to do."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from logcluster.broker.rebuild.stored_metadata import stored_image
from logcluster.cli.command import CommandFailed, ExitCode
from logcluster.cli.global_options import Settings
from logcluster.cli.output import print_json, progress
from logcluster.cli.terminal import echo
from logcluster.model.errors import CorruptLog, StorageFailure
from logcluster.storage.checkpoints import QUORUM_DIRECTORY
from logcluster.storage.inspection.data_directory import (
    broker_directories,
    check_node_files,
    is_data_directory,
    partition_directories,
)
from logcluster.storage.inspection.files import Files, ReadOnlyFiles
from logcluster.storage.inspection.log_check import CheckedLog, Checkpoints, Finding, FindingKind, check_log
from logcluster.storage.inspection.quorum_copy import is_quorum_store, read_quorum_store
from logcluster.storage.inspection.replayed_files import ReplayedFiles
from logcluster.storage.inspection.segment_walk import base_offset_of
from logcluster.storage.journal.layout import JOURNAL_DIRECTORY
from logcluster.storage.journal.replay import StoredJournal
from logcluster.storage.segment import INDEX_SUFFIX, LOG_SUFFIX

_REPAIRS_ITSELF: Final = 'restart the node (docs/recovery.md, "A file of the node is damaged")'
_REMEDIES: Final[Mapping[FindingKind, str]] = {
    FindingKind.RECORDS: (
        "do not edit or delete the files; the broker copies the partition from an intact replica when a read or the "
        'scrub finds the damage. Without such a replica, restore a backup (docs/recovery.md, "A log is damaged")'
    ),
    FindingKind.DERIVED_FILE: "no records are lost; the broker rebuilds this file",
    FindingKind.NODE_FILE: _REPAIRS_ITSELF,
    FindingKind.METADATA: _REPAIRS_ITSELF,
    FindingKind.JOURNAL: "start all brokers together; this one may lack its last seconds, and fetches them from others",
    FindingKind.TORN_TAIL: "nothing; the write is in progress, or the broker truncates it when it starts",
    FindingKind.QUARANTINED_COPY: "delete this directory once the partition is healthy",
}


def verify(settings: Settings, path: Path) -> None:
    """Verify everything at `path` and print the findings.

    Raises:
        CommandFailed: something is damaged, or there is no log at the path.
    """
    files = ReplayedFiles(ReadOnlyFiles())
    findings: list[Finding] = []
    totals = dict.fromkeys(("logs", "segments", "batches", "size_bytes"), 0)
    with progress("verifying", unit="logs") as bar:
        for checked in _check_path(files, path):
            if isinstance(checked, Finding):
                findings.append(checked)
                continue
            findings += checked.findings
            counts = (1, checked.segment_count, checked.batch_count, checked.size_bytes)
            totals = {name: total + count for (name, total), count in zip(totals.items(), counts, strict=True)}
            bar.update(totals["logs"])
    damage_count = sum(finding.kind.is_damage for finding in findings)
    _report(settings, totals, findings, is_damaged=bool(damage_count))
    if damage_count:
        raise CommandFailed(f"{path} is damaged in {damage_count} place(s)")


def _check_path(files: Files, path: Path) -> Iterator[CheckedLog | Finding]:
    if not path.is_dir():
        name = path.with_suffix(LOG_SUFFIX).name if path.suffix == INDEX_SUFFIX else path.name
        yield check_log(files, str(path.parent), Checkpoints.read(files, str(path.parent.parent)), only=name)
    elif is_data_directory(files, str(path)):
        for directory in broker_directories(files, str(path)):
            yield from check_node_files(files, directory)
            yield from _check_journal(files, directory)
            checkpoints = Checkpoints.read(files, directory)
            yield from (check_log(files, one, checkpoints) for one, _ in partition_directories(files, directory))
        yield from _check_metadata(os.path.join(path, QUORUM_DIRECTORY))
    elif any(base_offset_of(name) is not None for name in files.list(str(path))):
        yield check_log(files, str(path), Checkpoints.read(files, str(path.parent)))
    else:
        raise CommandFailed(
            f"{path} is not a data directory, and contains no segments",
            exit_code=ExitCode.NOT_FOUND,
            hint="pass a node's `data.dir`, a partition directory in it, or a segment",
        )


def _check_journal(files: Files, directory: str) -> Iterator[Finding]:
    try:
        journal = StoredJournal(files, directory)
    except OSError:
        return  # a running broker has renamed a file; any other error is reported for the segments
    path = os.path.join(directory, JOURNAL_DIRECTORY)
    if journal.is_missing:
        yield Finding(FindingKind.JOURNAL, path, "a journal file is missing")
    elif journal.skipped_bytes and Checkpoints.read(files, directory).has_rebooted:
        yield Finding(FindingKind.JOURNAL, path, f"{journal.skipped_bytes:,} bytes are torn or damaged")


def _check_metadata(store: str) -> Iterator[Finding]:
    if is_quorum_store(store):
        try:
            stored_image(read_quorum_store(store))
        except (CorruptLog, StorageFailure) as error:
            yield Finding(FindingKind.METADATA, store, error.message)


def _report(settings: Settings, totals: dict[str, int], findings: list[Finding], *, is_damaged: bool) -> None:
    if settings.is_json:
        print_json({"damaged": is_damaged, **totals, "findings": [_finding_json(finding) for finding in findings]})
        return
    for finding in findings:
        place = [finding.path]
        if finding.position is not None:
            place.append(f"byte {finding.position}")
        if finding.first_offset is not None:
            end = "and later" if finding.last_offset is None else f"to {finding.last_offset}"
            place.append(f"offsets {finding.first_offset} {end}")
        echo(
            f"{finding.kind.replace('_', ' ')}: {', '.join(place)}",
            f"  {finding.problem}",
            f"  what to do: {_REMEDIES[finding.kind]}",
        )
    echo(
        f"verified {totals['logs']:,} log(s), {totals['segments']:,} segment(s), {totals['batches']:,} batch(es), "
        f"{totals['size_bytes']:,} bytes{'' if is_damaged else ': no damage'}"
    )


def _finding_json(finding: Finding) -> dict[str, object]:
    return {
        "kind": finding.kind.value,
        "path": finding.path,
        "position": finding.position,
        "first_offset": finding.first_offset,
        "last_offset": finding.last_offset,
        "problem": finding.problem,
        "remedy": _REMEDIES[finding.kind],
    }
