"""Clients of Apache Kafka in chaos runs: how they are asked, and what the history says of their answers."""

from __future__ import annotations

import random
import sys
from pathlib import Path
from typing import Any

import pytest

from chaos.foreign import clients, conversation
from chaos.foreign.clients import ForeignKind, Unavailable
from chaos.foreign.conversation import ForeignClient, ForeignError
from chaos.workloads.foreign_append import ForeignAppendOptions, ForeignAppendWorker
from chaos.workloads.foreign_group import ForeignGroupOptions, ForeignGroupWorker
from chaos.workloads.recording import HistoryWriter
from logcluster_sim.check.history import Event, read_history

PROGRAM = """
import json, sys
for line in sys.stdin:
    do = json.loads(line)["do"]
    if do == "end":
        sys.exit(7)
    if do != "nothing":
        print(json.dumps({"error": "NoLuck: none"} if do == "fail" else {"ok": do}), flush=True)
"""


@pytest.fixture
def kind(monkeypatch: pytest.MonkeyPatch) -> str:
    made = ForeignKind("fake", lambda _: (sys.executable, "-c", PROGRAM))
    monkeypatch.setattr(conversation, "ALL_VERSIONS", {"fake": made})
    return "fake"


def test_a_program_answers_and_its_errors_are_raised(kind: str) -> None:
    with ForeignClient(kind, "") as client:
        assert client.ask("something") == "something"
        with pytest.raises(ForeignError, match="fake: NoLuck: none"):
            client.ask("fail")
        assert client.ask("more") == "more"


def test_a_program_that_ends_or_says_nothing_is_no_answer(kind: str) -> None:
    with ForeignClient(kind, "") as client:
        with pytest.raises(TimeoutError, match="fake did not respond"):
            client.ask("nothing", timeout_s=0.01)
        with pytest.raises(ForeignError, match="fake exited with status 7"):
            client.ask("end")


def test_what_a_client_lacks_on_this_machine_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(clients, "BUILT", tmp_path)
    fails = (sys.executable, "-c", "import sys; sys.exit('no way to the registry')")

    with pytest.raises(Unavailable, match="no-such-tool is not installed"):
        ForeignKind("node", lambda _: (), tools=("no-such-tool",)).make()
    with pytest.raises(Unavailable, match="no way to the registry"):
        ForeignKind("node", lambda _: (), steps=(fails,)).make()
    assert list(tmp_path.iterdir()) == [tmp_path / "node.lock"], "half a program is left"


def test_a_program_is_made_once_for_its_sources(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(clients, "BUILT", tmp_path)
    writes = (sys.executable, "-c", "open('made', 'x')")
    made = ForeignKind("node", lambda built: (str(built / "made"),), steps=(writes,))

    (path,) = made.make()

    assert Path(path).exists() and made.make() == (path,)


class Scripted:
    """A client whose answers the test knows."""

    def __init__(self, *polls: dict[str, Any]) -> None:
        self.polls = list(polls)
        self.asked: list[tuple[str, dict[str, Any]]] = []

    def ask(self, do: str, *, timeout_s: float, **request: Any) -> Any:
        self.asked.append((do, request))
        if do == "poll":
            if not self.polls:
                raise ForeignError("the script is over")
            return self.polls.pop(0)
        if do == "send":
            return [5, "TimedOut: perhaps"]
        return None


def record(partition: int, offset: int) -> list[Any]:
    return [partition, offset, None, "v", [], 1]


async def test_a_member_commits_nothing_of_partitions_that_moved(tmp_path: Path) -> None:
    """Their next owner begins where the group was, and would be overtaken."""
    path = tmp_path / "h.jsonl"
    options = ForeignGroupOptions(commit_probability=0.0, handling_ms_max=0, membership_ms=10**9)
    worker = ForeignGroupWorker(
        name="c", bootstrap="", rng=random.Random(1), writer=HistoryWriter(path, "c"), options=options
    )
    foreign = Scripted(
        {"records": [record(0, 4), record(1, 7)], "moved": [0, 1], "assigned": [0, 1]},
        {"records": [record(1, 8)], "moved": [0], "assigned": [1]},
    )
    handled: dict[int, int] = {}

    voice = worker.voice()
    for _ in range(2):
        found = await worker._poll(foreign, voice, "t", {"group": "g", "member": "m"}, handled)  # type: ignore[arg-type]
        handled |= {each.partition: each.offset + 1 for each in found}
    await worker._commit(foreign, voice, "t", {"group": "g", "member": "m"}, handled)  # type: ignore[arg-type]

    assert foreign.asked[-1] == ("commit", {"offsets": [(1, 9)]})
    worker.writer.close()
    polls = [event for event in read_history(path) if event.f == "poll" and event.type == "ok"]
    assert [event.meta["rebalance"] for event in polls] == [["t-0", "t-1"], ["t-0"]]
    assert [list(event.value) for event in polls] == [["t-0", "t-1"], ["t-1"]]


async def test_a_send_without_an_offset_has_an_unknown_outcome(tmp_path: Path) -> None:
    path = tmp_path / "h.jsonl"
    worker = ForeignAppendWorker(
        name="c",
        bootstrap="",
        rng=random.Random(1),
        writer=HistoryWriter(path, "c"),
        options=ForeignAppendOptions(),
    )

    await worker._burst(Scripted(), worker.voice(), "t", 1, 2)  # type: ignore[arg-type]

    worker.writer.close()
    ends: list[Event] = [event for event in read_history(path) if event.type != "invoke"]
    assert [(event.type, event.value[1]) for event in ends] == [("ok", 5), ("info", None)]
