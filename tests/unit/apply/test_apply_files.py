"""Reading and validating the files of `logcluster apply`."""

from __future__ import annotations

import json
from functools import partial
from pathlib import Path

import pytest
import yaml

from logcluster.apps.apply import yaml_reader
from logcluster.apps.apply.document import Problem
from logcluster.apps.apply.reading import read_documents
from logcluster.apps.apply.spec import Kind, Spec
from logcluster.apps.apply.validation import validate
from logcluster.cli.apply import read_password
from logcluster.model.rights import Acl, AclOperation, QuotaKey, ResourceType


def read(text: str | bytes, directory: Path = Path()) -> tuple[Spec, list[Problem]]:
    problems: list[Problem] = []
    documents = read_documents(text.encode() if isinstance(text, str) else text, "-", None, problems)
    return validate(documents, partial(read_password, directory), problems), problems


def valid(text: str | bytes, directory: Path = Path()) -> Spec:
    spec, problems = read(text, directory)
    assert problems == []
    return spec


@pytest.fixture(params=["libyaml", "python"])
def either_parser(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if request.param == "python":
        monkeypatch.setattr(yaml_reader, "_LOADER", yaml.BaseLoader)


@pytest.mark.parametrize(
    ("key", "written", "stored"),
    [
        ("retention.ms", "7d", "604800000"),
        ("retention.ms", "1h30m", "5400000"),
        ("retention.ms", "6.048e+08", "604800000"),
        ("retention.ms", "'6.048e+08'", "604800000"),
        ("retention.ms", "1e3", "1000"),
        ("retention.ms", "1_000", "1000"),
        ("retention.ms", "-1", "-1"),
        ("retention.ms", "9007199254740993", "9007199254740993"),
        ("retention.ms", "9.223372036854776e+18", "9223372036854775807"),
        ("retention.ms", "null", None),
        ("retention.bytes", "10MB", "10000000"),
        ("retention.bytes", "1.5 GiB", "1610612736"),
        ("retention.bytes", "1Gi", "1073741824"),
        ("min.cleanable.dirty.ratio", "1e-2", "0.01"),
        ("unclean.leader.election.enable", "no", "false"),
        ("unclean.leader.election.enable", "On", "true"),
        ("cleanup.policy", "[compact, delete]", "compact,delete"),
        ("compression.type", "none", "none"),
    ],
)
def test_settings_as_people_write_them(key: str, written: str, stored: str | None) -> None:
    assert valid(f"topics: {{t: {{config: {{{key}: {written}}}}}}}").topics["t"].config == {key: stored}


def test_queue_settings_take_lists_mappings_and_durations() -> None:
    spec = valid("queues: {g: {queue.retry.delays.ms: [1s, 6e+04], queue.retry.errors: {A: reject, b.C: 5s}}}")
    assert spec.queues["g"].config == {"queue.retry.delays.ms": "1000,60000", "queue.retry.errors": "A=reject,b.C=5000"}


@pytest.mark.usefixtures("either_parser")
def test_names_stay_as_written() -> None:
    names = ["no", "on", "010", "1e3", "1.10", "null", "2024-01-01"]
    assert list(valid("topics:\n" + "".join(f"  {name}:\n" for name in names)).topics) == names


@pytest.mark.usefixtures("either_parser")
def test_anchors_merge_keys_and_several_documents() -> None:
    spec = valid(
        "x-big: &big {partitions: 12, replication_factor: 3}\nx-small: &small {partitions: 1}\n"
        "topics:\n  a: {partitions: 2, <<: *big}\n  b: {<<: [*small, *big]}\n---\n---\ntopics: {c: *big}\n"
    )
    counts = {name: (topic.partitions, topic.replication_factor) for name, topic in spec.topics.items()}
    assert counts == {"a": (2, 3), "b": (1, 3), "c": (12, 3)}


def test_aliases_are_not_expanded() -> None:
    levels = "".join(f"x-{n + 1}: &a{n + 1} [*a{n}, *a{n}, *a{n}]\n" for n in range(100))
    _, problems = read(f"x-0: &a0 x\n{levels}acls: *a100")
    assert {problem.message for problem in problems} == {"an ACL must be a mapping, but is a list"}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("text", ["# é\nusers:\n  zoë: {roles: [a]}\n", '# é\n[users]\n"zoë" = {roles = ["a"]}\n'])
def test_encodings_and_line_ends(text: str, line_end: str, encoding: str) -> None:
    user = valid(text.replace("\n", line_end).encode(encoding)).users["zoë"]
    assert (user.roles, user.line) == (("a",), 3)


def test_json_with_tabs() -> None:
    assert valid(json.dumps({"topics": {"a": {"partitions": 2.0}}}, indent="\t")).topics["a"].partitions == 2


@pytest.mark.parametrize("text", ["", "# nothing\n", "---\n", "{}", "topics:\nusers: ~\n"])
def test_a_key_without_a_value_declares_no_kind(text: str) -> None:
    assert valid(text).kinds == {}


def test_an_empty_collection_declares_its_kind() -> None:
    assert valid("topics: {}\nacls: []").kinds == {Kind.TOPICS: 1, Kind.ACLS: 2}


def test_an_acl_entry_stands_for_all_combinations_that_make_sense() -> None:
    spec = valid("acls: [{principals: [a, 'Role:r'], operation: 'Read, write', topic: t., group: g, prefix: yes}]")
    read_, write = AclOperation.READ, AclOperation.WRITE
    rights = [(read_, ResourceType.TOPIC, "t."), (write, ResourceType.TOPIC, "t."), (read_, ResourceType.GROUP, "g")]
    assert set(spec.acls) == {Acl.allow(who, *right, prefixed=True) for who in ("User:a", "Role:r") for right in rights}


def test_a_star_is_the_default_quota() -> None:
    quotas = valid("quotas: [{user: '*', producer_byte_rate: 1MB, request_percentage: 12.5}]").quotas
    assert quotas[QuotaKey(user="")].values == {"producer_byte_rate": 1e6, "request_percentage": 12.5}


@pytest.mark.usefixtures("either_parser")
@pytest.mark.parametrize(
    ("text", "line", "part"),
    [
        ("topics:\n\ta: {}", 2, "not tabs"),
        ("topics:\n  a: {partitions: 1\n  b: 2", 3, "starts on line 2"),
        ("acls:\n- topic: *\n", 2, "needs quotes"),
        ("topics: &a\n  b: *a", 2, "no anchor &a"),
        ("topics:\n  a: !include a.yaml", 2, "tags are not supported"),
        ("topics:\n  a: {{ .Values.a }}", 2, "template"),
        ("topics:\n  a: {<<: 1}", 2, "merge key"),
        ("# é\ntopics: \x01", 2, "U+0001"),
        pytest.param("a: " + "[" * 5_000, 1, "nest", id="deep YAML"),
        pytest.param("a = " + "[" * 5_000, None, "nested", id="deep TOML"),
        (b"topics:\n  caf\xe9:", 2, "not valid UTF-8"),
        ("- a", 1, "must be a mapping"),
        ("topic: {}", 1, "did you mean topics?"),
        ("topics: [a]", 1, "must be a mapping, but is a list"),
        ("topics:\n  a:\n  a:", 3, "already defined on line 2"),
        ("topics: {a: }\n---\ntopics: {a: }", 3, "already defined on line 1"),
        ("topics:\n  a b:", 2, "invalid characters"),
        ("topics:\n  __consumer_offsets:", 2, "internal topic"),
        ("topics:\n  a: {partitions: 010}", 2, "octal"),
        ("topics:\n  a: {partitions: 0}", 2, "from 1 to"),
        ("topics:\n  a: {partitions: 1.5}", 2, "whole number"),
        ("topics:\n  a: {partitions: 1e999999999}", 2, "must be a number"),
        ("topics:\n  a: {replicas: 3}", 2, "replication_factor?"),
        ("topics:\n  a: {retention.ms: 3}", 2, "`config` key"),
        ("topics:\n  a:\n    config: {retention.mss: 3}", 3, "did you mean retention.ms?"),
        ("topics:\n  a:\n    config: {retention.ms: 7 months}", 3, "is not a duration"),
        ("topics:\n  a:\n    config: {retention.ms: -2}", 3, "at least -1"),
        ("topics:\n  a:\n    config:\n      retention.ms: 1\n      retention: {ms: 2}", 5, "already defined on line 4"),
        ("queues:\n  g: {queue.end.action: nothing}", 2, "must be one of"),
        ("users:\n  __node: {}", 2, "reserved"),
        ("users:\n  a: {super_user: maybe}", 2, "true or false"),
        ("users:\n  a: {password_env: PATH, no_password: true}", 2, "only one of"),
        ("users:\n  a: {password_env: NO_SUCH_VARIABLE}", 2, "is not set"),
        ("users:\n  a: {password_file: no-such-file}", 2, "no such file"),
        ("users:\n  CN=a,O=b:\n  CN=a, O=b:", 3, "already defined on line 2"),
        ("acls:\n- {principal: a, topic: t}", 2, "lacks an operation"),
        ("acls:\n- {principal: a, operation: raed, topic: t}", 2, "did you mean read?"),
        ("acls:\n- {principal: a, operation: write, topic: t, group: g}", 2, "applies to a group"),
        ("acls:\n- {principal: a, operation: [read, write], group: g}", 2, "write applies to none"),
        ("acls:\n- {principal: a, operation: read, topic: t*}", 2, "`prefix: true`"),
        ("acls:\n- {principal: a, operation: read, group: g*, deny: true}", 2, "`prefix: true`"),
        ("acls:\n- {principal: a, operation: read, topic: t, host: example.com}", 2, "IP address"),
        ("acls:\n- {principal: a, operation: read, topic: t, permission: deny}", 2, "`deny: true`"),
        ("acls:\n- principal: a\n  operation: read\n  topic: t\n  deny:\n", 5, "deny has no value"),
        ("quotas:\n- user:\n  client_id: c\n  producer_byte_rate: 1", 2, "user has no value"),
        ("quotas:\n- {user: a}", 2, "has no value"),
        ("quotas:\n- {user: a, storage_bytes: 1GB}", 2, "topic prefix"),
        ("quotas:\n- {user: a, storage_bytes: 1GB}", 2, "the entity's keys are"),
        ("quotas:\n- {user: a, request_percentage: 1}\n- {user: a, request_percentage: 2}", 3, "on line 2"),
        ("[topics.a]\nconfig.retention.ms = 7d", 2, "need quotes"),
        ("[topics.a]\n[topics.a]", 2, "twice"),
        ("[topics.a]\npartitions = [1,\n", 2, "invalid TOML"),
        ("\n[topics.orders.eu]\npartitions = 1", 2, "a name with dots needs quotes"),
    ],
)
def test_a_mistake_is_reported_with_its_line(text: str | bytes, line: int | None, part: str) -> None:
    (problem,) = read(text)[1]
    assert problem.line == line
    assert part in f"{problem.message} {problem.hint}"


def test_all_mistakes_of_a_toml_file_are_reported_with_their_lines() -> None:
    text = '''\
x-note = """
[topics.fake]
"quoted" # \\""" """
x-day = 1979-05-27 07:32:00.5
quotas = [ # [ not a list
  {user = 'a"', request_percentage = 1.5},
  {user = "b", request_percentage = "wrong"},
]
[topics."a.b"]
partitions = "wrong"
config.retention.ms = "7d"
config.segment.ms = "wrong"
[[acls]]
principal = "a"
operation = "read"
topic = "t"
[topics.'c]'.config]
[[acls]]
principal = "a"
operation = "wrong"
'''
    spec, problems = read(text)
    assert sorted(problem.line for problem in problems) == [7, 10, 12, 17, 20]
    assert spec.topics["a.b"].config == {"retention.ms": "604800000"}
    assert list(spec.acls.values()) == [13]


@pytest.mark.parametrize("content", [b"s3cret", b"s3cret\r\nsecond\n", "s3cret\r\n".encode("utf-16")])
def test_a_password_is_the_first_line_of_a_file_in_the_same_directory(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "a.password").write_bytes(content)
    spec = valid("users: {a: {password_file: a.password}}", tmp_path)
    assert spec.users["a"].password == "s3cret"
    assert "s3cret" not in repr(spec)


@pytest.mark.parametrize("content", [b"", b"\n", b"  \n", b"s3cret\xff", b"s3cret\x07"])
def test_an_unusable_password_is_a_mistake(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "p").write_bytes(content)
    (problem,) = read("users:\n  a:\n    password_file: p", tmp_path)[1]
    assert problem.line == 3
    assert "s3cret" not in str(problem)


@pytest.mark.usefixtures("either_parser")
@pytest.mark.parametrize("user", ["{password: s3cret}", "s3cret", "{password: 's3cret}", "{password: !s3cret }"])
def test_an_inline_password_is_refused_and_not_repeated(user: str) -> None:
    (problem,) = read(f"users:\n  a: {user}")[1]
    assert "s3cret" not in str(problem)


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("topics: {t: {config: {retention.ms: 3M}}}", "minutes, months or millions"),
        ("topics:\n  t:\n    config:\n      retention.ms:\n", "retention.ms has no value"),
        ("acls: [{principal: 'user:shop', operation: read, topic: t, deny: true}]", "misspelled prefix"),
    ],
)
def test_a_slip_that_would_delete_records_or_grant_access_is_rejected(text: str, complaint: str) -> None:
    (problem,) = read(text)[1]
    assert complaint in problem.message


def test_a_password_in_place_of_a_variable_name_is_not_repeated() -> None:
    (problem,) = read("users: {shop: {password_env: s3cr3t-Pa55!}}")[1]
    assert "is not set" in problem.message
    assert "s3cr3t" not in problem.message
