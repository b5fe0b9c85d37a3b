"""The text of schemas on the console's pages."""

from logcluster.apps.console.schema_text import DIFF_LINES_MAX, LENGTH_MAX, changes_between, readable
from logcluster.schemas.descriptions import Reference, Schema


def test_json_is_indented_and_keeps_its_numbers():
    assert readable(Schema('{"maximum":1.50}', "JSON")) == ('{\n  "maximum": 1.50\n}', True)
    assert readable(Schema("not JSON")) == ("not JSON", True)


def test_a_comparison_ignores_layout_but_not_references():
    old, new = (Schema(text, references=(Reference("m", "money", at),)) for at, text in [(1, "[1]"), (2, "[ 1 ]")])
    changed = [line for line in changes_between(old, new) if line[0] in "+-"]
    assert changed == ["-reference m: money, version 1", "+reference m: money, version 2"]


def test_large_schemas_are_cut_and_not_compared():
    small, long = Schema("a", "PROTOBUF"), Schema("a" * (LENGTH_MAX + 1), "PROTOBUF")
    assert readable(long) == ("a" * LENGTH_MAX, False)
    assert changes_between(small, long) is None
    assert changes_between(Schema("a\n" * (DIFF_LINES_MAX + 1), "PROTOBUF"), small) is None
