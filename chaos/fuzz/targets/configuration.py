"""Configuration: a file, variables of the environment, and `--set`."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Final

from chaos.fuzz.target import Target
from logcluster.config import examine, load
from logcluster.config.overrides import ENVIRONMENT_PREFIX
from logcluster.model.errors import InvalidConfig

END_OF_FILE: Final = b"\n---\n"
"""What follows are overrides, one a line; those that begin as variables do are variables."""
_WHOLE: Final = """
[cluster]
id = "shop"
[node]
id = 1
roles = ["broker", "controller"]
[quorum]
voters = ["1@127.0.0.1:7071", "2@[::1]:7071"]
[listeners]
grpc_port = 7_070
[tls]
node_subjects = ['CN=node']
client_auth = "required"
[data]
dir = "/var/lib/logcluster"
"""


@cache
def _folder() -> tempfile.TemporaryDirectory[str]:
    return tempfile.TemporaryDirectory(prefix="logcluster-fuzz-")


def read_configuration(data: bytes) -> None:
    """Every mistake is told as such, in words that can be printed."""
    content, _, rest = data.partition(END_OF_FILE)
    path = Path(_folder().name) / "node.toml"
    path.write_bytes(content)
    overrides: list[str] = []
    environment: dict[str, str] = {"HOSTNAME": "logcluster-1"}
    for line in rest.decode("utf-8", "surrogateescape").split("\n"):
        name, is_variable, value = line.partition("=")
        if is_variable and name.startswith(ENVIRONMENT_PREFIX):
            environment[name] = value
        elif line:
            overrides.append(line)
    mistakes = examine(path, overrides, environment=environment).mistakes
    try:
        load(path, overrides, environment=environment)
    except InvalidConfig as error:
        assert mistakes, "`serve` and `serve --check` must reject the same configurations"
        assert error.message
    else:
        assert not mistakes


def _seeds() -> Iterator[bytes]:
    yield _WHOLE.encode()
    yield _WHOLE.encode("utf-16")
    yield (
        b'[node]\nid = "hostname"\nroles = "auto"\n'
        + END_OF_FILE
        + b'cluster.id=shop\nquorum.voters=["1@a:1"]\ndata.dir=/x'
    )
    yield END_OF_FILE + b"LOGCLUSTER_NODE_ID=1\nLOGCLUSTER_QUORUM_VOTERS=1@a:7071,2@b:7071\nLOGCLUSTER_CLUSTER_ID=x"


TARGETS: Final = (Target("config", "node.toml, environment and --set", read_configuration, _seeds),)
