"""Finds the directory of the dev cluster. It imports little, because most commands look there."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

STATE_FILE: Final = "dev.json"
DIRECTORY_VARIABLE: Final = "LOGCLUSTER_DEV_DIR"


def chosen_directory() -> Path:
    """`$LOGCLUSTER_DEV_DIR`, or the default directory."""
    return Path(os.path.expanduser(os.environ.get(DIRECTORY_VARIABLE) or default_directory())).resolve()


def default_directory() -> Path:
    """`$XDG_STATE_HOME/logcluster/dev`, or the same below `~/.local/state`."""
    base = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")
    return Path(base) / "logcluster" / "dev"
