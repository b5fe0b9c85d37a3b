"""The manual shows the files in examples/orders, which the end-to-end tests build and run."""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
EXAMPLES = ROOT / "examples/orders"
FOLDERS = {"go": "go", "ts": "typescript", "java": "java", "python": "python", "text": "."}


def test_the_guide_shows_the_example_files():
    page = (ROOT / "docs/languages.md").read_text()
    shown = re.findall(r"as `(\S+)`:\n\n```(\w+)\n(.*?)```", page, re.DOTALL)
    assert {language for _, language, _ in shown} == FOLDERS.keys()
    for name, language, code in shown:
        assert code == (EXAMPLES / FOLDERS[language] / name).read_text(), name
