"""Checks the conventions of the source and the manual that ruff and mypy cannot: `python scripts/conventions.py`.

Prints each violation as `path:line: message`, and exits with 1 if there is any. The package is only read, so rules
that must import it are tests.
"""

from __future__ import annotations

import ast
import gc
import io
import re
import subprocess
import sys
import tokenize
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import cached_property
from graphlib import CycleError, TopologicalSorter
from pathlib import Path
from typing import Final, NamedTuple, TypeAlias

from scripts.reference._event_calls import LEVELS, is_get_logger, logger_areas, logging_calls

ROOT: Final = Path(__file__).resolve().parents[1]
PACKAGE: Final = "logcluster/"
GENERATED: Final = "; do not edit."
LONG_FILE_LINES: Final = 600
LONG_FILES_SHOWN: Final = 3

Findings: TypeAlias = Iterator[tuple[int, str]]
"""The line and the message of each violation in one file."""


class Violation(NamedTuple):
    """A place that breaks a rule."""

    path: str
    line: int
    message: str

    def __str__(self) -> str:
        return f"{self.path}:{self.line}: {self.message}"


class Repository:
    """The files that are or will be committed, without generated ones, and what they may refer to."""

    def __init__(self, root: Path) -> None:
        command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        listed = subprocess.run(command, cwd=root, capture_output=True, text=True, check=True).stdout.split("\0")
        self.root = root.resolve()
        self.names = sorted(name for name in set(listed) if "/gen/" not in name and (root / name).is_file())
        self._anchors: dict[Path, set[str]] = {}

    def anchors(self, page: Path) -> set[str]:
        """The anchors that GitHub makes of a page's headings."""
        if page not in self._anchors:
            made: list[str] = []
            text = CODE_BLOCK.sub("", page.read_text(encoding="utf-8"))
            for title in re.findall(r"^#+ +(.*?)\s*$", text, re.MULTILINE):
                slug = re.sub(r"[^\w\- ]", "", re.sub(r"\]\([^)]*\)", "", title).lower()).replace(" ", "-")
                made.append(f"{slug}-{made.count(slug)}" if slug in made else slug)
            self._anchors[page] = set(made)
        return self._anchors[page]

    @cached_property
    def promises(self) -> set[str]:
        """The numbers of the guarantees."""
        text = (self.root / "docs" / "promises.md").read_text(encoding="utf-8")
        return set(re.findall(r"^## (P\d+) ", text, re.MULTILINE))

    @cached_property
    def decisions(self) -> set[int]:
        """The numbers of the decision records."""
        return {int(path.name[:4]) for path in (self.root / "docs" / "adr").glob("*.md")}

    @cached_property
    def test_modules(self) -> Counter[str]:
        """How many test modules have each file name."""
        return Counter(Path(name).name for name in self.names if TEST_MODULE.fullmatch(name))

    @cached_property
    def linked_pages(self) -> set[Path]:
        """The pages to which links lead from the README. A link to a folder leads to all its pages."""
        unseen = {self.root / name for name in self.names if name.endswith(".md")}
        found = {self.root / "README.md"}
        waiting = list(found)
        while waiting:
            page = waiting.pop()
            for target in LINK.findall(without_code(page.read_text(encoding="utf-8"))):
                path = (page.parent / target.partition("#")[0]).resolve()
                reached = {path} & unseen if path.suffix == ".md" else {one for one in unseen if one.parent == path}
                unseen -= reached
                found |= reached
                waiting += reached
        return found


class File:
    """One file, which is read and parsed at most once for all rules."""

    def __init__(self, repository: Repository, name: str) -> None:
        self.repository = repository
        self.name = name
        self.path = repository.root / name
        self.module = name.removeprefix(PACKAGE)

    @cached_property
    def text(self) -> str:
        """The content."""
        return self.path.read_text(encoding="utf-8")

    @cached_property
    def tree(self) -> ast.Module:
        """The syntax tree of a Python file."""
        return ast.parse(self.text, self.name)

    @cached_property
    def nodes(self) -> list[ast.AST]:
        """All nodes of the syntax tree."""
        return list(ast.walk(self.tree))

    @cached_property
    def prose(self) -> list[tuple[int, str]]:
        """The texts that may cite something, each with its first line. In Python, those are comments and strings."""
        if self.name.endswith(".md"):
            return [(1, without_code(self.text))]
        if not self.name.endswith(".py"):
            return [(1, self.text)]
        if ".md" not in self.text and not PROMISE.search(self.text):
            return []  # most files, and tokenizing is slow
        return [
            (token.start[0], token.string)
            for token in tokenize.generate_tokens(io.StringIO(self.text).readline)
            if token.type in (tokenize.COMMENT, tokenize.STRING) or "FSTRING" in tokenize.tok_name[token.type]
        ]


def matches(pattern: re.Pattern[str], *texts: tuple[int, str]) -> Iterator[tuple[int, re.Match[str]]]:
    """Each match with its line, in texts that are given with their first lines."""
    for first_line, text in texts:
        for match in pattern.finditer(text):
            yield first_line + text.count("\n", 0, match.start()), match


# Modules of the package

RIM: Final = ("cli/", "logcluster_sim/cli/", "testing/", "__main__.py")
"""Programs that run outside the simulator, and so may use the machine directly."""
ADAPTERS: Final[dict[str, tuple[str, ...]]] = {
    "time": ("runtime/clock.py", *RIM),
    "random.": ("runtime/entropy.py", *RIM),
    "secrets": (),
    # As a type in messages and schemas, and not to draw one.
    "uuid": ("protocols/kafka/codec/", "logcluster_sim/workload/kafka/", "schemas/"),
    "os.urandom": ("runtime/entropy.py",),
    "threading": (
        "runtime/threads.py",
        "runtime/exits.py",
        "runtime/stall_detector.py",
        "storage/file_cache.py",
        "storage/first_segment.py",
        "storage/journal/writer.py",
        "storage/log_files.py",
        "storage/log_flush.py",
        *RIM,
    ),
    "concurrent": ("runtime/disk.py", "runtime/threads.py"),
    "os.register_at_fork": ("runtime/forks.py",),
    "multiprocessing": (),
    "subprocess": ("schemas/formats/protoc.py", "logcluster_sim/campaign.py", *RIM),
    "signal": ("logcluster_sim/watchdog.py", *RIM),
    "socket": ("rpc/", *RIM),
    "asyncio.create_task": ("runtime/scope.py",),
    "asyncio.ensure_future": (),
    "asyncio.gather": (),
    "asyncio.sleep": ("runtime/clock.py", *RIM),
    "asyncio.to_thread": RIM,
    "open(": ("storage/posix_filesystem.py", *RIM),
    "datetime.now": RIM,
}
"""The modules that may import `name`, use `name.attribute` or any attribute of `name.`, or call `name(`."""
TYPES_ALLOWED: Final = {"random.Random"}
DOCSTRING_POINTER: Final = re.compile(r"\bsee (above|below|the top)\b", re.IGNORECASE)
ON_EVERY_LINE: Final = {"timestamp", "level", "node", "area", "event", "exception"}
SNAKE_CASE: Final = re.compile(r"[a-z][a-z0-9]*(_[a-z0-9]+)*")
PLAIN_LOGGING: Final = (
    "client/",
    "apps/",
    "cli/client_advice.py",
    "cli/worker/",
    "worker.py",
    "logcluster_sim/",
    "runtime/logs.py",
    "runtime/event_log.py",
)
"""The client library and its applications, and code that filters, parses or creates log records."""
LOG_READS: Final = {"offset_for_timestamp", "newest_timestamp", "may_concern", "read_tail"}
DIRECT_OUTPUT: Final = re.compile(r"typer\.s?echo\(|(?<![\w.])print\(|sys\.std(out|err)\.write\(")
LOCAL_ONLY: Final = ("cli/dev", "testing/devcluster/", "cli/root.py")
ACCEPTED: Final = re.compile(r"(?i)\baccepts? (?:the|several|queue) \w+|(?:is|are) (?:still )?accepted")
ERROR_NAME: Final = r"[\w.]*(error|failure|refusal|cause|exception)_*"
ERROR_TEXT: Final = re.compile(
    rf"({ERROR_NAME}\.(message|strerror|details\(\)|args\[0\])|(str|repr|safe_text)\({ERROR_NAME}\))"
    r"(\.lower\(\)| or '')?"
)
TEXT_READERS: Final = {
    "protocols/sqs/listener/aws/codecs.py": "msgspec",
    "apps/apply/toml_reader.py": "tomllib",
    "client/handlers.py": "asyncio",
    "codecs/pydantic_codec.py": "pydantic",
    "objects/bucket.py": "obstore",
    "schemas/formats/json_graph.py": "jsonschema-rs",
    "storage/rocks_recovery.py": "rocksdict",
}
"""The modules that may search the messages of other software, which offers nothing better."""


def docstrings(file: File) -> Findings:
    """A module has a docstring, and that of a class says what the class is."""
    if not ast.get_docstring(file.tree):
        yield 1, "the module has no docstring"
    for node in file.tree.body:
        if isinstance(node, ast.ClassDef):
            summary = (ast.get_docstring(node) or "").partition("\n")[0]
            if DOCSTRING_POINTER.search(summary):
                yield node.lineno, f"the docstring of {node.name} points elsewhere; say what the class is"


def adapters(file: File) -> Findings:
    """Only adapters touch the machine, so that a whole node can run in the simulator."""
    for line, key in _uses(file):
        if key in ADAPTERS and not file.module.startswith(ADAPTERS[key]):
            yield line, f"only an adapter may use {key.rstrip('.(')}"


def _uses(file: File) -> Iterator[tuple[int, str]]:
    """What a file imports, uses and calls, spelled like the keys of `ADAPTERS`."""
    for node in file.nodes:
        if isinstance(node, ast.Attribute):
            if isinstance(node.value, ast.Name) and (name := f"{node.value.id}.{node.attr}") not in TYPES_ALLOWED:
                yield node.lineno, name
                yield node.lineno, f"{node.value.id}."
        elif isinstance(node, ast.Call):
            if isinstance(node.func, ast.Name):
                yield node.lineno, f"{node.func.id}("
        elif isinstance(node, ast.Import):
            yield from ((node.lineno, alias.name.partition(".")[0]) for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            yield node.lineno, node.module.partition(".")[0]


def loggers(file: File) -> Findings:
    """Events are logged by direct calls of a module's logger, from which their reference is generated."""
    if "get_logger" not in file.text and "getLogger" not in file.text:
        return
    assigned = {node.value for node in file.tree.body if isinstance(node, ast.Assign)}
    names = logger_areas(file.tree)
    called = {node.func for node in file.nodes if isinstance(node, ast.Call)}
    for node in file.nodes:
        if is_get_logger(node) and node not in assigned and file.module != "runtime/event_log.py":
            yield node.lineno, "assign the result of get_logger to a name of the module"
        elif isinstance(node, ast.Attribute):
            if node.attr == "getLogger" and not file.module.startswith(PLAIN_LOGGING):
                yield node.lineno, "use get_logger, not a logger of the standard library"
            if node.attr in LEVELS and getattr(node.value, "id", "") in names and node not in called:
                yield node.lineno, "a logger's method is passed on, which hides the name of the event"


def events(file: File) -> Findings:
    """An event has a literal snake_case name and literal fields, so that grep finds it."""
    for _, _, call in logging_calls(file.tree):
        match call.args:
            case [ast.Constant(value=str(name))]:
                if not SNAKE_CASE.fullmatch(name):
                    yield call.lineno, f"the event {name!r} is not snake_case"
            case _:
                yield call.lineno, "the only positional argument must be the literal name of an event"
        for keyword in call.keywords:
            if keyword.arg is None:
                yield call.lineno, "** hides the fields of an event"
            elif keyword.arg in ON_EVERY_LINE:
                yield call.lineno, f"every log line already has the field {keyword.arg}"


def log_reads(file: File) -> Findings:
    """Outside `broker/replication`, a broker reads logs only through `replication.reads`."""
    if not file.module.startswith("broker/") or file.module.rpartition("/")[0] == "broker/replication":
        return
    message = "read logs through logcluster.broker.replication.reads"
    for node in file.nodes:
        match node:
            case ast.Attribute(attr=name) if name in LOG_READS:
                yield node.lineno, message
            case ast.Attribute(attr="read") if ast.unparse(node).endswith("log.read"):
                yield node.lineno, message
            # Other objects also have `read`, but only a log's takes `end_offset`.
            case ast.Call(func=ast.Attribute(attr="read")) if any(one.arg == "end_offset" for one in node.keywords):
                yield node.lineno, message


def output(file: File) -> Findings:
    """Commands print only through the module that escapes control characters."""
    if file.module.startswith(("cli/", "logcluster_sim/cli/", "apps/overview/")) and file.module != "cli/terminal.py":
        for line, _ in matches(DIRECT_OUTPUT, (1, file.text)):
            yield line, "print with logcluster.cli.terminal.echo, with one argument per line"


def advice(file: File) -> Findings:
    """Advice must be usable where it is shown, which may be a pod or a production machine."""
    if file.module.startswith(LOCAL_ONLY) or not ("dev " in file.text or "ulimit" in file.text):
        return
    skipped = {node.value for node in file.nodes if isinstance(node, ast.Expr)}
    skipped |= {part for node in file.nodes if isinstance(node, ast.JoinedStr) for part in node.values}
    for node in file.nodes:
        if isinstance(node, ast.Constant | ast.JoinedStr) and node not in skipped:
            text = ast.unparse(node)
            if re.search(r"(logcluster |`)dev [a-z]", text):
                yield node.lineno, "only dev commands may recommend dev commands"
            # `ulimit` changes only the current shell. That suits a command's own limit, but not a node's.
            is_about_a_node = "ulimit" in text and file.module != "cli/failures.py"
            if is_about_a_node and not ("LimitNOFILE" in text and "container" in text):
                yield node.lineno, "advice about ulimit must also cover LimitNOFILE and containers"


def api_terms(file: File) -> Findings:
    """The API says that records are acknowledged. The blocking client has a copy of each of its docstrings."""
    if file.module.startswith("sync/") and GENERATED in file.text:
        for line, match in matches(ACCEPTED, (1, file.text)):
            yield line, f"{match[0]!r}: records are acknowledged, not accepted"


def error_texts(file: File) -> Findings:
    """Nothing searches the message of an error, so that rewording it cannot change behaviour."""
    if file.module in TEXT_READERS:
        return
    for node in file.nodes:
        match node:
            case (
                ast.Compare(ops=[ast.In() | ast.NotIn()], comparators=[text])
                | ast.Compare(left=text, ops=[ast.Eq() | ast.NotEq()], comparators=[ast.Constant(value=str())])
                | ast.Call(func=ast.Attribute(value=text, attr="startswith" | "endswith" | "find"))
                | ast.Call(func=ast.Attribute(attr="search" | "match" | "fullmatch"), args=[*_, text])
            ) if ERROR_TEXT.fullmatch(ast.unparse(text)):
                yield node.lineno, "decide by the type or the facts of an error, not by its message"


# Imports between the modules of the package

CIRCLE_MARK: Final = "# import circle: "
"""With a reason, on the line above an import, it accepts the circles that this import closes."""
PUBLIC_NAMES: Final = f"{PACKAGE}__init__.py"
"""It imports each name only when that is first used."""


class Import(NamedTuple):
    """An import statement. `target` is the dotted name of a module, or of a name in one."""

    path: str
    line: int
    target: str
    is_marked: bool


def imports_of(file: File) -> list[Import]:
    """All imports of a hand-written module of the package, also those in functions and under `TYPE_CHECKING`."""
    if not re.fullmatch(rf"{PACKAGE}.*\.py", file.name) or file.name == PUBLIC_NAMES:
        return []
    lines = ["", *file.text.splitlines()]
    if GENERATED in "".join(lines[:2]):
        return []
    found = []
    for node in file.nodes:
        if isinstance(node, ast.Import | ast.ImportFrom):
            prefix = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
            is_marked = lines[node.lineno - 1].lstrip().startswith(CIRCLE_MARK)
            found += [Import(file.name, node.lineno, prefix + alias.name, is_marked) for alias in node.names]
    return found


def circles(imports: Sequence[Import]) -> Iterator[Violation]:
    """No module imports itself through others, except by a marked import, and every mark is needed."""
    paths = {one.path.removesuffix(".py").removesuffix("/__init__").replace("/", "."): one.path for one in imports}
    edges = [
        (one, path)
        for one in imports
        if (path := paths.get(one.target) or paths.get(one.target.rpartition(".")[0])) and path != one.path
    ]
    unmarked: defaultdict[str, dict[str, int]] = defaultdict(dict)
    every: defaultdict[str, set[str]] = defaultdict(set)
    for one, path in edges:
        every[one.path].add(path)
        if not one.is_marked:
            unmarked[one.path][path] = one.line
    while True:
        try:
            TopologicalSorter(unmarked).prepare()
            break
        except CycleError as error:
            circle = error.args[1][::-1]
            line = unmarked[circle[0]].pop(circle[1])
            yield Violation(circle[0], line, f"import circle: {' -> '.join(circle)}")
    for one, path in edges:
        if one.is_marked and one.path not in _reached(every, path):
            yield Violation(one.path, one.line, "this import closes no circle; remove its mark")


def _reached(graph: defaultdict[str, set[str]], start: str) -> set[str]:
    found, waiting = {start}, [start]
    while waiting:
        new = graph[waiting.pop()] - found
        found |= new
        waiting += new
    return found


# All Python files

# Spelled apart, so that this file does not find itself.
UNFINISHED: Final = re.compile("|".join(("TO" + "DO", "FIX" + "ME", "XX" + "X", "raise Not" + "ImplementedError")))
TEST_MODULE: Final = re.compile(r"tests/(.*/)?test_[^/]*\.py")
TEST_IMPORT: Final = re.compile(r"^[ \t]*(from|import) +([\w.]+\.)?test_\w+", re.MULTILINE)


def unfinished(file: File) -> Findings:
    """No work is marked as left for later."""
    for line, match in matches(UNFINISHED, (1, file.text)):
        yield line, f"unfinished work: {match[0]}"


def separate_tests(file: File) -> Findings:
    """Test modules have unique names, which pytest needs, and nothing imports them."""
    if TEST_MODULE.fullmatch(file.name) and file.repository.test_modules[file.path.name] > 1:
        yield 1, "another test module has the same name"
    for line, _ in matches(TEST_IMPORT, (1, file.text)):
        yield line, "a test module is imported; move what is shared to tests/support"


# References to pages, headings, decisions and guarantees

CODE_BLOCK: Final = re.compile(r"^( *)```.*?^\1```", re.DOTALL | re.MULTILINE)
LINK: Final = re.compile(r"\]\(([^)\s]+)\)")
PAGE: Final = re.compile(r"(?<![\w/.-])((?:[\w-]+/)*[\w-]+\.md)(?:#([\w-]+))?")
PROMISE: Final = re.compile(r"\bP\d+\b")
DECISION: Final = re.compile(r"\bADR[ -]?(\d+)")
SOURCE_FILE: Final = re.compile(r"`((?:[a-z_]+/)+[a-z_]+\.py)`")
WRITTEN_BY_COMMANDS: Final = {
    "ablations.md",
    "changelog.md",
    "docs/guide.md",
    "guide.md",
    "results.md",
    "spread.md",
    "table.md",
}
"""Names that examples, tests and the site give to files they write."""
ELSEWHERE: Final = {"doc/keepalive.md"}
"""Pages of other projects."""


def without_code(text: str) -> str:
    """A page without its code, which has no links and cites nothing. Lines keep their numbers."""
    return re.sub(r"`[^`\n]*`", "", CODE_BLOCK.sub(lambda block: "\n" * block[0].count("\n"), text))


def links(file: File) -> Findings:
    """Links within the repository lead to a file and a heading, and some link leads to every page."""
    if file.path not in file.repository.linked_pages:
        yield 1, "no links lead from the README to this page"
    for line, match in matches(LINK, *file.prose):
        if not re.match(r"[a-z]+:", match[1]):
            name, _, anchor = match[1].partition("#")
            path = (file.path.parent / name).resolve() if name else file.path
            if not path.exists():
                yield line, f"there is no {name}"
            elif anchor and anchor not in file.repository.anchors(path):
                yield line, f"{path.name} has no heading #{anchor}"


def named_pages(file: File) -> Findings:
    """The pages that code names exist. Their folder in the manual may be left out."""
    root = file.repository.root
    for line, match in matches(PAGE, *((line, text) for line, text in file.prose if ".md" in text)):
        name, anchor = match.groups()
        if name not in WRITTEN_BY_COMMANDS | ELSEWHERE:
            places = (root / name, root / "docs" / name, *sorted(root.glob(f"docs/*/{name}")))
            if (page := next((path for path in places if path.exists()), None)) is None:
                yield line, f"there is no {name}"
            elif anchor and anchor not in file.repository.anchors(page):
                yield line, f"{name} has no heading #{anchor}"


def citations(file: File) -> Findings:
    """The decision records and guarantees that a file cites exist."""
    if "ADR" in file.text:
        for line, match in matches(DECISION, (1, file.text)):
            if int(match[1]) not in file.repository.decisions:
                yield line, f"there is no {match[0]}"
    for line, match in matches(PROMISE, *file.prose):
        if match[0] not in file.repository.promises:
            yield line, f"there is no guarantee {match[0]}"


def named_files(file: File) -> Findings:
    """The source files that a page names exist, in the package or from the root."""
    for line, match in matches(SOURCE_FILE, (1, file.text)):
        if not any((file.repository.root / folder / match[1]).exists() for folder in (PACKAGE, "")):
            yield line, f"there is no {match[1]}"


NOT_PLANTED: Final = r"(?!tests/unit/test_conventions\.py)"
RULES: Final[dict[str, tuple[Callable[[File], Findings], ...]]] = {
    r"logcluster(_sim)?/.*\.py": (
        docstrings,
        adapters,
        loggers,
        events,
        log_reads,
        output,
        advice,
        api_terms,
        error_texts,
    ),
    NOT_PLANTED + r".*\.py": (unfinished,),
    r"tests/.*\.py": (separate_tests,),
    r".*\.md": (links,),
    NOT_PLANTED + r"(.*\.(py|proto|toml|yaml|sh)|(scripts|deploy)/.*(?<!\.md))": (named_pages,),
    NOT_PLANTED + r".*\.(py|proto|md)": (citations,),
    r"docs/ARCHITECTURE\.md": (named_files,),
}
"""The rules for the files whose paths match each pattern."""


def check(repository: Repository) -> list[Violation]:
    """All violations, ordered by file and line."""
    found: set[Violation] = set()
    imports: list[Import] = []
    for name in repository.names:
        file = File(repository, name)
        for rule in (rule for pattern, rules in RULES.items() if re.fullmatch(pattern, name) for rule in rules):
            try:
                found.update(Violation(name, line, message) for line, message in rule(file))
            except (SyntaxError, ValueError, tokenize.TokenError) as error:
                found.add(Violation(name, getattr(error, "lineno", None) or 1, f"cannot be checked: {error}"))
        with suppress(SyntaxError, ValueError):  # reported above
            imports += imports_of(file)
    return sorted({*found, *circles(imports)})


def long_modules(repository: Repository) -> list[str]:
    """The longest modules of the package. Length is a reason to look at one, and never a violation."""
    names = [name for name in repository.names if name.startswith(PACKAGE) and name.endswith(".py")]
    lengths = Counter({name: (repository.root / name).read_bytes().count(b"\n") for name in names})
    return [f"{name} ({lines})" for name, lines in lengths.most_common(LONG_FILES_SHOWN) if lines > LONG_FILE_LINES]


def main(root: Path = ROOT) -> int:
    """Print the violations and return the exit code."""
    repository = Repository(root)
    violations = check(repository)
    for violation in violations:
        print(violation)
    if longest := long_modules(repository):
        print(f"note: the longest modules, in lines: {', '.join(longest)}", file=sys.stderr)
    return 1 if violations else 0


if __name__ == "__main__":
    gc.disable()  # syntax trees have no cycles, and scanning them takes a large part of the time
    sys.exit(main())
