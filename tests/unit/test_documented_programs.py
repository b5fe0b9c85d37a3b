"""The Python programs in the manual and in `examples/` pass the strictest type check, as a reader's own would."""

from __future__ import annotations

import ast
import builtins
import re
import shutil
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

pytestmark = pytest.mark.medium

ROOT = Path(__file__).resolve().parents[2]
PAGES = [
    ROOT / "README.md",
    *sorted((ROOT / "docs").glob("*.md")),
    *sorted((ROOT / "docs" / "reference").glob("*.md")),
]
PREAMBLE = "import asyncio\nimport signal\nimport logcluster\nimport logcluster.sync\nimport logcluster.testing\n"
GIVEN = {"client": "logcluster.Client"}
"""The names that a fragment may use without defining them, with their types."""


def program_of(block: str) -> str:
    """A block as a complete program. A fragment that awaits at the top level becomes the body of a coroutine."""
    try:
        compile(block, "block", "exec")
    except SyntaxError:
        names = [node for node in ast.walk(ast.parse(block)) if isinstance(node, ast.Name)]
        bound = {node.id for node in names if isinstance(node.ctx, ast.Store)}
        named = (ast.ExceptHandler, ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef, ast.alias)
        bound |= {node.name for node in ast.walk(ast.parse(block)) if isinstance(node, named)}
        given = sorted({node.id for node in names} - bound - set(dir(builtins)) - {"asyncio", "signal", "logcluster"})
        unknown = set(given) - GIVEN.keys()
        assert not unknown, f"a fragment uses undefined names: {unknown}"
        parameters = ", ".join(f"{name}: {GIVEN[name]}" for name in given)
        return f"{PREAMBLE}\nasync def part({parameters}) -> None:\n" + textwrap.indent(block, "    ")
    return block


def programs(folder: Path) -> list[Path]:
    """Every block of the manual in a file of its own, under its own name if another block imports it."""
    found = []
    for page in PAGES:
        text = page.read_text(encoding="utf-8")
        for index, (name, block) in enumerate(re.findall(r"(?:`(\w+)\.py`:\n\n)?```python\n(.*?)```", text, re.DOTALL)):
            if not (name and f"from {name} import" in text):
                name = f"{page.parent.name}_{page.stem}_{index}".lower().replace("-", "_")
            path = folder / f"{name}.py"
            path.write_text(program_of(textwrap.dedent(block)), encoding="utf-8")
            found.append(path)
    return found


def check(paths: list[Path]) -> str:
    """The output of mypy, which is empty if it finds no error."""
    done = subprocess.run(
        [sys.executable, "-m", "mypy", "--strict", "--no-error-summary", *paths],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    return done.stdout + done.stderr


@pytest.mark.timeout(600)
def test_documented_programs_are_well_typed(tmp_path: Path) -> None:
    paths = programs(tmp_path)
    assert len(paths) >= 5
    # Its modules import each other by their plain names.
    application = [Path(shutil.copy(path, tmp_path)) for path in (ROOT / "examples" / "fastapi_shop").glob("*.py")]
    assert check([*paths, *sorted((ROOT / "examples").glob("*.py")), *application]) == ""


BLOCKING = """
import logcluster
import logcluster.sync

with logcluster.sync.connect() as client:
    with client.producer() as producer:
        reveal_type(producer.send("orders", b"1").offset)
        producer.sned("orders", b"1")
    with client.consumer("orders", group="billing") as member:
        reveal_type(member.commit())
    with client.consumer("orders", start="earliest", until="end") as consumer:
        reveal_type([record.value for record in consumer])
        consumer.commit()
    reveal_type(client.admin.groups.lag("billing")[0].partition)
    with client.queue("jobs", group="workers") as queue:
        reveal_type([delivery.offset for delivery in queue])
        queue.ack([queue.read(1)[0].offset])
client.consumer("orders", group="billing", until="end")
raise logcluster.BrokerNotAvailable("no")
"""


@pytest.mark.timeout(600)
def test_type_checkers_know_the_blocking_client_and_see_what_is_misspelt(tmp_path: Path) -> None:
    path = tmp_path / "program.py"
    path.write_text(BLOCKING, encoding="utf-8")
    said = [line.partition(": ")[2] for line in check([path]).splitlines() if "Possible overload" not in line]
    expected = [
        'note: Revealed type is "int"',
        'error: "BlockingProducer[bytes | None, bytes]" has no attribute "sned"',
        'note: Revealed type is "dict[tuple[str, int',
        'note: Revealed type is "list[bytes | None]"',
        'error: "BlockingConsumer[bytes | None, bytes]" has no attribute "commit"',
        'note: Revealed type is "int',
        'note: Revealed type is "list[int]"',
        'error: List item 0 has incompatible type "int"; expected "BlockingDelivery',
        "error: No overload variant",
    ]
    assert [line[: len(start)] for line, start in zip(said, expected, strict=False)] == expected
    assert not any("BrokerNotAvailable" in line for line in said)
