"""Runs the command line as the administrator of a recorded cluster."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

ADMIN = {"user": "admin", "password": "the password of admin"}


def start_command(directory: Path, cluster: Any, *arguments: str) -> subprocess.Popen[str]:
    """Start a command. Its paths are relative to `directory`."""
    if not (password_file := directory / "admin.password").exists():
        password_file.touch(0o600)
        password_file.write_text(ADMIN["password"])
    login = ["--bootstrap", cluster.bootstrap, "--user", ADMIN["user"], "--password-file", "admin.password"]
    return subprocess.Popen(
        [sys.executable, "-m", "logcluster", *arguments, *login, "-o", "json"],
        cwd=directory,
        env={**os.environ, "LOGCLUSTER_PROFILES_FILE": str(directory / "profiles.toml")},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def run_command(directory: Path, cluster: Any, *arguments: str) -> Any:
    """The JSON of a command, which must succeed."""
    with start_command(directory, cluster, *arguments) as process:
        try:
            output, errors = process.communicate(timeout=120)
        finally:
            process.kill()
    assert process.returncode == 0, errors + output
    return json.loads(output)
