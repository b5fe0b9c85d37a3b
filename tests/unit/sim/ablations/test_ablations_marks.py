"""A mark changes the code below it for one block, and is refused if it does not fit."""

import importlib
import subprocess
import sys
import textwrap

import pytest

from logcluster_sim.ablations.marks import AblationDoesNotFit, disabled


@pytest.fixture
def load(tmp_path, monkeypatch):
    """Import source text as a package."""

    def load(source):
        (tmp_path / "marked").mkdir()
        (tmp_path / "marked/__init__.py").write_text(textwrap.dedent(source))
        monkeypatch.syspath_prepend(tmp_path)
        return importlib.import_module("marked")

    yield load
    sys.modules.pop("marked", None)


def function(*lines):
    return "def run(a=1, b=0):\n" + "".join(f"    {line}\n" for line in lines)


CASES = {
    "condition": (function("# ablation x: False", "if a:", "    return 1", "return 2"), 1, 2),
    "elif": (function("if b:", "    return 0", "# ablation x: False", "elif a:", "    return 1", "return 2"), 1, 2),
    "iterable": (function("# ablation x: ()", "for b in (5,):", "    pass", "return b"), 5, 0),
    "value": (function("# ablation x: a + 7", "b = a", "return b"), 1, 8),
    "skip": (function("if a:", "    # ablation x: skip", "    # Another comment.", "    b = 3", "return b"), 3, 0),
    "skip-and": (function("return (", "    a", "    # ablation x: skip", "    and b", ")"), 0, True),
    "skip-or": (function("return (", "    b", "    # ablation x: skip", "    or a", ")"), 1, False),
    "argument": (function("return max(", "    b,", "    # ablation x: 9", "    a,", ")"), 1, 9),
    "filter": (function("return [", "    c", "    for c in (a, b)", "    # ablation x: b", "    if c", "]"), [1], []),
    "keyword": (function("# ablation x: with d=4", "return dict(c=a, d=b)"), {"c": 1, "d": 0}, {"c": 1, "d": 4}),
    "return": (function("# ablation x: return 6", "b += 1", "return b"), 1, 6),
    "first": (function("# ablation x: first b = 4", "return a + b"), 1, 5),
    "two-marks": (function("# ablation x: first b = 4", "# ablation other, x: a - b", "return a + b"), 1, -3),
    "nested": (function("def inner():", "    # ablation x: -a", "    return a", "return inner()"), 1, -1),
}


@pytest.mark.parametrize("is_formatted", [False, True])
@pytest.mark.parametrize(("source", "normal", "ablated"), CASES.values(), ids=CASES)
def test_an_operation_applies_within_the_block(load, source, normal, ablated, is_formatted):
    if is_formatted:
        source = subprocess.check_output([sys.executable, "-m", "ruff", "format", "-"], input=source, text=True)
    package = load(source)
    run = package.run
    with disabled("x", packages=(package,)):
        assert run() == ablated
    assert run() == normal


def test_a_wrapped_condition_is_marked_operand_by_operand(load):
    package = load(function("return (", "    # ablation x: skip", "    b", "    and a", ")"))
    with disabled("x", packages=(package,)):
        assert package.run(a=5) == 5


def test_retry_ignores_one_error(load):
    package = load(function("# ablation x: retry", "return 1 / a.pop()"))
    with disabled("x", packages=(package,)):
        assert package.run([2, 0]) == 0.5
        with pytest.raises(ZeroDivisionError):
            package.run([0, 0])


def test_every_kind_of_method_changes_and_is_restored_after_an_error(load):
    package = load("""
        import contextlib

        class Thing:
            @property
            def size(self):
                # ablation x: 2
                return 1

            @staticmethod
            def make():
                # ablation x: 2
                return 1

            @contextlib.contextmanager
            def opened(self):
                # ablation x: (yield 2)
                yield 1
    """)
    thing = package.Thing()

    def results():
        with thing.opened() as opened:
            return thing.size, thing.make(), opened

    with pytest.raises(LookupError, match="2, 2, 2"), disabled("x", packages=(package,)):
        raise LookupError(results())
    assert results() == (1, 1, 1)


@pytest.mark.parametrize(
    ("source", "message"),
    [
        (function("return a"), "no mark"),
        (function("return a  # ablation x: 2"), "on a line of its own"),
        (function("# ablation x 2", "return a"), "NAME: OPERATION"),
        (function("# ablation x: ((", "return a"), "cannot apply"),
        (function("# ablation x: await a", "return a"), "does not compile"),
        (function("# ablation x: renamed", "return a"), "unknown names: renamed"),
        (function("# ablation x: a", "return a"), "changes nothing"),
        (function("# ablation x: False", "pass"), "no condition or value"),
        (function("# ablation x: with c=1", "return dict(d=a)"), "one argument named 'c'"),
        (function("return [", "    # ablation x: skip", "    a,", "]"), "needs a statement"),
        (function("return a", "# ablation x: skip"), "no statement or expression"),
        ("# ablation x: 2\nLIMIT = 1\n", "inside a function"),
        ("class A:\n    def f(self):\n        # ablation x: 1\n        return super()\n", "closure"),
    ],
)
def test_a_faulty_mark_is_refused(load, source, message):
    with pytest.raises(AblationDoesNotFit, match=message), disabled("x", packages=(load(source),)):
        pass


def test_code_that_differs_from_its_file_is_refused(load, tmp_path):
    package = load(function("# ablation x: 2", "return a"))
    (tmp_path / "marked/__init__.py").write_text(function("# ablation x: 2", "return b"))
    with pytest.raises(AblationDoesNotFit, match="has changed since"), disabled("x", packages=(package,)):
        pass


def test_ablations_of_one_function_combine_but_do_not_nest(load):
    package = load(function("# ablation x: first a = 10", "# ablation y: first b = 20", "return a + b"))
    with disabled("x", "y", packages=(package,)):
        assert package.run() == 30
    with disabled("x", packages=(package,)):
        with pytest.raises(AblationDoesNotFit, match="already changed"), disabled("y", packages=(package,)):
            pass
        assert package.run() == 10
