"""`python -m scripts.evidence.changed [COMMIT]` prints the test files of what has changed.

Nearly every test reaches most of the package through a cluster, so the import graph would select all of them. A test
file belongs to a changed file if it:

- imports or names that file, directly or through the shared code of the tests;
- was committed together with it, as the test of every fix is;
- or is named after its subject: `amqp` for `logcluster/protocols/amqp/connection.py`.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path, PurePosixPath
from typing import Final

from scripts.evidence.git import Refused, git, uncommitted

OUTSIDE_THE_GATE: Final = ("tests/differential/", "tests/kubelet/")
COMMIT_FILES_MAX: Final = 40
"""A larger commit is a rename or a clean-up, and says nothing about which files belong together."""
LAYERS: Final = frozenset(
    {"logcluster", "logcluster_sim", "apps", "broker", "client", "components", "core", "model", "node", "tests"}
)
"""Folders that say where a file is, but not what it is about."""
_FROM_IMPORT: Final = re.compile(r"^\s*from ([\w.]+) import (?:\(([^)]*)\)|(.*))", re.MULTILINE)
_IMPORT: Final = re.compile(r"^\s*import ([\w.]+)", re.MULTILINE)


def changed_files(root: Path, base: str | None) -> list[str]:
    """The differences from `base`. By default, the uncommitted ones, or if there are none, those of the last commit."""
    dirty = uncommitted(root)
    if base is None and dirty:
        return dirty
    span = f"{base or 'HEAD~'}...HEAD"
    committed = git(root, "diff", "--name-only", "--no-renames", "-z", "--end-of-options", span, "--")
    return sorted({*dirty, *committed})


def tests_of(root: Path, changed: Iterable[str]) -> list[str]:
    """The test files that belong to these files."""
    changed = set(changed)
    texts = {
        path.relative_to(root).as_posix(): path.read_text(encoding="utf-8") for path in (root / "tests").rglob("*.py")
    }
    tests = {path for path in texts if _is_test(path)}
    found = _users(texts, changed) | set(_committed_with(root, changed - tests))
    for path in changed - tests:
        found.update(_named_after(path, tests))
    return sorted(found & tests)


def _is_test(path: str) -> bool:
    return PurePosixPath(path).name.startswith("test_") and not path.startswith(OUTSIDE_THE_GATE)


def _users(texts: dict[str, str], changed: set[str]) -> set[str]:
    """The changed files, and the files of the tests that depend on them."""
    imports = {path: set(_imported(text)) for path, text in texts.items()}
    found, new = set(changed), set(changed)
    while new:
        modules = {module for path in new for module in _modules(path)}
        names = [PurePosixPath(path).name for path in new if not path.endswith(".py")]
        folders = tuple(path.removesuffix("conftest.py") for path in new if path.endswith("/conftest.py"))
        new = {
            path
            for path, text in texts.items()
            if imports[path] & modules or path.startswith(folders) or any(name in text for name in names)
        } - found
        found |= new
        # A conftest.py imports what any test in its folder might need, so only its own changes count.
        new = {path for path in new if not path.endswith("/conftest.py")}
    return found


def _imported(text: str) -> Iterator[str]:
    yield from _IMPORT.findall(text)
    for module, enclosed, plain in _FROM_IMPORT.findall(text):
        yield module
        yield from (f"{module}.{name}" for name in re.findall(r"\w+", enclosed or plain))


def _modules(path: str) -> list[str]:
    """The names by which a file is imported. pytest puts `tests` and the folder of each test on the path."""
    if not path.endswith(".py"):
        return []
    parts = path.removesuffix(".py").removesuffix("/__init__").split("/")
    return [".".join(parts[1:]), parts[-1]] if parts[0] == "tests" else [".".join(parts)]


def _committed_with(root: Path, paths: set[str]) -> Iterator[str]:
    if not paths:
        return
    words = ("log", "--full-diff", "--name-only", "--no-renames", "--format=%x00", "--")
    for commit in git(root, *words, *(f":(literal){path}" for path in paths)):
        if len(files := commit.split()) <= COMMIT_FILES_MAX:
            yield from files


def _named_after(path: str, tests: set[str]) -> Iterator[str]:
    """The subject is the innermost folder. Directly inside a layer, it is the file's own name."""
    file = PurePosixPath(path)
    if file.parts[0] != "tests":
        subject = file.stem if file.parent.name in LAYERS or not file.parent.name else file.parent.name
        word = re.compile(rf"[/_]{re.escape(subject.removesuffix('s'))}s?[/_.]")
        yield from filter(word.search, tests)


def main(root: Path, base: str | None = None) -> int:
    try:
        changed = changed_files(root, base)
        tests = tests_of(root, changed)
    except Refused as error:
        print(f"error: {error}\nhint: name a commit to compare with; a shallow clone may lack it", file=sys.stderr)
        return 2
    print(f"changed files: {len(changed)}; their test files: {len(tests)}", file=sys.stderr)
    for test in tests:
        print(test)
    return 0


if __name__ == "__main__":
    sys.exit(main(Path.cwd(), *sys.argv[1:2]))
