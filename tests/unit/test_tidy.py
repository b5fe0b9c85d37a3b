"""What linters cannot check: sizes, calls that belong to one adapter, docstrings, dead links in the documentation."""

from __future__ import annotations

import ast
import functools
import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
PACKAGE = ROOT / "logcluster"
GENERATED = PACKAGE / "wire" / "gen"
FILE_LINES_MAX = 600
FUNCTION_LINES_MAX = 70
FOLDER_MODULES_MAX = 40
LONG_FILE_LINES_MAX = 900
LONG_FILES = {
    "broker/controller/driver.py": "one loop orders every change of the active controller",
    "broker/replication/stream.py": "both directions of one replication stream share its credit and state",
    "client/admin/cluster.py": "the public class with the documentation of its methods",
    "client/client.py": "the public class with the documentation of its methods",
    "client/producer.py": "the public class with the documentation of its methods",
    "core/queues/queue_partition.py": "each transition of a record changes the locks, backlog and archiver together",
    "storage/log.py": "append, truncate, roll and flush maintain the same invariants",
    "sync/admin.py": "generated from client/admin/cluster.py",
}
"""Files that are one idea and may exceed the usual limit, each with its reason."""

# What may be touched only in the adapter of its port, and which files those adapters are. Programs at the very rim
# (the command line, the launcher of local clusters) are outside of the simulated world and may use the machine.
RIM = ("cli/", "devcluster", "testing/", "__main__.py")
BANNED: dict[str, tuple[str, ...]] = {
    "time": ("runtime/clock.py", *RIM),
    "random.": ("runtime/entropy.py", *RIM),
    "secrets": (),
    # A type in messages and schemas, and not to draw one.
    "uuid": ("api/kafka/codec/messages.py", "sim/workload/kafka/", "schemas/classes.py", "schemas/derivation.py"),
    "os.urandom": ("runtime/entropy.py",),
    "threading": (
        "runtime/threads.py",
        "runtime/exits.py",
        "runtime/stall_detector.py",
        "storage/first_segment.py",
        *RIM,
    ),
    "concurrent": ("runtime/disk.py", "runtime/threads.py"),
    "os.register_at_fork": ("runtime/forks.py",),
    "multiprocessing": (),
    "subprocess": ("schemas/formats/protoc.py", "sim/campaign.py", *RIM),
    "signal": ("node/program.py", *RIM),
    "socket": ("rpc/", *RIM),
    "asyncio.create_task": ("runtime/scope.py",),
    "asyncio.ensure_future": (),
    "asyncio.gather": (),
    "asyncio.sleep": ("runtime/clock.py", *RIM),
    "asyncio.to_thread": RIM,
    "open": ("storage/posix_filesystem.py", *RIM),
    "datetime.now": RIM,
}
TYPES_ALLOWED = {"random.Random"}


def python_files() -> list[Path]:
    return sorted(path for path in PACKAGE.rglob("*.py") if GENERATED not in path.parents)


def relative(path: Path) -> str:
    return path.relative_to(PACKAGE).as_posix()


FILES = python_files()


@functools.lru_cache(maxsize=1)
def nodes_of(tree: ast.AST) -> list[ast.AST]:
    """Walk a file once for all checks."""
    return list(ast.walk(tree))


def code_lines(function: ast.FunctionDef | ast.AsyncFunctionDef) -> int:
    """The length of a function without its docstring, which for a public method is its reference page."""
    first = function.body[0]
    docstring_lines = first.end_lineno - first.lineno + 1 if ast.get_docstring(function) else 0
    return function.end_lineno - function.lineno + 1 - docstring_lines


def too_long(name: str, text: str, tree: ast.Module) -> list[str]:
    lines_max = LONG_FILE_LINES_MAX if name in LONG_FILES else FILE_LINES_MAX
    found = [f"more than {lines_max} lines: look for a seam"] if text.count("\n") > lines_max else []
    return found + [
        f"{node.name} has {code_lines(node)} lines, more than {FUNCTION_LINES_MAX}"
        for node in nodes_of(tree)
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and code_lines(node) > FUNCTION_LINES_MAX
    ]


@pytest.mark.parametrize("source", ["x = 1\n" * 601, "def f():\n" + "    x = 1\n" * 70], ids=["file", "function"])
def test_planted_length_is_seen(source: str) -> None:
    assert too_long("core/planted.py", source, ast.parse(source))


def names_used(tree: ast.AST) -> Iterator[tuple[int, str]]:
    """Every `a.b` and every called bare name, with its line."""
    for node in nodes_of(tree):
        if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name):
            yield node.lineno, f"{node.value.id}.{node.attr}"
        elif isinstance(node, ast.Call) and isinstance(node.func, ast.Name):
            yield node.lineno, node.func.id


def modules_imported(tree: ast.AST) -> Iterator[tuple[int, str]]:
    for node in nodes_of(tree):
        if isinstance(node, ast.Import):
            yield from ((node.lineno, alias.name) for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            yield node.lineno, node.module


def violations(name: str, tree: ast.AST) -> list[str]:
    found = []
    imported = list(modules_imported(tree))
    used = list(names_used(tree))
    for banned, allowed in BANNED.items():
        if any(name.startswith(prefix) or name == prefix for prefix in allowed):
            continue
        if banned.endswith("."):
            hits = [(line, text) for line, text in used if text.startswith(banned) and text not in TYPES_ALLOWED]
        elif "." in banned or banned == "open":
            hits = [(line, text) for line, text in used if text == banned]
        else:
            hits = [(line, text) for line, text in imported if text.split(".")[0] == banned]
        found.extend(f"line {line}: {text}" for line, text in hits)
    return found


@pytest.mark.parametrize(
    "source",
    [
        "import time",
        "import threading",
        "x = random.random()",
        "open('x')",
        "asyncio.create_task(f())",
        "from concurrent.futures import ThreadPoolExecutor",
        "now = datetime.now()",
    ],
)
def test_a_planted_misuse_is_seen(source: str) -> None:
    assert violations("core/planted.py", ast.parse(source))


def test_no_unfinished_marker_is_left() -> None:
    # Spelled apart so that this file does not find itself.
    marker = re.compile("|".join(("TO" + "DO", "FIX" + "ME", "XX" + "X", "raise Not" + "ImplementedError")))
    found = [
        f"{path.relative_to(ROOT)}:{number}"
        for folder in (PACKAGE, ROOT / "tests", ROOT / "bench", ROOT / "examples")
        for path in sorted(folder.rglob("*.py"))
        if "gen" not in path.parts and "node_modules" not in path.parts
        for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), start=1)
        if marker.search(line)
    ]
    assert not found


def test_names_of_test_modules_are_unique() -> None:
    """pytest cannot collect two modules of the same name."""
    names = Counter(path.name for path in (ROOT / "tests").rglob("test_*.py"))
    assert names and [name for name, count in names.items() if count > 1] == []


def test_no_test_imports_another_test() -> None:
    found = [
        f"{path.relative_to(ROOT)}:{line}: {module}"
        for path in sorted((ROOT / "tests").rglob("*.py"))
        if "test_" in (text := path.read_text(encoding="utf-8"))
        for line, module in enumerate(text.splitlines(), start=1)
        if re.match(r"\s*(from|import) +([\w.]+\.)?test_\w+", module)
    ]
    assert not found, "move what they share to tests/support"


def test_no_folder_is_crowded() -> None:
    folders = Counter(
        path.parent.relative_to(ROOT).as_posix()
        for top in ("logcluster", "chaos", "bench", "tests")
        for path in (ROOT / top).rglob("*.py")
        if not {"gen", "node_modules"} & set(path.parts)
    )
    assert {folder: count for folder, count in folders.items() if count > FOLDER_MODULES_MAX} == {}


RETIRED_MODULES = {
    *("acquaintances", "begun", "census", "endings", "founding", "gathering", "hands", "histories", "keeper"),
    *("letters", "long_work", "pace", "places", "precedents", "questions", "reign", "second_look", "second_loop"),
    *("seldom", "sweeps", "teller", "together", "turn", "turn_appends", "unasked_transactions", "wall", "worked"),
}
RETIRED_CLASSES = {
    *("Acquaintances", "Begun", "Census", "CoordinatorPlace", "Endings", "Hands", "Histories", "Keeper"),
    *("LetterSender", "LongWork", "LoopTurns", "Pace", "Places", "Precedents", "Questions", "QueuePartition", "Reign"),
    *("Room", "SecondLook", "SecondLoop", "Seldom", "Sweeps", "Teller", "TurnAppends", "Worked"),
}
DOCSTRING_POINTER = re.compile(r"\bsee (above|below|the top)\b", re.IGNORECASE)


def dialect(name: str, tree: ast.Module) -> list[str]:
    """Retired names, and docstrings that point elsewhere instead of saying what a class is."""
    found = [name] if Path(name).stem in RETIRED_MODULES or name.startswith(("node_", "config_")) else []
    for node in tree.body:
        if isinstance(node, ast.ClassDef):
            if node.name in RETIRED_CLASSES:
                found.append(node.name)
            if DOCSTRING_POINTER.search((ast.get_docstring(node) or "").partition("\n")[0]):
                found.append(f"the docstring of {node.name}")
    return found


@pytest.mark.parametrize("path", FILES, ids=relative)
def test_module_follows_the_conventions(path: Path) -> None:
    name, text = relative(path), path.read_text(encoding="utf-8")
    tree = ast.parse(text)
    assert ast.get_docstring(tree), "the module has no docstring"
    assert too_long(name, text, tree) == []
    assert violations(name, tree) == [], "only an adapter may touch the outside"
    assert dialect(name, tree) == [], "use standard terms"


@pytest.mark.parametrize(
    ("name", "source"),
    [
        ("core/queues/hands.py", ""),
        ("node_tiering.py", ""),
        ("core/planted.py", "class Reign: ..."),
        ("core/planted.py", "class Locks:\n    'See the top of the file.'"),
    ],
)
def test_planted_dialect_is_seen(name: str, source: str) -> None:
    assert dialect(name, ast.parse(source))


def markdown_files() -> list[Path]:
    return sorted([*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")])


@pytest.mark.parametrize("path", markdown_files(), ids=lambda path: path.relative_to(ROOT).as_posix())
def test_links_of_the_documentation_lead_somewhere(path: Path) -> None:
    targets = re.findall(r"\]\(([^)#\s]+)(?:#[^)]*)?\)", path.read_text(encoding="utf-8"))
    missing = [
        target
        for target in targets
        if not target.startswith(("http://", "https://", "mailto:")) and not (path.parent / target).exists()
    ]
    assert not missing, f"{path.relative_to(ROOT)} links to {missing}"


def test_the_architecture_page_names_files_that_exist() -> None:
    text = (ROOT / "docs" / "ARCHITECTURE.md").read_text(encoding="utf-8")
    named = sorted(set(re.findall(r"`((?:[a-z_]+/)+[a-z_]+\.py)`", text)))
    assert named, "the map names no file"
    missing = [name for name in named if not (PACKAGE / name).exists() and not (ROOT / name).exists()]
    assert not missing
