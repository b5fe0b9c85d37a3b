"""Everything that the manual of the last release shows still exists. CONTRIBUTING.md describes the promise."""

from __future__ import annotations

import ast
import re
from functools import cache
from pathlib import Path

import pytest
from compatibility import interface_record, json_shapes, proto_fields, public_names, python_api, released_guides
from compatibility.chart_values import chart_values
from compatibility.interface_record import BREAKS, Break, check, differences, read
from compatibility.recorded_releases import RELEASES
from compatibility.released_guides import RELEASED
from support.manual_pages import blocks

import logcluster
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX

ROOT = Path(__file__).resolve().parents[2]
COLLECTORS = {
    "python": lambda root: python_api.offered(root, read("python")),
    "commands": public_names.commands,
    "exit-codes": public_names.exit_codes,
    "json-fields": public_names.json_fields,
    "settings": public_names.settings,
    "variables": public_names.variables,
    "chart": chart_values,
    "routes": public_names.routes,
    "protos": proto_fields.protos,
    "metrics": public_names.metrics,
    "events": public_names.events,
}


@cache
def current(kind):
    return COLLECTORS[kind](ROOT)


def compare(kind, entries):
    compared = {"protos": proto_fields.differences, "json-output": json_shapes.differences}.get(kind, differences)
    return set(compared(read(kind), entries))


@pytest.mark.parametrize("kind", COLLECTORS)
def test_the_released_interface_is_kept(kind):
    check(kind, compare(kind, current(kind)))


def test_every_recorded_kind_is_compared():
    recorded = {path.stem for path in interface_record.FOLDER.glob("*.txt")}

    assert recorded == {*COLLECTORS, "json-output"}  # tests/e2e/test_json_output.py needs a cluster
    assert {one.partition(":")[0] for entry in BREAKS for one in entry.differences} <= recorded


def test_every_deliberate_break_is_in_the_changelog():
    newest = " ".join((ROOT / "CHANGELOG.md").read_text(encoding="utf-8").split("\n## ")[1].split())

    assert [entry.changelog for entry in BREAKS if " ".join(entry.changelog.split()) not in newest] == []


def test_a_new_record_or_stored_setting_needs_a_new_feature_level():
    """A node of the last release accepts its own level, and could not read the addition."""
    added = stored_additions(current("protos"), current("settings"))

    assert RELEASES[-1].feature_level < FEATURE_LEVEL_MAX or not added, f"raise FEATURE_LEVEL_MAX for {added}"


def stored_additions(protos, settings):
    recorded = read("protos")
    fields = [
        f"{name} {number}"
        for name, facts in protos.items()
        if facts[0] == "file=records"
        for number in proto_fields.fields(facts).keys() - proto_fields.fields(recorded.get(name, []))
    ]
    return fields + [name for name in settings.keys() - read("settings") if name.startswith(("topic ", "group "))]


def test_an_addition_to_stored_metadata_is_found():
    protos, settings = read("protos"), read("settings")
    assert stored_additions(protos, settings) == []

    protos["internal.v1.MetadataRecord"].append("999:bool:new")
    settings |= {"topic new.ms": [], "node log.new": []}
    assert stored_additions(protos, settings) == ["internal.v1.MetadataRecord 999", "topic new.ms"]


def unresolved_names(page):
    """The imports and dotted names of the package that the programs of a page use, and that do not exist."""
    for block in (block for block in blocks(page) if block.language == "python"):
        for node in ast.walk(ast.parse(block.text)):
            names = []
            if isinstance(node, ast.Import):
                names = [alias.name for alias in node.names]
            elif isinstance(node, ast.ImportFrom):
                names = [f"{node.module}.{alias.name}" for alias in node.names]
            elif isinstance(node, ast.Attribute):
                names = [ast.unparse(node)]
            own = [name for name in names if re.fullmatch(r"logcluster[\w.]*", name) and name[10:11] != "_"]
            yield from (name for name in own if python_api.resolve(name) is None)


def test_the_programs_of_the_released_guides_import_names_that_exist():
    pages = {page: released_guides.read(RELEASED + page) for page in released_guides.released_pages()}

    assert sum("import logcluster" in text for text in pages.values()) > 5
    assert [(page, name) for page, text in pages.items() for name in unresolved_names(text)] == []


def test_a_name_that_a_program_cannot_import_is_found():
    page = "```python\nimport logcluster.a\nfrom logcluster.sync import b, connect\nlogcluster.c(logcluster.Tls)\n```"

    assert list(unresolved_names(page)) == ["logcluster.a", "logcluster.sync.b", "logcluster.c"]


@pytest.mark.parametrize(
    ("old", "new", "runs_again"),
    [
        ("# ", "Other prose.\n\n# ", False),
        ("$ logcluster topic create", "$ logcluster topic make", True),
        ("import logcluster", "import logcluster.sync", True),
    ],
)
def test_a_released_guide_runs_only_if_its_steps_have_changed(old, new, runs_again, tmp_path, monkeypatch):
    released = released_guides.read(f"{RELEASED}docs/tutorial.md")
    assert old in released
    monkeypatch.setattr(released_guides, "ROOT", tmp_path)
    assert released_guides.editions("tutorial.md") == [f"{RELEASED}tutorial.md"]

    (tmp_path / "tutorial.md").write_text(released.replace(old, new, 1), encoding="utf-8")
    assert released_guides.editions("tutorial.md") == ["tutorial.md", *[f"{RELEASED}tutorial.md"] * runs_again]


def test_an_excerpt_keeps_only_the_output_that_programs_read():
    read_by_programs = "$ logcluster topic ls -o json\n[]\n$ logcluster consume a\none\n$ python a.py\ntwo\n```\n"
    page = f"# Title\n\nProse.\n\n```console\n$ logcluster topic ls\nNAME\n\na\n{read_by_programs}"

    assert released_guides.excerpt(page) == f"# Title\n\n```console\n$ logcluster topic ls\n{read_by_programs}"


def test_an_upgrade_step_is_applied_to_a_released_guide(monkeypatch):
    monkeypatch.setattr(released_guides, "BREAKS", [Break("", [], [["README.md", "dev up", "dev launch"]])])
    assert "logcluster dev launch" in released_guides.read(f"{RELEASED}README.md")

    monkeypatch.setattr(released_guides, "BREAKS", [Break("", [], [["README.md", "no such text", ""]])])
    with pytest.raises(AssertionError, match="lacks"):
        released_guides.read(f"{RELEASED}README.md")


def test_only_the_listed_breaks_pass():
    listed = [Break("", ["events: a is gone", "metrics: b is gone"], [])]
    check("events", {"a is gone"}, listed)

    with pytest.raises(AssertionError, match=r"(?s)Undo them.*events: c is gone"):
        check("events", {"a is gone", "c is gone"}, listed)
    with pytest.raises(AssertionError, match=r"(?s)were not made.*events: a is gone"):
        check("events", set(), listed)


async def close(self, reason): ...
def flush(self): ...


@pytest.mark.parametrize(
    ("member", "replacement", "difference"),
    [
        ("send", None, "logcluster.Producer.send is gone"),
        ("close", close, "logcluster.Producer.close now requires reason"),
        ("flush", flush, "logcluster.Producer.flush lost async"),
        ("send", flush, "logcluster.Producer.send lost 1:topic"),
    ],
)
def test_a_changed_class_is_found(member, replacement, difference, monkeypatch):
    changed = type("Producer", (logcluster.Producer,), {member: replacement, "__module__": "logcluster"})
    monkeypatch.setattr(logcluster, "Producer", changed)

    assert difference in compare("python", COLLECTORS["python"](ROOT))


def test_a_class_may_move_to_another_module(monkeypatch):
    moved = type("Producer", (logcluster.Producer,), {"__module__": "logcluster"})
    monkeypatch.setattr(logcluster, "Producer", moved)

    assert compare("python", COLLECTORS["python"](ROOT)) == compare("python", current("python"))


def changed(kind, name, old, new):
    """The differences after replacing `old` in the facts of a name, or after removing the name if `new` is None."""
    entries = read(kind)
    assert compare(kind, entries) == set()
    text = " ".join(entries.pop(name))
    if new is not None:
        assert re.search(old, text)
        entries[name] = re.sub(old, new, text, count=1).split()
    return compare(kind, entries)


@pytest.mark.parametrize(
    ("kind", "name", "old", "new", "difference"),
    [
        ("python", "logcluster.connect", "", None, "is gone"),
        ("python", "fixture logcluster_cluster", "", None, "is gone"),
        ("python", "logcluster.NotFound", "definite=True", "definite=False", "lost definite=True"),
        ("commands", "topic create", "--replicas=", "--copies=", "lost --replicas="),
        ("commands", "topic create", "$", " !--rack", "now requires --rack"),
        ("exit-codes", "7", "", None, "is gone"),
        ("json-fields", "topic ls", "offline", "down", "lost offline"),
        ("json-output", "topic ls", r"\.name:str", ".name:number", "lost [].name:str"),
        ("json-output", "an unknown topic", "exit=3", "exit=1", "lost exit=3"),
        ("settings", "topic flush.mode", "=async", "", "lost =async"),
        ("settings", "topic delete.retention.ms", "minimum=0", "minimum=1", "now requires minimum=1"),
        ("variables", "LOGCLUSTER_PROFILE", "", None, "is gone"),
        ("chart", "values.image.pullPolicy", r"default=\S+", "default=1", 'lost default="IfNotPresent"'),
        ("chart", "values.clusterId", r"maxLength=\d+", "maxLength=3", "now requires maxLength=3"),
        ("routes", "registry /subjects/*/versions", "POST", "", "lost POST"),
        ("metrics", "logcluster_build_info", "version", "", "lost version"),
        ("events", "broker_fenced", "reason", "", "lost reason"),
        ("protos", "v1.DataService/Produce", "", None, "is gone"),
        ("protos", "v1.DataService/Produce", "file=data", "file=other", "lost file=data"),
        ("protos", "internal.v1.RaftService/Vote", "", None, "is gone"),
        ("protos", "internal.v1.MetadataBatch", r"1:\S+", "1:reserved:", "lost field 1, which stored data has"),
        ("protos", "internal.v1.LeaseValue", r"1:\S+", "1:reserved:", "lost field 1, which stored data has"),
        ("protos", "internal.v1.TimeoutNowRequest", r"1:\S+", "", "lost field 1 without reserving it"),
        ("protos", "internal.v1.TimeoutNowRequest", r"1:\S+", "1:bool:a", "changed field 1 from string to bool"),
    ],
)
def test_a_break_is_found(kind, name, old, new, difference):
    assert f"{name} {difference}" in changed(kind, name, old, new)


@pytest.mark.parametrize(
    ("kind", "name", "old", "new"),
    [
        ("commands", "topic create", "!argument1", "--rack="),
        ("json-output", "topic ls", r"\.name:str", ".name:null"),
        ("settings", "topic delete.retention.ms", "minimum=0", "minimum=-1"),
        ("chart", "values.clusterId", r"maxLength=\d+", "maxLength=1000"),
        ("protos", "internal.v1.MetadataBatch", r"(1:[^:]+):\S+", r"\1:renamed"),
        ("protos", "internal.v1.TimeoutNowRequest", r"1:\S+", "1:reserved:"),
    ],
)
def test_a_compatible_change_passes(kind, name, old, new):
    assert changed(kind, name, old, new) == set()


def test_a_reserved_field_number_is_never_reused():
    recorded = {"internal.v1.A": ["file=a", "1:reserved:"]}

    assert list(proto_fields.differences(recorded, {"internal.v1.A": ["file=a", "1:bool:b"]})) == [
        "internal.v1.A changed field 1 from reserved to bool"
    ]


def test_a_renamed_internal_message_is_compared_by_its_fields():
    def with_request(name, field):
        return {
            "internal.v1.S/M": ["file=a", f"1:internal.v1.{name}:request"],
            f"internal.v1.{name}": ["file=a", field],
        }

    recorded = with_request("A", "1:bool:a")

    assert list(proto_fields.differences(recorded, with_request("B", "1:bool:b"))) == []
    assert list(proto_fields.differences(recorded, with_request("B", "1:bytes:b"))) == [
        "internal.v1.A changed field 1 from bool to bytes"
    ]
