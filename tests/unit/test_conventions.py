"""`scripts/conventions.py` finds a planted violation of each rule, at its line, and nothing else."""

import subprocess

import pytest

from scripts import conventions

MODULE = '"""A module."""\n'
LOGGING = MODULE + "log = get_logger('x')\n"
CLEAN = {
    "README.md": "[manual](docs) [decisions](docs/adr) [elsewhere](https://example.net/x)\n",
    "docs/ARCHITECTURE.md": "`runtime/clock.py` and `tests/test_one.py`\n",
    "docs/promises.md": "## P1 Durable\n",
    "docs/adr/0001-first.md": "ADR 1 keeps [P1](../promises.md#p1-durable).\n",
    "docs/page.md": (
        "# A `b` (c), d\n# Twice\n# Twice\n```\n# no heading\n[a](code.md) P7\n```\n"
        "`[a](code.md)` [a](#a-b-c-d) [b](page.md#twice-1)\n"
    ),
    "logcluster/runtime/clock.py": MODULE + "import time\n",
    "logcluster/core/typed.py": MODULE + "rng: random.Random\nP7 = 1  # see page.md#twice and 0001-first.md\n",
    "logcluster/client/plain.py": MODULE + "log = logging.getLogger('x')\n",
    "logcluster/broker/logs.py": LOGGING + "log.info('partition_led', partition=1)\nstore.read(shard, prefix)\n",
    "logcluster/broker/replication/reads.py": MODULE + "log.read_tail(0)\n",
    "logcluster/client/repeats.py": MODULE + "error.message != logged\nb'x' in packet.message\n",
    "logcluster/objects/bucket.py": MODULE + "'Timeout' in str(error)\n",
    "logcluster/cli/terminal.py": MODULE + "print(1)\n",
    "logcluster/cli/dev.py": MODULE + "hint = 'run `logcluster dev up`'\n",
    "logcluster/node/limits.py": MODULE + "hint = 'raise ulimit, LimitNOFILE or the limit of the container'\n",
    "logcluster/wire/gen/stub.py": "import time\n",
    "tests/test_one.py": "",
}
PLANTED = [
    ("logcluster/core/a.py", "x = 1", "no docstring"),
    ("logcluster/core/a.py", MODULE + "class Locks: 'See the top of the file.'", "points elsewhere"),
    ("logcluster/core/a.py", MODULE + "def (", "cannot be checked"),
    ("logcluster/core/a.py", MODULE + "import time", "may use time"),
    ("logcluster/core/a.py", MODULE + "from concurrent.futures import Future", "may use concurrent"),
    ("logcluster/core/a.py", MODULE + "random.random()", "may use random"),
    ("logcluster/core/a.py", MODULE + "open('x')", "may use open"),
    ("logcluster/cli/a.py", MODULE + "asyncio.create_task(f())", "may use asyncio.create_task"),
    ("logcluster/broker/a.py", LOGGING + "log.info(f'led_{x}')", "literal name"),
    ("logcluster/broker/a.py", LOGGING + "log.info('led %s', x)", "literal name"),
    ("logcluster/broker/a.py", LOGGING + "log.info('partitionLed')", "not snake_case"),
    ("logcluster/broker/a.py", LOGGING + "log.info('led', **facts)", "** hides"),
    ("logcluster/broker/a.py", LOGGING + "log.each('led', of=3, level=4)", "already has the field level"),
    ("logcluster/broker/a.py", LOGGING + "def f(): get_logger('y').info('led')", "a name of the module"),
    ("logcluster/broker/a.py", LOGGING + "say = log.info", "passed on"),
    ("logcluster/broker/a.py", MODULE + "plain = logging.getLogger('x')", "standard library"),
    ("logcluster/broker/a.py", MODULE + "log.read_tail(0)", "replication.reads"),
    ("logcluster/broker/a.py", MODULE + "partial(self._log.read, 0)", "replication.reads"),
    ("logcluster/broker/a.py", MODULE + "stored.read(0, end_offset=2)", "replication.reads"),
    ("logcluster/cli/a.py", MODULE + "typer.echo(name)", "terminal.echo"),
    ("logcluster/node/a.py", MODULE + "hint = f'run `logcluster dev start {node}`'", "only dev commands"),
    ("logcluster/node/a.py", MODULE + "hint = 'raise ulimit -n'", "LimitNOFILE"),
    ("logcluster/sync/a.py", '"""Generated; do not edit."""\n# The record is accepted.', "acknowledged"),
    ("logcluster/client/a.py", MODULE + "'refused' in failure.message.lower()", "not by its message"),
    ("logcluster/client/a.py", MODULE + "str(error).startswith('no')", "not by its message"),
    ("logcluster/client/a.py", MODULE + "error.details() == 'closed'", "not by its message"),
    ("logcluster/client/a.py", MODULE + "re.search('x', self._error.message)", "not by its message"),
    ("bench/a.py", "\n# TODO", "unfinished"),
    ("tests/unit/test_two.py", "\nfrom test_one import helper", "tests/support"),
    ("docs/a.md", "```\n\n```\n[a](other.md)", "there is no other.md"),
    ("docs/a.md", "[a](page.md#no-heading)", "page.md has no heading #no-heading"),
    ("examples/a.md", "# Alone", "no links lead"),
    ("chaos/a.py", '"""First line.\nSee protocols.md."""', "there is no protocols.md"),
    ("deploy/a.conf", "\n# docs/page.md#thrice", "has no heading #thrice"),
    ("proto/a.proto", "\n// ADR 2", "there is no ADR 2"),
    ("chaos/a.py", "\n# P2", "no guarantee P2"),
    ("docs/a.md", "\nP2", "no guarantee P2"),
    ("docs/ARCHITECTURE.md", "\n`core/gone.py`", "there is no core/gone.py"),
]


def write(root, files):
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text, encoding="utf-8")


@pytest.fixture
def root(tmp_path):
    subprocess.run(["git", "init", "-q", tmp_path], check=True)
    write(tmp_path, CLEAN)
    return tmp_path


@pytest.mark.parametrize(("name", "text", "message"), PLANTED, ids=[message for _, _, message in PLANTED])
def test_a_violation_in_the_last_line_is_printed_with_its_place(root, capsys, name, text, message):
    write(root, {name: text})

    assert conventions.main(root) == 1
    (printed,) = capsys.readouterr().out.splitlines()
    assert printed.startswith(f"{name}:{len(text.splitlines())}: ") and message in printed


def test_both_test_modules_of_one_name_are_printed(root, capsys):
    write(root, {"tests/unit/test_one.py": ""})

    assert conventions.main(root) == 1
    assert capsys.readouterr().out.splitlines() == [
        f"{name}:1: another test module has the same name" for name in ("tests/test_one.py", "tests/unit/test_one.py")
    ]


@pytest.mark.parametrize(
    "back",
    [
        "from logcluster.core.a import name",
        "from logcluster.core import a",
        "import logcluster.core.a",
        "if TYPE_CHECKING: from logcluster.core.a import name",
        "def f(): from logcluster.core.a import name",
    ],
)
def test_an_import_circle_is_printed_once(root, capsys, back):
    write(
        root,
        {
            "logcluster/core/a.py": MODULE + "from logcluster.core.b import one, two\n",
            "logcluster/core/b/__init__.py": MODULE + "from logcluster.core.c import one\n",
            "logcluster/core/c.py": MODULE + back,
        },
    )

    assert conventions.main(root) == 1
    (printed,) = capsys.readouterr().out.splitlines()
    assert ":2: import circle: " in printed and "core/a.py -> logcluster/core/b/__init__.py" in printed


def test_a_mark_accepts_a_circle_and_must_go_with_it(root, capsys):
    marked = MODULE + "# import circle: a reason\nimport logcluster.core.a\n"
    write(root, {"logcluster/core/a.py": MODULE + "import logcluster.core.b\n", "logcluster/core/b.py": marked})
    assert conventions.main(root) == 0

    write(root, {"logcluster/core/a.py": MODULE + "import logcluster.core.typed\n"})
    assert conventions.main(root) == 1
    assert capsys.readouterr().out == "logcluster/core/b.py:3: this import closes no circle; remove its mark\n"


def test_length_is_only_noted(root, capsys):
    write(root, {"logcluster/core/long.py": MODULE + "def f():\n" + "    x = 1\n" * 999})

    assert conventions.main(root) == 0
    assert capsys.readouterr() == ("", "note: the longest modules, in lines: logcluster/core/long.py (1001)\n")
