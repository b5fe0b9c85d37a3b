"""Questions about the checkout."""

from __future__ import annotations

import subprocess
from pathlib import Path


class Refused(Exception):
    """The checkout is not in a state that allows the command."""


def git(root: Path, *words: str) -> list[str]:
    """Run a command that separates its results with NUL, and return them."""
    # In its own session, so that Ctrl-C reaches only the caller.
    done = subprocess.run(
        ["git", *words], cwd=root, capture_output=True, text=True, check=False, start_new_session=True
    )
    if done.returncode:
        raise Refused(f"git {words[0]} failed: {done.stderr.strip()}")
    return [entry for entry in done.stdout.split("\0") if entry]


def uncommitted(root: Path) -> list[str]:
    """The modified, deleted and untracked files."""
    status = git(root, "status", "--porcelain", "-z", "--no-renames", "--untracked-files=all")
    return [entry[3:] for entry in status]
