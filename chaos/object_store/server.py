"""Runs SeaweedFS on loopback, and keeps real credentials and endpoints away from its clients."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import shutil
import subprocess
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from chaos.interfaces import FaultFailed
from chaos.parents import bound_to_parent
from chaos.ports import DEFAULT_PORTS, PortRange
from logcluster.testing.devcluster.processes import log_tail

KEY: Final = "dummy"
SECRET: Final = "dummy-secret"
START_TIMEOUT_S: Final = 120


def why_no_seaweedfs() -> str:
    """Why the service cannot run here; empty if it can."""
    if shutil.which("weed") is None:
        return "needs `weed` (SeaweedFS) on the PATH: micromamba install -c conda-forge seaweedfs"
    return ""


def dummy_environment(endpoint: str, base: Mapping[str, str] = os.environ) -> dict[str, str]:
    """A copy of an environment that leads S3 clients only to `endpoint`, with the dummy keys."""
    kept = {
        name: value
        for name, value in base.items()
        if not name.startswith(("AWS_", "AZURE_", "GOOGLE_")) and not name.lower().endswith("_proxy")
    }
    return kept | {
        "AWS_ACCESS_KEY_ID": KEY,
        "AWS_SECRET_ACCESS_KEY": SECRET,
        "AWS_REGION": "us-east-1",
        "AWS_ENDPOINT_URL": endpoint,
        "AWS_EC2_METADATA_DISABLED": "true",
    }


def request(
    endpoint: str, method: str, path: str, body: bytes | None = None, headers: Mapping[str, str] | None = None
) -> tuple[int, list[tuple[str, str]], bytes]:
    """Return the status, headers and body of the response. Without headers, the request is anonymous."""
    with contextlib.closing(http.client.HTTPConnection(urlsplit(endpoint).netloc, timeout=60)) as connection:
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        return response.status, response.getheaders(), response.read()


@contextlib.contextmanager
def seaweedfs(folder: Path, bucket: str, port_range: PortRange = DEFAULT_PORTS) -> Iterator[str]:
    """Run the service with one bucket, and yield its endpoint. Anonymous requests have full access.

    Raises:
        FaultFailed: it is not installed, or did not start.
    """
    if why := why_no_seaweedfs():
        raise FaultFailed(f"the object store {why}")
    with port_range.claim() as first_port:
        yield from _serve(folder, bucket, first_port)


def _serve(folder: Path, bucket: str, first_port: int) -> Iterator[str]:
    credentials = [{"accessKey": KEY, "secretKey": SECRET}]
    identities = [
        {"name": "logcluster", "credentials": credentials, "actions": ["Read", "Write", "List"]},
        {"name": "anonymous", "actions": ["Admin"]},
    ]
    (folder / "s3.json").write_text(json.dumps({"identities": identities}))
    names = [f"{part}.port{kind}" for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")]
    ports = {name: port for port, name in enumerate(names, first_port)}
    options = ["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3.ip.bind=127.0.0.1", "-master.telemetry=false", "-s3"]
    options += [f"-dir={folder}", "-s3.config=s3.json", "-s3.port.iceberg=0", "-master.volumeSizeLimitMB=256"]
    options += ["-master.peers=none", "-volume.max=64", "-volume.minFreeSpace=0"]
    options += [f"-{name}={port}" for name, port in ports.items()]
    endpoint = f"http://127.0.0.1:{ports['s3.port']}"
    with (folder / "log").open("w") as log:
        server = subprocess.Popen(
            bound_to_parent(["weed", "server", *options]),
            cwd=folder,
            env={"PATH": os.environ["PATH"]},
            stdout=log,
            stderr=log,
            start_new_session=True,  # like the brokers, so that it has its own share of the CPUs
        )
    try:
        deadline_s = time.monotonic() + START_TIMEOUT_S
        while not _create_bucket(endpoint, bucket):
            if server.poll() is not None or time.monotonic() > deadline_s:
                raise FaultFailed(f"SeaweedFS did not start:\n{log_tail(folder / 'log')}")
            time.sleep(0.2)
        yield endpoint
    finally:
        server.kill()
        server.wait()


def _create_bucket(endpoint: str, bucket: str) -> bool:
    try:
        return request(endpoint, "PUT", f"/{bucket}")[0] == 200
    except OSError:
        return False
