"""Points the process, and the processes that it starts, at a test's cluster and away from the developer's."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from tempfile import TemporaryDirectory
from typing import Final

from logcluster.client.profiles.store import FILE_VARIABLE
from logcluster.testing.devcluster.directory import DIRECTORY_VARIABLE

_PREFIX: Final = "LOGCLUSTER_"
_KEPT: Final = ("LOGCLUSTER_PURE",)
"""These select the code that runs, not a cluster."""


@contextmanager
def only_variables(variables: Mapping[str, str]) -> Iterator[None]:
    """Replace all `LOGCLUSTER_*` variables, and hide the profiles and the dev cluster, until the block is left."""
    with TemporaryDirectory(prefix="logcluster-") as directory:
        hidden = _remove()
        os.environ[FILE_VARIABLE] = os.path.join(directory, "profiles.toml")
        os.environ[DIRECTORY_VARIABLE] = os.path.join(directory, "dev")
        os.environ.update(variables)
        try:
            yield
        finally:
            _remove()
            os.environ.update(hidden)


def _remove() -> dict[str, str]:
    return {name: os.environ.pop(name) for name in list(os.environ) if name.startswith(_PREFIX) and name not in _KEPT}
