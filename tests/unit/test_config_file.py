"""A node.toml as people and their editors save it is read, or refused with its line and cause."""

from __future__ import annotations

import codecs
from pathlib import Path

import pytest

from logcluster.config import examine, load
from logcluster.model.errors import InvalidConfig

TEXT = """# the café's node
[cluster]
id = "café"

[node]
id = 0

[quorum]
voters = ["0@127.0.0.1:7071"]

[data]
dir = "/var/lib/logcluster"
"""


def saved(tmp_path: Path, data: bytes) -> Path:
    path = tmp_path / "node.toml"
    path.write_bytes(data)
    return path


@pytest.mark.parametrize(
    "data",
    [
        codecs.BOM_UTF8 + TEXT.encode(),
        TEXT.encode("utf-16"),
        codecs.BOM_UTF16_BE + TEXT.encode("utf-16-be"),
        TEXT.encode("utf-16-le"),
        TEXT.encode("utf-16-be"),
        TEXT.encode("utf-32"),
        TEXT.encode("utf-32-le"),
        TEXT.replace("\n", "\r\n").encode(),
        codecs.BOM_UTF8 + TEXT.replace("\n", "\r\n").encode(),
        TEXT.replace("\n", "\r\n").encode("utf-16"),
        TEXT.replace("\n", "\r").encode(),
        TEXT.rstrip("\n").encode(),
    ],
    ids=["bom", "utf-16", "utf-16-be", "utf-16-le, no mark", "utf-16-be, no mark", "utf-32", "utf-32, no mark", "crlf",
         "bom, crlf", "utf-16, crlf", "cr", "no last line feed"],
)  # fmt: skip
def test_file_means_the_same_however_it_was_saved(tmp_path: Path, data: bytes) -> None:
    assert load(saved(tmp_path, data)) == load(saved(tmp_path, TEXT.encode()))
    assert load(saved(tmp_path, data)).cluster.id == "café"


@pytest.mark.parametrize(
    ("data", "said", "hint"),
    [
        (TEXT.encode("cp1252"), "is not UTF-8: line 1 has the byte 0xe9", "save it as UTF-8"),
        (TEXT.encode("utf-16")[:-1], "begins as UTF-16, and line 12 is not", "save it again"),
        (b"\0" * 300, "zero bytes in line 1", "restore it"),
        (TEXT.replace('"café"', "“café”").encode(), "at line 3", 'a straight one: "'),
        (TEXT.replace("id = 0", "id =\u00a00").encode(), "at line 6", "ordinary blank"),
        (TEXT.replace("/var/lib/logcluster", r"C:\Users\me").encode(), "at line 12", "put the text between '"),
        (TEXT.replace("id = 0", "id: 0").encode(), "at line 6", "not a colon"),
        (TEXT.replace('"/var/lib/logcluster"', "/var/lib/logcluster").encode(), "at line 12", "quotation marks"),
    ],
)
def test_file_that_cannot_be_read_is_refused_with_line_and_cause(
    tmp_path: Path, data: bytes, said: str, hint: str
) -> None:
    path = saved(tmp_path, data)

    with pytest.raises(InvalidConfig) as refused:
        load(path)

    assert str(path) in refused.value.message
    assert said in refused.value.message
    assert hint in refused.value.hint


def test_every_mistake_is_named_at_once(tmp_path: Path) -> None:
    path = saved(
        tmp_path,
        b"""
        grpc_port = 7070
        [node]
        id = 1
        rollen = ["broker"]
        advertised_host = "b"
        [listener]
        port = 1
        [listeners]
        grpc_prot = 7070
        lane_port = 99999
        http_port = "7072"
        [quorum]
        voters = ["0@a:1", "0@a:1", "1"]
        [broker]
        session_timeout_ms = 100
        """,
    )

    examined = examine(path, ["log.level=loud", "nonsense"], environment={"LOGCLUSTER_NODE_NAME": "x"})

    assert {mistake.message: mistake.hint for mistake in examined.mistakes} == {
        "the environment variable LOGCLUSTER_NODE_NAME is about no setting: there is no node.name": (
            "see docs/reference/settings.md for the names, or unset it"
        ),
        "--set 'nonsense' is not section.key=value": "for example --set listeners.grpc_port=7070",
        "grpc_port is unknown": "did you mean listeners.grpc_port?",
        "section [listener] is unknown": "did you mean [listeners]?",
        "cluster.id is missing": "see docs/reference/settings.md for valid settings and values",
        "data.dir is missing": "see docs/reference/settings.md for valid settings and values",
        "node.rollen is unknown": "did you mean node.roles?",
        "node.advertised_host is unknown": "did you mean listeners.advertised_host?",
        "listeners.grpc_prot is unknown": "did you mean listeners.grpc_port?",
        "listeners.lane_port = 99999: expected `int` <= 65535": "see docs/reference/settings.md for valid settings and values",
        'listeners.http_port = "7072": expected `int`, got `str`': "numbers stand without quotation marks",
        "log.level = \"loud\": invalid enum value 'loud'": "see docs/reference/settings.md for valid settings and values",
        "quorum.voters: node 0 stands twice": "see docs/reference/settings.md for valid settings and values",
        "quorum.voters: '1' is not ID@HOST:PORT": "see docs/reference/settings.md for valid settings and values",
        "broker.session_timeout_ms=100 must be at least twice broker.heartbeat_interval_ms=200": (
            "see docs/reference/settings.md for valid settings and values"
        ),
    }
    with pytest.raises(InvalidConfig, match="and 14 more") as refused:
        load(path, ["log.level=loud", "nonsense"], environment={"LOGCLUSTER_NODE_NAME": "x"})
    assert "serve --check" in refused.value.hint


def test_wrong_value_is_not_blamed_a_second_time() -> None:
    """What stands for a wrong value is no value of the user's: it contradicts nothing."""
    good = ["cluster.id=c", "data.dir=d", 'quorum.voters=["1@a:1"]', "listeners.lane_port=7070"]
    examined = examine(None, [*good, "node.id=zero", "listeners.grpc_port=0"])

    assert [mistake.message for mistake in examined.mistakes] == [
        'node.id = "zero": expected `int`, got `str`',
        "listeners.grpc_port = 0: expected `int` >= 1",
    ]
    assert examined.wrong == {"node.id", "listeners.grpc_port"}
