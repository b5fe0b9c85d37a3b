"""Writes the classes of the blocking client from the source of the asynchronous one; run by `scripts/generate-sync`.

Each public method is taken over with its signature, decorators and description; what it does is one line. Imports
follow from the names that signatures use.
"""

from __future__ import annotations

import ast
import builtins
import copy
import re
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]


@dataclass(frozen=True)
class Target:
    """An asynchronous class, and what its blocking one is built on."""

    module: str
    name: str
    base: str = "logcluster.sync.blocking.BlockingContext"
    internal: frozenset[str] = frozenset()
    """Methods that other parts of the client call; users are not offered them."""
    beside: str = ""
    """The class whose module it shares, because each names the other."""

    @property
    def file(self) -> str:
        """Name of the module in `logcluster.sync`."""
        return re.sub(r"(?<=[a-z])(?=[A-Z])", "_", self.beside or self.name).lower()


TARGETS = (
    Target("logcluster.client.client", "Client"),
    Target("logcluster.client.producer", "Producer"),
    Target(
        "logcluster.client.transactions.transaction",
        "Transaction",
        base="logcluster.sync.producer.BlockingProducer",
        internal=frozenset({"settle"}),
        beside="Producer",
    ),
    Target("logcluster.client.transactions.prepared", "PreparedTransaction", base="logcluster.sync.blocking.Blocking"),
    Target("logcluster.client.transactions.check_back", "CheckBack"),
    Target(
        "logcluster.client.consumer",
        "Consumer",
        base="logcluster.sync.reading.BlockingReader",
        internal=frozenset({"take_loop", "seen", "take_batch", "give_back", "is_at"}),
    ),
    Target(
        "logcluster.client.group.consumer",
        "GroupConsumer",
        base="logcluster.sync.consumer.BlockingConsumer",
    ),
    Target(
        "logcluster.client.queue.queue",
        "Queue",
        base="logcluster.sync.delivering.BlockingDeliveries",
        internal=frozenset(
            {"take", "take_batch", "take_from_thread", "give_back", "check_transactional"}
            | {"settle", "intend", "succeeded", "aborting", "failed", "ended"}
        ),
    ),
    Target(
        "logcluster.client.queue.delivery",
        "Delivery",
        base="logcluster.sync.delivering.BlockingRecord",
        beside="Queue",
    ),
    Target("logcluster.client.dead_letters", "DeadLetters", base="logcluster.sync.blocking.Blocking"),
    Target("logcluster.client.admin.cluster", "Admin", base="logcluster.sync.blocking.Blocking"),
    Target("logcluster.client.admin.groups", "GroupAdmin", base="logcluster.sync.blocking.Blocking"),
    Target("logcluster.client.admin.queues", "QueueAdmin", base="logcluster.sync.blocking.Blocking"),
    Target("logcluster.client.admin.schedules", "ScheduleAdmin", base="logcluster.sync.blocking.Blocking"),
    Target("logcluster.client.admin.transactions", "TransactionAdmin", base="logcluster.sync.blocking.Blocking"),
)
BLOCKING = {target.name: f"logcluster.sync.{target.file}.Blocking{target.name}" for target in TARGETS} | {
    "RecordFuture": "logcluster.sync.blocking.BlockingFuture"
}
ITERATORS = {"Resumable", "AsyncIterator", "AsyncGenerator"}
WORDS = (
    (
        "asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, consumer.stop)",
        "signal.signal(signal.SIGTERM, lambda *_: consumer.stop())",
    ),
    ("async with", "with"),
    ("async for", "for"),
    ("await consumer.", "consumer."),
    ("await work(", "work("),
    ("future, awaited now", "future, asked now"),
    ("logcluster.connect", "logcluster.sync.connect"),
    ("Cancellation: of `anext`: ", "Ctrl-C: "),
    ("Cancellation:", "Ctrl-C:"),
)
HEADER = """\"\"\"The blocking {names}, written by `scripts/generate-sync`; never edited.\"\"\"

from __future__ import annotations

"""


class Source:
    """A module of the asynchronous client."""

    def __init__(self, module: str) -> None:
        self.module = module
        path = ROOT / (module.replace(".", "/") + ".py")
        self.tree = ast.parse(path.read_text(encoding="utf-8"))
        self.imports = dict(self._imports())

    def _imports(self) -> Iterator[tuple[str, str]]:
        """By name, the statement that brings it."""
        for node in ast.walk(self.tree):
            if isinstance(node, ast.Import):
                for alias in node.names:
                    yield alias.asname or alias.name.split(".")[0], f"import {alias.name}"
            elif isinstance(node, ast.ImportFrom):
                for alias in node.names:
                    yield alias.asname or alias.name, f"from {node.module} import {ast.unparse(alias)}"
        for node in self.tree.body:
            names = [target.id for target in getattr(node, "targets", ()) if isinstance(target, ast.Name)]
            if isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Name):
                names = [node.target.id]
            if isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
                names = [node.name]
            yield from ((name, f"from {self.module} import {name}") for name in names)

    def find(self, name: str) -> ast.ClassDef | ast.FunctionDef:
        """A class or function of the module."""
        found = next(node for node in self.tree.body if getattr(node, "name", None) == name)
        assert isinstance(found, ast.ClassDef | ast.FunctionDef)
        return found


class Writer:
    """Collects the text of one module, and the imports that it needs."""

    def __init__(self, source: Source, *, home: str) -> None:
        self._source = source
        self._home = home
        self._imports: set[str] = set()
        self.lines: list[str] = []

    def use(self, path: str) -> str:
        """Import something by its full name; returns the short one."""
        module, _, name = path.rpartition(".")
        if module != self._home:
            self._imports.add(f"from {module} import {name}")
        return name

    def text(self, node: ast.AST | None) -> str:
        """An expression of a signature, with everything it names imported."""
        if node is None:
            return "None"
        for part in ast.walk(node):
            if isinstance(part, ast.Name) and part.id in self._source.imports:
                self._imports.add(self._source.imports[part.id])
            elif isinstance(part, ast.Name) and not part.id.startswith("Blocking"):
                assert hasattr(builtins, part.id), f"{self._source.module}: where does {part.id} come from?"
        return ast.unparse(node)

    @property
    def imports(self) -> set[str]:
        """All statements that bring what was written."""
        return self._imports

    # Functions.

    def function(self, node: ast.FunctionDef | ast.AsyncFunctionDef, *, call: str, indent: str) -> None:
        """A function that blocks where `node` is awaited.

        Args:
            call: how the asynchronous one is reached, up to its name.
        """
        node = as_async(node)
        decorators = [self.text(decorator) for decorator in node.decorator_list]
        self.lines += [f"{indent}@{decorator}" for decorator in decorators]
        returned, expression = self._result(node, call + node.name, is_property="property" in decorators)
        self.lines.append(f"{indent}def {node.name}({self._parameters(node.args)}) -> {returned}:")
        inner = indent + "    "
        docstring = ast.get_docstring(node, clean=False)
        if docstring is not None:
            self.lines.append(f'{inner}"""{blocking_words(docstring)}"""')
        if "overload" in decorators:
            expression = "..."
        elif returned not in {"None", "NoReturn"}:
            expression = f"return {expression}"
        self.lines.append(inner + expression)
        self.lines.append("")

    def _parameters(self, arguments: ast.arguments) -> str:
        arguments = copy.deepcopy(arguments)
        for part in ast.walk(arguments):
            if isinstance(part, ast.arg) and part.annotation is not None:
                for name in blocking_names(part):
                    name.id = self.use(BLOCKING[name.id])
                self.text(part.annotation)
        for default in (*arguments.defaults, *arguments.kw_defaults):
            self.text(default)
        return re.sub(r"\b(\d+)000\b", r"\1_000", ast.unparse(arguments))

    def _result(self, node: ast.FunctionDef | ast.AsyncFunctionDef, path: str, *, is_property: bool) -> tuple[str, str]:
        """The type of what comes back, and the expression that gives it."""
        returns = node.returns
        expression = path if is_property else f"{path}({passed_on(node.args)})"
        if "behind(" in expression:
            self.use("logcluster.sync.blocking.behind")
        if isinstance(returns, ast.Subscript) and getattr(returns.value, "id", "") in ITERATORS:
            item = returns.slice.elts[0] if isinstance(returns.slice, ast.Tuple) else returns.slice
            self.use("collections.abc.Iterator")
            expression = f"self._iterate({later(path, expression)})"
            if self._blocks(item):
                expression = f"map({self.use('logcluster.sync.blocking.in_front')}, {expression})"
            return f"Iterator[{self.text(item)}]", expression
        if isinstance(returns, ast.Name) and returns.id == "NoReturn":
            return self.text(returns), expression
        if isinstance(node, ast.AsyncFunctionDef):
            expression = f"self._wait({expression})"
        elif node.args.args and not is_property:
            expression = f"self._call({later(path, expression)})"
        if isinstance(returns, ast.Name) and returns.id in BLOCKING:
            if is_property:
                expression = expression.replace("self._target", "self._usable_target")
            kind = self.use(BLOCKING[returns.id])
            return kind, f"{kind}({expression})"
        if isinstance(returns, ast.Subscript) and self._blocks(returns):
            expression = f"list(map({self.use('logcluster.sync.blocking.in_front')}, {expression}))"
        return self.text(returns), expression

    def _blocks(self, annotation: ast.expr) -> bool:
        """Let a type name blocking classes where there are some; are there?"""
        names = blocking_names(annotation)
        for name in names:
            name.id = self.use(BLOCKING[name.id])
        return bool(names)


def as_async(node: ast.FunctionDef | ast.AsyncFunctionDef) -> ast.FunctionDef | ast.AsyncFunctionDef:
    """A method marked with `@coroutine_function` as the `async def` that it stands for; others unchanged."""
    if [ast.unparse(decorator) for decorator in node.decorator_list] != ["coroutine_function"]:
        return node
    return ast.AsyncFunctionDef(**{**vars(node), "decorator_list": [], "returns": ast.Constant(None)})


def later(path: str, call: str) -> str:
    """A function that makes a call."""
    return path if call == f"{path}()" else f"lambda: {call}"


def blocking_names(argument: ast.arg | ast.expr) -> list[ast.Name]:
    """Where a type, or the type of an argument, names a class that has a blocking one."""
    names = [part for part in ast.walk(argument) if isinstance(part, ast.Name)]
    return [name for name in names if name.id in BLOCKING]


def passed_on(arguments: ast.arguments) -> str:
    """The arguments of a function as it hands them to another one with the same parameters."""
    positional = [argument for argument in (*arguments.posonlyargs, *arguments.args) if argument.arg != "self"]
    parts = [f"behind({argument.arg})" if blocking_names(argument) else argument.arg for argument in positional]
    if arguments.vararg is not None:
        parts.append(f"*{arguments.vararg.arg}")
    parts += [f"{argument.arg}={argument.arg}" for argument in arguments.kwonlyargs]
    if arguments.kwarg is not None:
        parts.append(f"**{arguments.kwarg.arg}")
    return ", ".join(parts)


def description_of(node: ast.ClassDef) -> str:
    """What a class says of itself, without its constructor, which users do not call."""
    return re.split(r"\n\n *(?:Args|Raises):", ast.get_docstring(node, clean=False) or "")[0]


def counters_of(node: ast.ClassDef) -> Iterator[tuple[str, str, str]]:
    """Public attributes that begin as a plain value and are described: name, type, description."""
    for function in node.body:
        body = function.body if isinstance(function, ast.FunctionDef) else []
        for statement, following in pairwise(body):
            match statement, following:
                case (
                    ast.Assign(
                        targets=[ast.Attribute(value=ast.Name(id="self"), attr=name)], value=ast.Constant(value)
                    ),
                    ast.Expr(value=ast.Constant(str(text))),
                ) if name[0] != "_":
                    yield name, type(value).__name__, text


def blocking_words(text: str) -> str:
    """A description, said of the blocking object."""
    for old, new in WORDS:
        text = text.replace(old, new)
    return text


def write_class(target: Target) -> Writer:
    """One blocking class."""
    source = Source(target.module)
    node = source.find(target.name)
    assert isinstance(node, ast.ClassDef)
    writer = Writer(source, home=f"logcluster.sync.{target.file}")
    base = writer.use(target.base)
    behind = f"_{target.name}"
    writer._imports.add(f"from {target.module} import {target.name} as {behind}")
    if target.name == "Client":
        writer._imports.add(f"from {target.module} import connect as _connect")
        connect = source.find("connect")
        assert isinstance(connect, ast.FunctionDef)
        writer.function(connect, call="_", indent="")
        writer.lines.append("")
    writer.lines += [
        f"class Blocking{target.name}({base}, of={behind}):",
        f'    """{blocking_words(description_of(node))}"""',
        "",
        f"    _target: {behind}",
        "",
    ]
    missing = target.internal - {getattr(part, "name", "") for part in node.body}
    assert not missing, f"{target.name} has no {missing}"
    for name, kind, text in counters_of(node):
        signature = f"    @property\n    def {name}(self) -> {kind}:"
        writer.lines += [signature, f'        """{text}"""', f"        return self._target.{name}", ""]
    overloaded = set()
    for part in node.body:
        if not isinstance(part, ast.FunctionDef | ast.AsyncFunctionDef) or part.name[0] == "_":
            continue
        if part.name in target.internal:
            continue
        behind = "self._target."
        if part.name in overloaded:  # no variant takes what all of them take together
            behind = f"{writer.use('typing.cast')}({writer.use('typing.Any')}, self._target)."
        writer.function(part, call=behind, indent="    ")
        if any(getattr(decorator, "id", "") == "overload" for decorator in part.decorator_list):
            overloaded.add(part.name)
    return writer


def write_module(targets: Sequence[Target]) -> str:
    """Blocking classes that share a module."""
    writers = [write_class(target) for target in targets]
    names = " and ".join(f"`{target.name}`" for target in targets)
    imports = sorted(set().union(*(writer.imports for writer in writers)))
    classes = "\n\n".join("\n".join(writer.lines) for writer in writers)
    return HEADER.format(names=names) + "\n".join(imports) + "\n\n\n" + classes + "\n"


def main(folder: Path) -> None:
    """Write all modules, formatted."""
    folder.mkdir(parents=True, exist_ok=True)
    files = dict.fromkeys(target.file for target in TARGETS)
    texts = {
        folder / f"{file}.py": write_module([target for target in TARGETS if target.file == file]) for file in files
    }
    for path, text in texts.items():
        path.write_text(text, encoding="utf-8")
    ruff = [sys.executable, "-m", "ruff"]
    settings = ["--quiet", "--no-cache", "--config", str(ROOT / "pyproject.toml")]
    subprocess.run([*ruff, "check", "--fix", "--select", "I,F401,UP037", *settings, *texts], check=True)
    subprocess.run([*ruff, "format", *settings, *texts], check=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
