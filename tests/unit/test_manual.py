"""The API reference is complete."""

import re
from pathlib import Path

import logcluster
import logcluster.sync
import logcluster.testing
import logcluster.tracing
import logcluster.worker

DOCS = Path(__file__).resolve().parents[2] / "docs"
INTERNAL = {"logcluster.sync.Blocking", "logcluster.sync.LoopThread"}


def test_the_api_reference_has_every_exported_name_once():
    exported = {f"logcluster.{name}" for name in logcluster._NAMES}
    for module in (logcluster.sync, logcluster.testing, logcluster.tracing, logcluster.worker):
        exported |= {module.__name__, *(f"{module.__name__}.{name}" for name in module.__all__)}
    pages = [page.read_text(encoding="utf-8") for page in (DOCS / "reference" / "python").glob("*.md")]

    assert sorted(re.findall(r"^::: (\S+)", "\n".join(pages), re.MULTILINE)) == sorted(exported - INTERNAL)
