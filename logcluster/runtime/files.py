"""Writes user-visible files atomically, and includes the file name in errors."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def naming(path: Path) -> Iterator[None]:
    """Give errors of the block that name no file, as those of writing on a full disk, the name of this one."""
    try:
        yield
    except OSError as error:
        if error.filename is None and error.errno is not None:
            error.filename = str(path)
        raise


def write_whole(path: Path, text: str, *, is_private: bool = False) -> None:
    """Replace a file; after any failure, a power cut too, it holds the old text or the new one.

    Args:
        is_private: nobody but this user may read it, at any time.

    Raises:
        OSError: the old text is still there.
    """
    scratch = path.with_name(path.name + ".new")
    try:
        if is_private:
            scratch.unlink(missing_ok=True)  # one that was left behind has the rights that it had
            scratch.touch(mode=0o600, exist_ok=False)
        with naming(path), scratch.open("w", encoding="utf-8") as file:
            file.write(text)
            file.flush()
            os.fsync(file.fileno())
        scratch.replace(path)
    except BaseException:
        scratch.unlink(missing_ok=True)
        raise
