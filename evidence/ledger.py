"""The identity of the code, and the file of results that hold for it."""

from __future__ import annotations

import hashlib
import subprocess
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Literal

import msgspec

from evidence.part import Part

LEDGER: Final = "evidence/ledger.jsonl"
State = Literal["passed", "partial", "skipped", "failed"]


class Refused(Exception):
    """Results cannot be attributed to committed code."""


@dataclass(frozen=True)
class Identity:
    """`files` maps the committed code files to their modes and hashes. `changes` are uncommitted code files."""

    files: dict[str, str]
    commit: str
    changes: tuple[str, ...]

    def digest(self, inputs: tuple[str, ...] = (), words: Iterable[str] = ()) -> str:
        """A hash of `words` and of the files with these path prefixes, or of all files."""
        chosen = [f"{path} {entry}" for path, entry in self.files.items() if path.startswith(inputs or "")]
        return hashlib.sha256("\0".join([*chosen, *words]).encode()).hexdigest()[:16]

    def code_of(self, part: Part) -> str:
        """What a result of this part holds for. Its commands stand in for the plan, which `inputs` leaves out."""
        return self.digest(part.inputs, [word for step in part.steps for word in step.command] if part.inputs else ())

    def require_committed(self) -> None:
        if self.changes:
            raise Refused(f"results hold only for committed code; commit or remove {', '.join(self.changes[:10])}")


def _is_code(path: str) -> bool:
    is_prose = path.endswith(".md") or (path.startswith("docs/") and path.endswith((".png", ".svg")))
    return not path.startswith(LEDGER) and (not is_prose or path.startswith(("logcluster/", "tests/")))


def identify(root: Path) -> Identity:
    def git(*words: str) -> list[str]:
        # In its own session, so that Ctrl-C reaches only the runner.
        done = subprocess.run(
            ["git", *words], cwd=root, capture_output=True, text=True, check=False, start_new_session=True
        )
        if done.returncode:
            raise Refused(f"the full test needs a git checkout: {done.stderr.strip()}")
        return [entry for entry in done.stdout.split("\0") if entry]

    entries = (entry.partition("\t") for entry in git("ls-tree", "-rz", "HEAD"))
    files = {path: entry for entry, _, path in entries if _is_code(path)}
    changed = [entry[3:] for entry in git("status", "--porcelain", "-z", "--no-renames", "--untracked-files=all")]
    return Identity(files, git("rev-parse", "HEAD")[0][:10], tuple(filter(_is_code, changed)))


class Result(msgspec.Struct, frozen=True, omit_defaults=True):
    """One finished attempt at a part; a line of the ledger."""

    code: str
    commit: str
    part: str
    state: State
    seconds: int
    figures: dict[str, int] = {}
    note: str = ""


class Ledger:
    """The results for the current code. Those for other code are ignored, and dropped at the next write."""

    def __init__(self, root: Path, identity: Identity, plan: Sequence[Part]) -> None:
        self.identity = identity
        self._path = root / LEDGER
        try:
            stored = msgspec.json.Decoder(Result).decode_lines(self._path.read_bytes() if self._path.exists() else b"")
        except msgspec.DecodeError as error:
            raise Refused(f"{LEDGER} is damaged ({error}); repair or delete it") from None
        codes = {part.name: identity.code_of(part) for part in plan}
        self.results = [result for result in stored if result.code == codes.get(result.part)]
        self.stale_count = len(stored) - len(self.results)

    def add(self, result: Result) -> None:
        """Record an attempt. A skip adds nothing to an earlier attempt."""
        if result.state == "skipped" and self.latest(result.part):
            return
        self.results.append(result)
        draft = self._path.with_suffix(".jsonl.new")
        draft.write_bytes(msgspec.json.Encoder().encode_lines(self.results))
        draft.replace(self._path)

    def latest(self, part: str) -> Result | None:
        attempts = [result for result in self.results if result.part == part]
        return max(reversed(attempts), key=lambda result: result.state != "skipped", default=None)

    def state(self, part: str) -> str:
        """A `State`, "pending", or "flaky" for a part that has both failed and succeeded with this code."""
        latest = self.latest(part)
        if latest is None:
            return "pending"
        has_failed = any(result.part == part and result.state == "failed" for result in self.results)
        return "flaky" if has_failed and latest.state != "failed" else latest.state
