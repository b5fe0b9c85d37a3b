"""`scripts/test --changed` finds the tests of a change, in a repository of its own."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from scripts.evidence import changed

FILES = {
    "logcluster/storage/log.py": "",
    "logcluster/protocols/amqp/connection.py": "",
    "logcluster/client/metadata.py": "",
    "logcluster/broker/requests/fetch.py": "",
    "docs/guide.md": "",
    "tests/support/logs.py": "from logcluster.storage import (\n    indexes,\n    log,\n)",
    "tests/unit/test_direct.py": "def test():\n    from logcluster.storage.log import Log",
    "tests/unit/test_indirect.py": "from support.logs import make",
    "tests/unit/test_other.py": "import logcluster.storage.logger",
    "tests/e2e/conftest.py": "import logcluster.storage.log",
    "tests/e2e/amqp/test_celery.py": "",
    "tests/e2e/test_pages.py": "PAGE = 'guide.md'",
    "tests/kubelet/test_amqp_pods.py": "",
}


def git(root: Path, *words: str) -> None:
    identity = ("-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false")
    subprocess.run(["git", *identity, *words], cwd=root, check=True, capture_output=True)


def write(root: Path, files: dict[str, str], *, commit: bool = True) -> None:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    if commit:
        git(root, "add", "-A")
        git(root, "commit", "-m", "change")


@pytest.fixture
def root(tmp_path: Path) -> Path:
    git(tmp_path, "init")
    write(tmp_path, FILES | {f"filler/{number}": "" for number in range(changed.COMMIT_FILES_MAX)})
    write(tmp_path, {"logcluster/client/metadata.py": "fixed", "tests/simulation/test_idle.py": ""})
    return tmp_path


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("logcluster/storage/log.py", ["test_direct", "test_indirect"]),
        ("logcluster/protocols/amqp/connection.py", ["test_celery"]),
        ("logcluster/client/metadata.py", ["test_idle"]),
        ("logcluster/broker/requests/fetch.py", []),
        ("docs/guide.md", ["test_pages"]),
        ("tests/support/logs.py", ["test_indirect"]),
        ("tests/e2e/conftest.py", ["test_celery", "test_pages"]),
        ("tests/unit/test_other.py", ["test_other"]),
        ("tests/unit/test_deleted.py", []),
    ],
)
def test_the_tests_of_a_file(root: Path, path: str, expected: list[str]) -> None:
    assert [Path(test).stem for test in changed.tests_of(root, [path])] == expected


def test_what_counts_as_changed(root: Path) -> None:
    write(root, {"docs/guide.md": "new"})
    assert changed.changed_files(root, None) == ["docs/guide.md"]
    write(root, {"new file.py": ""}, commit=False)
    (root / "filler/0").unlink()
    assert sorted(changed.changed_files(root, None)) == ["filler/0", "new file.py"]
    assert changed.changed_files(root, "HEAD~") == ["docs/guide.md", "filler/0", "new file.py"]


def test_an_unknown_commit_is_an_error(root: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert changed.main(root, "no-such-branch") == 2
    assert "no-such-branch" in capsys.readouterr().err
