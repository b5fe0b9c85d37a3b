"""Outside `broker/replication`, a broker reads logs only through `replication.reads`."""

import ast
from pathlib import Path

import pytest

from logcluster import broker

BROKER = Path(broker.__file__).parent
LOG_READS = {"offset_for_timestamp", "newest_timestamp", "may_concern", "read_tail"}


def direct_reads(source):
    """Lines that read a log. Other objects also have `read`, but only a log's takes `end_offset`."""
    return [
        node.lineno
        for node in ast.walk(ast.parse(source))
        if (isinstance(node, ast.Attribute) and node.attr in LOG_READS)
        or (isinstance(node, ast.Attribute) and ast.unparse(node).endswith("log.read"))
        or (
            isinstance(node, ast.Call)
            and isinstance(node.func, ast.Attribute)
            and node.func.attr == "read"
            and any(keyword.arg == "end_offset" for keyword in node.keywords)
        )
    ]


def test_only_replication_reads_logs():
    found = [
        f"{path.relative_to(BROKER)}:{line}"
        for path in BROKER.rglob("*.py")
        if path.parent != BROKER / "replication"
        for line in direct_reads(path.read_text(encoding="utf-8"))
    ]
    assert not found, "use logcluster.broker.replication.reads"


@pytest.mark.parametrize(
    ("source", "is_read"),
    [
        ("log.read_tail(0)", True),
        ("partial(self._log.read, 0)", True),
        ("stored.read(0, size_bytes_max=1, end_offset=2)", True),
        ("store.read(shard, prefix)", False),
    ],
)
def test_the_check_recognizes_reads_of_a_log(source, is_read):
    assert bool(direct_reads(source)) is is_read
