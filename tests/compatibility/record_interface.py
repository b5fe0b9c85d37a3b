"""Records what the manual of a release shows, in `interface/`. `scripts/record-release` runs it.

Usage: record_interface.py SOURCE_DIR, with SOURCE_DIR and then `tests` on PYTHONPATH.
"""

from __future__ import annotations

import shutil
import sys
from pathlib import Path

from compatibility import interface_record, json_shapes, public_names, python_api, released_guides, user_docs
from compatibility.chart_values import chart_values
from compatibility.proto_fields import protos
from support.manual_pages import blocks

import logcluster

KINDS = {
    "python": python_api.shown,
    "commands": public_names.shown_commands,
    "exit-codes": public_names.exit_codes,
    "json-fields": public_names.json_fields,
    "json-output": json_shapes.shown,
    "settings": public_names.settings,
    "variables": public_names.shown_variables,
    "chart": chart_values,
    "routes": public_names.shown_routes,
    "protos": protos,
    "metrics": public_names.metrics,
    "events": public_names.events,
}


def record(source: Path) -> None:
    if not Path(logcluster.__file__).resolve().is_relative_to(source):
        raise SystemExit(f"logcluster was imported from {logcluster.__file__}; put {source} first on PYTHONPATH")
    found = {kind: collect(source) for kind, collect in KINDS.items()}
    if empty := [kind for kind, entries in found.items() if not entries]:
        raise SystemExit(f"found no {', '.join(empty)}; has the layout of the reference changed?")
    shutil.rmtree(interface_record.FOLDER, ignore_errors=True)
    released_guides.GUIDES.mkdir(parents=True)
    for kind, entries in found.items():
        interface_record.write(kind, entries)
    for path in user_docs.guides(source):
        if blocks(page := path.read_text(encoding="utf-8")):
            released_guides.file_of(path.name).write_text(released_guides.excerpt(page), encoding="utf-8")


if __name__ == "__main__":
    record(Path(sys.argv[1]).resolve())
