"""A real mosquitto on loopback."""

from __future__ import annotations

import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest


@contextmanager
def mosquitto(*lines: str) -> Iterator[int]:
    """Yield the port of a broker with these further settings. The test is skipped if there is no mosquitto."""
    if (program := shutil.which("mosquitto") or shutil.which("mosquitto", path="/usr/sbin")) is None:
        pytest.skip("mosquitto is not installed")
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    with tempfile.NamedTemporaryFile("w", suffix=".conf") as config:
        print(f"listener {port} 127.0.0.1", "allow_anonymous true", *lines, sep="\n", file=config, flush=True)
        with subprocess.Popen([program, "-c", config.name]) as process:
            try:
                while not _is_listening(port):
                    assert process.poll() is None, "mosquitto has exited"
                    time.sleep(0.05)
                yield port
            finally:
                process.terminate()


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
