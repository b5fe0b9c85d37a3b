"""Code of earlier releases, taken out of the repository's history: what clusters are upgraded from."""

from __future__ import annotations

import io
import os
import subprocess
import tarfile
from pathlib import Path
from typing import Final

from chaos.interfaces import FaultFailed

ROOT: Final = Path(__file__).resolve().parent.parent
PREVIOUS_RELEASE: Final = "7bdc1098"
"""0.14.0, the only release from which a cluster can be upgraded node by node."""
PACKAGES: Final = ("logcluster", "chaos")


def why_no_release(commit: str = PREVIOUS_RELEASE) -> str:
    """Why the code of a commit cannot be had here; empty where it can."""
    try:
        found = subprocess.run(
            ["git", "-C", str(ROOT), "cat-file", "-e", f"{commit}^{{commit}}"], capture_output=True, check=False
        )
    except OSError as error:
        return f"needs git, to extract commit {commit}: {error.strerror}"
    if found.returncode:
        said = found.stderr.decode(errors="replace").strip()
        return f"commit {commit} is not in this repository (git fetch --unshallow): {said}"
    return ""


def take_release(folder: Path, commit: str = PREVIOUS_RELEASE) -> Path:
    """Put the packages of a commit into `folder`, which is returned; processes with it in PYTHONPATH run them.

    Raises:
        FaultFailed: they cannot be had here; says why.
    """
    if why := why_no_release(commit):
        raise FaultFailed(why)
    # An archive has what is below the present folder, and this package may run from a copy within the checkout.
    checkout = subprocess.run(["git", "-C", str(ROOT), "rev-parse", "--show-toplevel"], capture_output=True, check=True)
    place = os.fsdecode(checkout.stdout.removesuffix(b"\n"))
    taken = subprocess.run(["git", "-C", place, "archive", commit, *PACKAGES], capture_output=True, check=False)
    if taken.returncode:
        raise FaultFailed(f"cannot extract commit {commit}: {taken.stderr.decode(errors='replace').strip()}")
    with tarfile.open(fileobj=io.BytesIO(taken.stdout)) as files:
        files.extractall(folder)
    return folder
