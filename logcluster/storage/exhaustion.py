"""Tells a process that has run out of file descriptors or memory apart from a disk that has failed."""

from __future__ import annotations

import errno
from typing import Final

from logcluster.model.errors import Overloaded
from logcluster.model.probes import probe

_OPEN_FILES_HINT: Final = (
    "retry; if it persists, raise the broker's open file limit (LimitNOFILE= under systemd, the runtime's nofile limit "
    "in a container, or `ulimit -n` in a shell)"
)
HINTS: Final = {
    errno.EMFILE: _OPEN_FILES_HINT,
    errno.ENFILE: "retry; if it persists, raise `fs.file-max` or free memory on the broker's machine",
    errno.ENOMEM: "retry; if it persists, give the broker more memory, or lower `node.memory_bytes`",
}


def is_exhausted(error: BaseException) -> bool:
    """Whether descriptors or memory have run out. Such an error says nothing about the disk or the data."""
    # ablation exhaustion-is-no-failure: False
    return isinstance(error, OSError) and error.errno in HINTS


def refusal(error: OSError, path: str) -> Overloaded:
    """The error for a request that was not applied because of `error`, for which `is_exhausted` holds."""
    probe("storage.exhausted")
    path = error.filename or path
    return Overloaded(f"cannot use {path}: {error.strerror}", hint=HINTS[error.errno or 0], errno=error.errno)


def final_error(error: OSError) -> OSError:
    """The error to raise for an operation that must not be repeated, such as a sync, whatever made it fail."""
    return OSError(errno.EIO, error.strerror, error.filename) if is_exhausted(error) else error
