"""A node.toml as people and their editors save it is read, or refused with its line and cause."""

from __future__ import annotations

import codecs
from pathlib import Path

import pytest

from logcluster.config import examine, load
from logcluster.model.errors import InvalidConfig

SEE_REFERENCE = "see docs/reference/settings.md for valid settings and values"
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
        (TEXT.encode("cp1252"), "is not valid UTF-8: line 1 contains the byte 0xe9", "save the file as UTF-8"),
        (TEXT.encode("utf-16")[:-1], "is not valid UTF-16-LE: line 12", "save the file as UTF-8"),
        (b"\0" * 301, "NUL bytes in line 1", "restore it"),
        (TEXT.replace('"café"', "“café”").encode(), "at line 3", 'a straight quotation mark: "'),
        (TEXT.replace("id = 0", "id =\u00a00").encode(), "at line 6", "ordinary space"),
        (TEXT.replace("/var/lib/logcluster", r"C:\Users\me").encode(), "at line 12", "use single quotes"),
        (TEXT.replace("id = 0", "id: 0").encode(), "at line 6", "not a colon"),
        (TEXT.replace('"/var/lib/logcluster"', "/var/lib/logcluster").encode(), "at line 12", "must be quoted"),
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
        "the environment variable LOGCLUSTER_NODE_NAME refers to the unknown setting node.name": (
            "unset the variable, or see docs/reference/settings.md for valid names"
        ),
        "--set 'nonsense' must have the form section.key=value": "for example: --set listeners.grpc_port=7070",
        "grpc_port is unknown": "did you mean listeners.grpc_port?",
        "section [listener] is unknown": "did you mean [listeners]?",
        "cluster.id is missing": SEE_REFERENCE,
        "data.dir is missing": SEE_REFERENCE,
        "node.rollen is unknown": "did you mean node.roles?",
        "node.advertised_host is unknown": "did you mean listeners.advertised_host?",
        "listeners.grpc_prot is unknown": "did you mean listeners.grpc_port?",
        "listeners.lane_port = 99999: must be a whole number (1 to 65535)": SEE_REFERENCE,
        'listeners.http_port = "7072": must be a whole number (1 to 65535)': "write numbers without quotation marks",
        'log.level = "loud": must be "debug" or "error" or "info" or "warning"': SEE_REFERENCE,
        "quorum.voters: node 0 is listed twice": SEE_REFERENCE,
        "quorum.voters: '1' must have the form ID@HOST:PORT": SEE_REFERENCE,
        "broker.session_timeout_ms=100 must be at least twice broker.heartbeat_interval_ms=200": (SEE_REFERENCE),
    }
    with pytest.raises(InvalidConfig) as refused:
        load(path, ["log.level=loud", "nonsense"], environment={"LOGCLUSTER_NODE_NAME": "x"})
    assert refused.value.message.splitlines() == [mistake.message for mistake in examined.mistakes]
    assert "serve --check" in refused.value.hint


def test_wrong_value_is_not_blamed_a_second_time() -> None:
    """What stands for a wrong value is no value of the user's: it contradicts nothing."""
    good = ["cluster.id=c", "data.dir=d", 'quorum.voters=["1@a:1"]', "listeners.lane_port=7070"]
    examined = examine(None, [*good, "node.id=zero", "listeners.grpc_port=0"])

    assert [mistake.message for mistake in examined.mistakes] == [
        'node.id = "zero": must be a whole number (0 to 2147483647)',
        "listeners.grpc_port = 0: must be a whole number (1 to 65535)",
    ]
    assert examined.wrong == {"node.id", "listeners.grpc_port"}
