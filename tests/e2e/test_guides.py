"""The README and the guides, each typed into a terminal from top to bottom. `manual_runner` has the conventions."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from compatibility.released_guides import RELEASED, editions, read, released_pages
from e2e_support import ROOT
from manual_runner import LocalCluster, follow, local_cluster, missing
from support.cluster.ports import free_base_port
from support.manual_pages import Block, blocks, commands, runnable

import logcluster.sync

PAGES = {
    "README.md": "own",
    "docs/amqp.md": "fresh",
    "docs/apply.md": "fresh",
    "docs/backup.md": "fresh",
    "docs/certificates.md": "test_deployment_guide.py",
    "docs/deployment.md": "test_deployment_guide.py",
    "docs/cli.md": "shared",
    "docs/client.md": "shared",
    "docs/console.md": "own",
    "docs/from-rabbitmq.md": "test_migration_guides.py",
    "docs/groups.md": "shared",
    "docs/kafka.md": "test_migration_guides.py",
    "docs/installation.md": "own",
    "docs/kubernetes.md": "../kubelet/test_pods_guide.py",
    "docs/languages.md": "shared",
    "docs/mosquitto.md": "test_migration_guides.py",
    "docs/mqtt.md": "fresh",
    "docs/kustomize.md": "own",
    "docs/monitoring.md": "test_deployment_guide.py",
    "docs/operations.md": "fresh",
    "docs/recovery.md": "fresh",
    "docs/queues.md": "fresh",
    "docs/scaling.md": "fresh",
    "docs/schemas.md": "own",
    "docs/security.md": "fresh",
    "docs/sqs.md": "fresh",
    "docs/tiering.md": "own",
    "docs/tokens.md": "test_deployment_guide.py",
    "docs/tracing.md": "shared",
    "docs/transactions.md": "shared",
    "docs/tutorial.md": "own",
}
"""How each page gets its cluster.

shared: three running brokers without users or topics, which the page leaves running.
fresh: three running brokers for this page alone, so it may create users or stop brokers.
own: the page starts and removes its cluster, or needs none.
A path: that test, relative to this folder, follows the page.

A page that was removed stays here until the next release, because its released edition still runs.
"""

pytestmark = pytest.mark.timeout(900)


LONG_PAGES = {
    f"docs/{name}.md"
    for name in (
        "apply",
        "backup",
        "operations",
        "queues",
        "recovery",
        "scaling",
        "schemas",
        "security",
        "tiering",
        "transactions",
    )
}


def pages(kind: str) -> list[object]:
    return [
        pytest.param(edition, marks=[pytest.mark.long] if page in LONG_PAGES else [])
        for page, enrolled in PAGES.items()
        if enrolled == kind
        for edition in editions(page)
    ]


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with local_cluster(tmp_path_factory.mktemp("guides") / "dev", started=True) as cluster:
        yield cluster


def delete_topics(cluster: LocalCluster) -> None:
    with logcluster.sync.connect(cluster.bootstrap) as client:
        for topic in client.admin.list_topics():
            client.admin.delete_topic(topic)


@pytest.mark.cluster
@pytest.mark.parametrize("page", pages("shared"))
def test_a_page_works_on_a_running_cluster(page: str, shared_cluster: LocalCluster, tmp_path: Path) -> None:
    delete_topics(shared_cluster)
    follow(read(page), tmp_path, shared_cluster)


@pytest.mark.cluster
@pytest.mark.parametrize("page", pages("fresh"))
def test_a_page_works_on_a_fresh_cluster(page: str, tmp_path: Path) -> None:
    with local_cluster(tmp_path / "dev", started=True) as cluster:
        follow(read(page), tmp_path, cluster)


@pytest.mark.cluster
@pytest.mark.parametrize("page", pages("own"))
def test_a_page_works_with_its_own_cluster(page: str, tmp_path: Path) -> None:
    with local_cluster(tmp_path / "dev", started=False) as cluster:
        assert follow(read(page), tmp_path, cluster)
        assert not cluster.exists, "the page must remove its cluster"


@pytest.mark.cluster
@pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed")
@pytest.mark.parametrize("name", ["fastapi_shop", "django_shop"])
@pytest.mark.long
def test_a_web_example_works_as_its_readme_says(name: str, shared_cluster: LocalCluster, tmp_path: Path) -> None:
    delete_topics(shared_cluster)
    folder = shutil.copytree(ROOT / "examples" / name, tmp_path / name)
    page = read(f"examples/{name}/README.md").replace("8000", str(free_base_port()))

    assert follow(page, folder, shared_cluster, environment={"no_proxy": "127.0.0.1"})


@pytest.mark.cluster
@pytest.mark.long
@pytest.mark.parametrize("page", ["README.md", "docs/tutorial.md"])
def test_a_page_works_with_its_own_installation(page: str, tmp_path: Path) -> None:
    """Needs a package index."""
    clone = tmp_path / "clone"
    shutil.copytree(ROOT, clone, ignore=shutil.ignore_patterns(".*", "__pycache__", "tests"))
    # The README starts in the clone, and the tutorial in an empty folder.
    folder = clone if page == "README.md" else tmp_path / "empty"
    folder.mkdir(exist_ok=True)
    with local_cluster(tmp_path / "dev", started=False) as cluster:
        typed = follow(read(page).replace("~/logcluster", str(clone)), folder, cluster, installs=True)
    assert any(command.startswith("pip install") for command in typed)


def test_every_block_of_a_guide_is_executed_or_says_why_not() -> None:
    guides = [path.relative_to(ROOT).as_posix() for path in sorted((ROOT / "docs").glob("*.md"))]
    assert [page for page in guides if runnable(read(page)) and page not in PAGES] == []
    assert [page for page in released_pages() if runnable(read(RELEASED + page)) and page not in PAGES] == []
    for page, kind in PAGES.items():
        if kind not in {"shared", "fresh", "own"}:
            assert Path(page).name in (Path(__file__).parent / kind).read_text(encoding="utf-8")


def test_the_marks_of_a_page_are_recognized() -> None:
    page = (
        "Save this as\n`a.py`:\n\n```python\npass\n```\n\n<!-- run: true -->\n"
        "<!-- not run: needs root -->\n```console\n$ reboot\n```\n\n"
        "1. Then:\n\n    <!-- needs: kcat -->\n\n    ```console\n    $ kcat\n    ```\n"
    )
    assert blocks(page) == [
        Block("python", "pass\n", file_name="a.py"),
        Block("console", "$ true\n"),
        Block("console", "$ reboot\n", not_run="needs root"),
        Block("console", "$ kcat\n", needs="kcat"),
    ]
    assert list(commands("$ a '{\n  b}' # it's\nout\n")) == [("a '{\n  b}' # it's", ["out"])]
    block = "$ a \\\n  b\nout\n$ cat > f <<'EOF'\nx\nEOF\n$ c\n"
    assert list(commands(block)) == [("a \\\n  b", ["out"]), ("cat > f <<'EOF'\nx\nEOF", []), ("c", [])]
    assert missing(["a ... c", "x  y", "x y", "...", "z"], "x y^C\r\na b c\r\n") == ["x y", "z"]


@pytest.mark.parametrize(
    ("page", "complaint"),
    [
        ("```console\n$ false\n```", "exit code 1"),
        ("```console\n$ true  # exit code 3\n```", "exit code 0"),
        ("```console\n$ echo one\ntwo\n```", "the output lacks"),
        ("```python\nraise SystemExit(4)\n```", "exit code 4"),
        ("```python\nprint(1)  # prints: 2\n```", "the output lacks"),
        ("Save this as `a.py`:\n\n```python\npass\n```", "no command runs a.py"),
    ],
)
def test_a_wrong_page_fails(page: str, complaint: str, tmp_path: Path) -> None:
    with local_cluster(tmp_path / "dev", started=False) as cluster, pytest.raises(AssertionError, match=complaint):
        follow(page, tmp_path, cluster)
