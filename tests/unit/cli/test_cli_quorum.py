"""`cluster quorum …` and what `cluster health` says of voters: sentences, JSON fields, exit codes, the next step."""

from __future__ import annotations

import json
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any, Self

import pytest
from typer.testing import CliRunner, Result

from logcluster.cli.admin import brokers, quorum
from logcluster.cli.app import app
from logcluster.client.admin.descriptions import ClusterFacts, QuorumFacts, VoterFacts
from logcluster.model.errors import ClusterAuthorizationFailed, Disconnected, InvalidRequest, NotFound, RequestTimedOut
from logcluster.model.queues import QueueStall


def voter(node_id: int, *, match_index: int = 90, silence_ms: int | None = 50, disk_lost: bool = False) -> VoterFacts:
    return VoterFacts(
        node_id=node_id,
        directory_id=bytes([node_id]) * 16,
        host=f"b{node_id}.example",
        port=7071,
        match_index=match_index,
        last_contact_ms=silence_ms,
        disk_lost=disk_lost,
    )


def facts(*voters: VoterFacts, joining: VoterFacts | None = None) -> QuorumFacts:
    return QuorumFacts(leader_id=1, term=4, commit_index=90, voters=voters, joining=joining)


ALL_WELL = facts(voter(1, silence_ms=None), voter(2), voter(3))
DISK_LOST = facts(voter(1, silence_ms=None), voter(2, silence_ms=9_000), voter(3, disk_lost=True))


class FakeClient:
    """Admin calls that note what they are asked for, and answer or raise as told."""

    def __init__(self, answer: object = True, described: QuorumFacts | Exception = ALL_WELL) -> None:
        self.asked: list[tuple[str, int, dict[str, object]]] = []
        self.admin: Any = SimpleNamespace(
            **{name: self._change(name, answer) for name in ("add_voter", "remove_voter", "replace_voter")},
            describe_quorum=self._described,
            describe_cluster=self._cluster,
            list_topics=self._topics,
            check_acl=self._check_acl,
            queues=SimpleNamespace(stalls=self._stalls),
        )
        self.stalls: list[QueueStall] | Exception = []
        self.sees_all = True
        self._quorum = described

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_details: object) -> None: ...

    async def _stalls(self) -> list[QueueStall]:
        if isinstance(self.stalls, Exception):
            raise self.stalls
        return self.stalls

    def _change(self, name: str, answer: object) -> Any:
        async def change(node_id: int, **options: object) -> object:
            self.asked.append((name, node_id, options))
            if isinstance(answer, Exception):
                raise answer
            return answer

        return change

    async def _described(self) -> QuorumFacts:
        if isinstance(self._quorum, Exception):
            raise self._quorum
        return self._quorum

    async def _check_acl(self, *_question: object) -> SimpleNamespace:
        return SimpleNamespace(is_allowed=self.sees_all)

    async def _cluster(self) -> ClusterFacts:
        return ClusterFacts(cluster_id="shop", controller_id=1, metadata_offset=90, brokers=())

    async def _topics(self, **_options: object) -> dict[str, object]:
        return {}


def run(monkeypatch: pytest.MonkeyPatch, client: FakeClient, *arguments: str) -> Result:
    @asynccontextmanager
    async def within(_settings: object) -> Any:
        yield client

    monkeypatch.setattr(quorum, "open_client", lambda _settings: client)
    monkeypatch.setattr(quorum, "client_within", within)
    monkeypatch.setattr(brokers, "client_within", within)
    return CliRunner().invoke(app, ["cluster", *arguments])


def test_describe_shows_whose_disk_is_lost_and_who_joins(monkeypatch: pytest.MonkeyPatch) -> None:
    joining = voter(3, match_index=40)
    client = FakeClient(described=facts(*DISK_LOST.voters, joining=joining))
    shown = run(monkeypatch, client, "quorum", "describe")
    assert shown.exit_code == 0
    assert [line.split()[:2] for line in shown.stdout.splitlines()[1:]] == [
        ["1", "leader"], ["2", "silent"], ["3", "disk"], ["3", "joining"],
    ]  # fmt: skip
    told = json.loads(run(monkeypatch, client, "quorum", "describe", "-o", "json").stdout)
    assert (told["leader_id"], told["term"], told["commit_index"]) == (1, 4, 90)
    assert [entry["state"] for entry in told["voters"]] == ["leader", "silent", "disk lost", "joining"]
    assert told["voters"][3] == {
        "node_id": 3,
        "state": "joining",
        "address": "b3.example:7071",
        "directory_id": "03" * 16,
        "match_index": 40,
        "lag_entries": 50,
        "last_contact_ms": 50,
    }


def test_a_change_is_told_in_a_sentence_or_as_json(monkeypatch: pytest.MonkeyPatch) -> None:
    client = FakeClient()
    shown = run(monkeypatch, client, "quorum", "replace", "3", "--wait")
    assert (shown.exit_code, shown.stdout) == (0, "node 3 is now a voter with its new disk\n")
    shown = run(monkeypatch, client, "quorum", "add", "4", "--address", "b4.example:7071", "-o", "json")
    assert json.loads(shown.stdout) == {"change": "add", "node_id": 4, "done": True}
    assert run(monkeypatch, client, "quorum", "remove", "2").stdout == "node 2 is no longer a voter\n"
    assert client.asked == [
        ("replace_voter", 3, {"address": None, "wait": True}),
        ("add_voter", 4, {"address": "b4.example:7071", "wait": False}),
        ("remove_voter", 2, {}),
    ]


def test_a_change_that_goes_on_is_no_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    shown = run(monkeypatch, FakeClient(answer=False), "quorum", "replace", "3")
    assert (shown.exit_code, shown.stdout.split(";")[0]) == (0, "node 3 is catching up")


@pytest.mark.parametrize(
    ("error", "exit_code"),
    [(InvalidRequest("too few voters"), 1), (NotFound("node 3 is no voter"), 3), (RequestTimedOut("catching up"), 7)],
)
def test_exit_codes_are_those_of_the_other_commands(
    monkeypatch: pytest.MonkeyPatch, error: Exception, exit_code: int
) -> None:
    shown = run(monkeypatch, FakeClient(answer=error), "quorum", "remove", "3")
    assert shown.exit_code == exit_code
    assert str(error).split(" (")[0] in shown.stderr


def test_health_names_the_missing_voters_and_the_command(monkeypatch: pytest.MonkeyPatch) -> None:
    assert run(monkeypatch, FakeClient(), "health").exit_code == 0
    shown = run(monkeypatch, FakeClient(described=DISK_LOST), "health")
    assert shown.exit_code == 5
    assert "missing quorum voters: 2 (silent), 3 (disk lost)" in shown.stderr
    assert "start the missing voters" in shown.stderr


def test_health_is_not_good_because_one_may_not_see_it(monkeypatch: pytest.MonkeyPatch) -> None:
    shown = run(monkeypatch, FakeClient(described=ClusterAuthorizationFailed("no right")), "health")
    assert shown.exit_code == 1
    assert "no right" in shown.stderr
    client = FakeClient()
    client.sees_all = False
    shown = run(monkeypatch, client, "health")
    assert shown.exit_code == 0
    assert "only topics that you may describe" in shown.stderr


def test_health_does_without_what_nobody_can_tell(monkeypatch: pytest.MonkeyPatch) -> None:
    shown = run(monkeypatch, FakeClient(described=Disconnected("gone")), "health", "-o", "json")
    assert shown.exit_code == 0
    assert json.loads(shown.stdout)["missing_voters"] == []


def test_health_names_the_queues_that_a_fault_stalls(monkeypatch: pytest.MonkeyPatch) -> None:
    client = FakeClient()
    client.stalls = [QueueStall("g", "jobs", 0, "blocked", "", ""), QueueStall("g", "jobs", 1, "retry-limit", "", "")]
    shown = run(monkeypatch, client, "health")
    assert shown.exit_code == 5
    assert "stalled queues: jobs-1 of g (retry-limit)\n" in shown.stderr
    waited = run(monkeypatch, client, "wait", "--timeout", "50ms")
    assert "no progress" not in waited.stderr and "0 of 1 brokers are active" in waited.stderr
    client.stalls = Disconnected("gone")
    shown = run(monkeypatch, client, "health")
    assert shown.exit_code == 0 and "queues were not checked" in shown.stderr
