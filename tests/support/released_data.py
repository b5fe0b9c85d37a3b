"""The archives of data that releases have written, and the machine on which tests open them."""

from __future__ import annotations

import os
import re
import tarfile
from collections.abc import Container, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from compatibility.recorded_releases import RELEASES, Release

import logcluster


class Archive(NamedTuple):
    """What `tests/compatibility/stored_KIND.py` has made a release write."""

    release: Release
    kind: str
    ending: str

    @property
    def facts(self) -> Any:
        """What the program has printed."""
        return self.release.read(f"{self.kind}-{self.ending}.json")

    def unpack(self, directory: Path) -> None:
        with tarfile.open(self.release.folder / f"{self.kind}-{self.ending}.tar.gz") as files:
            files.extractall(directory)

    def __str__(self) -> str:
        return f"{self.release}-{self.kind}-{self.ending}"


ARCHIVES = [
    Archive(release, *path.name.removesuffix(".tar.gz").split("-"))
    for release in RELEASES
    for path in sorted(release.folder.glob("*.tar.gz"))
]


def cases(archives: list[Archive], *, small: Container[str] = ()) -> list[object]:
    """The parameters of a test of real clusters, which is small for the archives with these names."""
    return [pytest.param(one, id=str(one), marks=[pytest.mark.small] * (str(one) in small)) for one in archives]


@contextmanager
def machine_after(archive: Archive, directory: Path, *, wall_offset_ms: int = 0) -> Iterator[None]:
    """Set the boot ID and the clock of new processes, for an archive that is unpacked below `directory`.

    After a reboot, a broker rebuilds its coordinators' store from the logs. Otherwise it continues with the release's.
    """
    boot_id = "after a reboot"
    if archive.ending in {"stopped", "killed"}:
        (boot_id,) = {re.findall('"boot_id":"(.*?)"', path.read_text())[0] for path in directory.rglob("boot.json")}
    (site := directory / "site").mkdir()
    (site / "sitecustomize.py").write_text(
        "from logcluster.runtime.clock import set_wall_offset\n"
        "from logcluster.storage.posix_filesystem import PosixFilesystem\n"
        f"set_wall_offset({wall_offset_ms})\n"
        f"PosixFilesystem.boot_id = lambda _: {boot_id!r}\n"
    )
    paths = [site, Path(logcluster.__file__).parents[1], os.environ.get("PYTHONPATH")]
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", os.pathsep.join(str(path) for path in paths if path))
        yield
