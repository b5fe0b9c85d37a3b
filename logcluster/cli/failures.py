"""Exit codes, the error class of commands, and readable messages for file and output errors.

An `OSError` names the system call that failed. `failure_of` instead reports the file, the cause and the remedy. An
error without a file name is attributed to standard output, so code that writes any other file must use `runtime.files`.
"""

from __future__ import annotations

import errno
import os
import select
import socket
import sys
from contextlib import suppress
from enum import IntEnum
from typing import Final, TextIO

from logcluster.model.errors import (
    ExchangeNotFound,
    GroupIdNotFound,
    LogClusterError,
    NotFound,
    OverloadedError,
    QueueNotFound,
    RequestTimedOut,
    TransactionalIdNotFound,
    UnavailableError,
    UnknownTopicId,
    UnknownTopicOrPartition,
    UserNotFound,
    VirtualHostNotFound,
)


class ExitCode(IntEnum):
    """The exit codes that scripts rely on. Codes 4 (denied) and 6 (check failed) are reserved."""

    OK = 0
    FAILED = 1
    USAGE = 2
    NOT_FOUND = 3
    UNAVAILABLE = 5
    TIMEOUT = 7
    INTERRUPTED = 130


EXIT_CODE_MEANINGS: Final = {
    ExitCode.OK: "The command succeeded.",
    ExitCode.FAILED: "The command failed: the cluster rejected the request, or a check found a problem.",
    ExitCode.USAGE: "The command line is invalid, or `serve --check` found errors in the configuration.",
    ExitCode.NOT_FOUND: "A topic, partition, group, broker, user, local cluster or other named object does not exist.",
    ExitCode.UNAVAILABLE: (
        "The cluster is unavailable or unhealthy: no broker responds, there is no leader, or too few replicas are "
        "in sync."
    ),
    ExitCode.TIMEOUT: "The command timed out.",
    ExitCode.INTERRUPTED: "The command was interrupted with Ctrl-C.",
}
"""The source of the table of exit codes in docs/reference/commands.md."""


class CommandFailed(LogClusterError):
    """A failure that the command itself detected, with the exit code to return."""

    def __init__(self, message: str, *, exit_code: ExitCode = ExitCode.FAILED, hint: str = "", **facts: object) -> None:
        super().__init__(message, hint=hint, **facts)
        self.exit_code = exit_code


_NOT_FOUND: Final = (
    NotFound,
    UnknownTopicOrPartition,
    UnknownTopicId,
    GroupIdNotFound,
    TransactionalIdNotFound,
    QueueNotFound,
    UserNotFound,
    ExchangeNotFound,
    VirtualHostNotFound,
)


def exit_code_of(error: LogClusterError) -> ExitCode:
    """The exit code that stands for an error."""
    if isinstance(error, CommandFailed):
        return error.exit_code
    if isinstance(error, _NOT_FOUND):
        return ExitCode.NOT_FOUND
    if isinstance(error, RequestTimedOut):
        return ExitCode.TIMEOUT
    if isinstance(error, UnavailableError | OverloadedError):
        return ExitCode.UNAVAILABLE
    return ExitCode.FAILED


_SPACE_HINT: Final = "free disk space (check with `df`), or write to another location"
_RIGHTS_HINT: Final = "check the owner with `ls -ld`, then run as that user or use another location"
_WRITE_PROBLEMS: Final = {
    errno.ENOSPC: ("the disk is full", _SPACE_HINT),
    errno.EDQUOT: ("the disk quota is exceeded", _SPACE_HINT),
    errno.EFBIG: ("the file size limit is exceeded", "check the limit with `ulimit -f`, or write to another location"),
    errno.EROFS: ("the file system is read-only", "write to another location"),
}
_PROBLEMS: Final = {
    errno.ENOENT: ("no such file or directory", "check the path"),
    errno.ENOTDIR: ("a part of the path is not a directory", "check the path"),
    errno.EISDIR: ("it is a directory", "specify a file"),
    errno.EACCES: ("permission denied", _RIGHTS_HINT),
    errno.EPERM: ("the operation is not permitted", _RIGHTS_HINT),
    errno.EMFILE: ("this process has too many open files", "raise the limit: `ulimit -n 4096`"),
    errno.ENFILE: ("the machine has too many open files", "stop other processes, or raise fs.file-max"),
    errno.EIO: ("the device reported an I/O error", "check the kernel log with `dmesg`"),
}


def failure_of(error: OSError) -> CommandFailed:
    """A sentence for an error of the operating system: which file, why, and what next."""
    if isinstance(error, TimeoutError) and error.errno is None:
        return CommandFailed("the request timed out", exit_code=ExitCode.TIMEOUT, hint="increase --timeout")
    reason = error.strerror or str(error) or type(error).__name__
    if isinstance(error, ConnectionError | socket.gaierror):
        return CommandFailed(
            f"the connection failed: {reason}",
            exit_code=ExitCode.UNAVAILABLE,
            hint="run `logcluster doctor` to find the cause",
        )
    is_write = error.errno in _WRITE_PROBLEMS or error.filename is None
    path = _text(error.filename) if error.filename is not None else _name_of(sys.stdout)
    known = _WRITE_PROBLEMS.get(error.errno or 0) or _PROBLEMS.get(error.errno or 0)
    why, hint = known or (reason, "")
    return CommandFailed(f"cannot {'write to' if is_write else 'use'} {path}: {why}", hint=hint, path=path)


def _text(name: str | bytes | int) -> str:
    return os.fsdecode(name) if isinstance(name, str | bytes) else f"file descriptor {name}"


def _name_of(stream: TextIO | None) -> str:
    """Standard output, and the file that it goes to where that is known."""
    with suppress(OSError, AttributeError):
        target = os.readlink(f"/proc/self/fd/{stream.fileno()}")  # type: ignore[union-attr]
        if target.startswith("/"):
            return f"standard output ({target})"
    return "standard output"


def is_closed_pipe(stream: TextIO | None) -> bool:
    """Return whether the reader of this stream has closed it (`| head`)."""
    try:
        descriptor = stream.fileno()  # type: ignore[union-attr]
    except OSError, AttributeError:
        return False
    poll = select.poll()
    poll.register(descriptor, 0)
    return any(events & (select.POLLERR | select.POLLHUP) for _, events in poll.poll(0))


def silence(stream: TextIO | None) -> None:
    """Send what is still in the stream's buffer nowhere: writing it at exit would fail again, with a traceback."""
    with suppress(OSError, AttributeError):
        descriptor = stream.fileno()  # type: ignore[union-attr]
        nowhere = os.open(os.devnull, os.O_WRONLY)
        os.dup2(nowhere, descriptor)
        os.close(nowhere)


def flush_or_silence(stream: TextIO | None) -> None:
    """Write what is still in the stream's buffer; when that fails, see to it that it is not tried again."""
    if stream is not None:
        try:
            stream.flush()
        except OSError:
            silence(stream)
