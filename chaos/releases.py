"""Code of earlier versions, taken out of the repository's history: what clusters are upgraded from."""

from __future__ import annotations

import io
import os
import subprocess
import tarfile
from pathlib import Path
from typing import Final

from chaos.interfaces import FaultFailed
from logcluster.devcluster.layout import Settings

ROOT: Final = Path(__file__).resolve().parent.parent
FIRST_RELEASE: Final = "4217792"
"""It knows feature level 1 and says nothing of levels."""
SECOND_RELEASE: Final = "0bff31b1"
PACKAGES: Final = ("logcluster", "chaos")


def why_no_release(commit: str = FIRST_RELEASE) -> str:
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


def take_release(folder: Path, commit: str = FIRST_RELEASE) -> Path:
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
        unpack(files, folder)
    return folder


def unpack(files: tarfile.TarFile, folder: Path) -> None:
    """Put the content into `folder`, and nothing elsewhere, where Python looks after that (from 3.11.4 on)."""
    if hasattr(tarfile, "data_filter"):
        files.extractall(folder, filter="data")
    else:
        files.extractall(folder)


def for_release(settings: Settings, commit: str = FIRST_RELEASE) -> Settings:
    """The settings of nodes that run a release, without those that it does not know."""
    if not commit.startswith((FIRST_RELEASE, SECOND_RELEASE)):
        return settings
    unknown = {"listeners": ["amqp_port", "mqtt_port", "sqs_port"]}
    if commit.startswith(FIRST_RELEASE):
        unknown = {"listeners": [*unknown["listeners"], "kafka_port"], "security": ["secret_file"]}
    removed = {section: {**settings.get(section, {}), **dict.fromkeys(keys)} for section, keys in unknown.items()}
    return {**settings, **removed}
