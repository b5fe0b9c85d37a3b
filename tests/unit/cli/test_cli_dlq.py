"""`logcluster dlq`: what each command asks of the client, and what it prints."""

from __future__ import annotations

import json
from types import SimpleNamespace
from typing import Any, Self
from unittest.mock import AsyncMock

import pytest
import typer
from support.protocol_records import HOSTILE, amqp_record
from typer.testing import CliRunner, Result

from logcluster.cli.admin import dlq
from logcluster.cli.admin.absence import note_unknown_source
from logcluster.cli.app import app
from logcluster.client.dead_letters import DeadLetter, DeadLetterListing, DeadLetterReceipt, DeadLetterSelection
from logcluster.client.records import ConsumerRecord
from logcluster.client.redrive.targets import DENIED
from logcluster.model.errors import ProducerFenced
from logcluster.record.dead_letters import LetterHistory

HISTORY = LetterHistory("jobs", 3, 42, 5_000, "workers", "failed", "no\nroute " + "x" * 80, 17, 16, 6_000, 7_000)


def letter(offset: int, key: bytes | None) -> DeadLetter:
    record = ConsumerRecord("dlq.workers", 0, offset, 7_000, key, b"v", [("trace", b"1")])
    return DeadLetter(record=record, history=HISTORY, redrive_count=2)


class FakeLetters:
    def __init__(self) -> None:
        self.calls: list[tuple[str, str, dict[str, Any]]] = []
        self.failure: Exception | None = None
        self.other_groups = {}
        self.compacted_topics = ()
        self.left = {"old-0 does not exist": 2}

    async def groups(self, *, allow_partial: bool) -> list[DeadLetterListing]:
        return [
            DeadLetterListing(group="idle", topic="dlq.idle", undecided_count=0, settled_count=9, oldest_ms=None),
            DeadLetterListing(
                group="workers", topic="dlq.workers", undecided_count=3, settled_count=1, oldest_ms=7_000
            ),
        ]

    async def read(self, group: str, **options: Any) -> Any:
        self.calls.append(("read", group, options))
        for offset in range(3):
            yield letter(offset, None if offset else b"alice")

    async def redrive(self, group: str, *, on_progress: Any, select: Any = None, **options: Any) -> DeadLetterReceipt:
        return self._settle("redrive", group, on_progress, options)

    async def purge(self, group: str, *, on_progress: Any, **options: Any) -> DeadLetterReceipt:
        return self._settle("purge", group, on_progress, options)

    def _settle(self, name: str, group: str, on_progress: Any, options: dict[str, Any]) -> DeadLetterReceipt:
        self.calls.append((name, group, options))
        receipt = DeadLetterReceipt(
            group=group,
            topic="dlq.workers",
            count=5,
            topics={"jobs": 4, "mails": 1},
            left=self.left,
            is_dry_run=options["dry_run"],
            other_groups=self.other_groups if options["dry_run"] else {},
            compacted_topics=self.compacted_topics,
        )
        on_progress(receipt)
        if self.failure is not None and not options["dry_run"]:
            raise self.failure
        return receipt


class FakeClient(SimpleNamespace):
    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        pass


@pytest.fixture
def letters(monkeypatch: pytest.MonkeyPatch) -> FakeLetters:
    fake = FakeLetters()
    admin = SimpleNamespace(who_am_i=AsyncMock(return_value=SimpleNamespace(rights_apply=False)))
    admin.list_topics = AsyncMock(return_value={})
    admin.queues = SimpleNamespace(find=AsyncMock(return_value=[]))
    monkeypatch.setattr(dlq, "open_client", lambda settings: FakeClient(dead_letters=fake, admin=admin))
    return fake


def run(*words: str) -> Result:
    return CliRunner().invoke(app, ["dlq", *words])


@pytest.mark.parametrize(("verb", "prompt"), [("purge", "confirm"), ("redrive", "require_yes")])
def test_dead_letters_that_arrive_during_a_prompt_are_left(letters, monkeypatch, verb, prompt):
    held = [letter(0, None), letter(1, None)]

    async def settle(group, *, select=None, dry_run, **_):
        select = select or DeadLetterSelection()
        chosen = [one for one in held if select.offsets is None or one.record.offset in select.offsets[0]]
        count = sum(map(select.matches or bool, chosen))
        return DeadLetterReceipt(
            group=group, topic="dlq.workers", count=count, is_dry_run=dry_run, compacted_topics=("jobs",)
        )

    setattr(letters, verb, settle)
    monkeypatch.setattr("typer.testing._NamedTextIOWrapper.isatty", lambda _: True)
    monkeypatch.setattr(dlq, prompt, lambda *_, **__: not held.append(letter(2, None)))
    assert " 2 dead letters of workers" in run(verb, "workers").output and len(held) == 3


async def test_a_standby_topic_does_not_hide_the_hint_for_a_mistyped_group(capsys):
    admin = AsyncMock(**{"queues.list.return_value": [], "groups.list.return_value": []})
    admin.list_topics.return_value = {"old": SimpleNamespace(is_read_only=True)}
    await note_unknown_source(SimpleNamespace(admin=admin), "wokrers", None)
    notes = " ".join(capsys.readouterr().err.split())
    assert "is a standby" in notes and "no queue or consumer group 'wokrers'" in notes


def test_groups_are_listed(letters: FakeLetters) -> None:
    rows = [line.split() for line in run("ls").output.splitlines()]
    assert rows[0] == ["NAME", "KEPT-IN", "UNDECIDED-COUNT", "SETTLED-COUNT", "OLDEST", "PROTOCOL"]
    assert rows[1] == ["idle", "dlq.idle", "0", "9", "-", "native"]
    assert json.loads(run("ls", "-o", "json").stdout)[1] == {
        "group": "workers",
        "name": "workers",
        "protocol": "native",
        "vhost": None,
        "topic": "dlq.workers",
        "undecided_count": 3,
        "settled_count": 1,
        "oldest_ms": 7_000,
    }


def test_letters_are_shown_with_their_history(letters: FakeLetters) -> None:
    result = run("show", "workers", "--where", "reason=failed", "--where", "key=a=b", "-n", "2")
    assert letters.calls == [("read", "workers", {"where": {"reason": "failed", "key": "a=b"}, "topic": None})]
    assert "jobs-3@42" in result.output and "no route xxx" in result.output and "…" in result.output
    assert "--limit" in result.output
    found = json.loads(run("show", "workers", "-o", "json").stdout)
    assert len(found) == 3 and "note" not in found[0]
    assert found[0]["key"] == "alice" and found[0]["headers"] == [{"key": "trace", "value": "1"}]
    assert found[0]["history"] == HISTORY._asdict() and found[0]["redrive_count"] == 2


def test_the_properties_of_other_protocols_are_decoded(letters: FakeLetters) -> None:
    assert "PROPERTIES" not in run("show", "workers").stdout

    async def read(group: str, **options: Any) -> Any:
        yield DeadLetter(record=amqp_record(headers={"attempt": 48213, "x": HOSTILE}), history=HISTORY, redrive_count=0)

    letters.read = read
    _, row = run("show", "workers").stdout.splitlines()
    assert "attempt=48213 x=<script>alert(1)</script>\\x1b[2J\\n" in row
    (found,) = json.loads(run("show", "workers", "-o", "json").stdout)
    assert found["properties"]["headers"] == {"attempt": 48213, "x": HOSTILE}


def test_sending_back_gives_a_receipt(letters: FakeLetters) -> None:
    result = run("redrive", "workers", "--where", "error=Timeout", "--rate", "2.5")
    options = {"where": {"error": "Timeout"}, "only_group": False, "to": None, "rate": 2.5, "allow_loss": False}
    assert letters.calls == [
        ("redrive", "workers", {**options, "topic": None, "dry_run": True}),
        ("redrive", "workers", {**options, "topic": None, "dry_run": False}),
    ]
    assert "redrove 5 dead letters of workers: 4 to jobs, 1 to mails" in result.output
    assert "2 dead letters skipped: old-0 does not exist" in result.output
    assert json.loads(run("redrive", "workers", "--dry-run", "-o", "json").stdout) == {
        "group": "workers",
        "topic": "dlq.workers",
        "count": 5,
        "topics": {"jobs": 4, "mails": 1},
        "left": {"old-0 does not exist": 2},
        "dry_run": True,
        "other_groups": {},
        "compacted_topics": [],
        "unchecked_topics": [],
        "mqtt_topics": [],
    }


def test_a_redrive_to_a_compacted_topic_warns_and_asks(letters, monkeypatch):
    letters.compacted_topics = ("jobs",)

    def decline(*_, **__):
        raise typer.Abort

    monkeypatch.setattr(dlq, "require_yes", decline)
    result = run("redrive", "workers")
    assert result.exit_code != 0 and "jobs is compacted" in result.output
    assert [options["dry_run"] for _, _, options in letters.calls] == [True]


def test_the_json_output_names_compacted_destinations(letters):
    letters.compacted_topics = ("jobs",)
    assert json.loads(run("redrive", "workers", "--yes", "-o", "json").stdout)["compacted_topics"] == ["jobs"]


def test_other_groups_are_named_before_anything_is_sent(letters, monkeypatch):
    letters.other_groups = {"jobs": ("audit", "billing")}

    def decline(*_, **__):
        raise typer.Abort

    output = run("redrive", "workers").output
    assert output.index("other groups read jobs and will also receive the records: audit, billing") < output.index(
        "redrove"
    )
    letters.calls.clear()
    monkeypatch.setattr(dlq, "require_yes", decline)
    assert run("redrive", "workers").exit_code != 0
    assert [options["dry_run"] for _, _, options in letters.calls] == [True]


def test_a_redrive_has_one_destination(letters):
    assert run("redrive", "workers", "--only-group", "--to", "retries").exit_code == 2
    assert run("redrive", "workers", "--only-group").exit_code == 0
    assert [(options["only_group"], options["dry_run"]) for _, _, options in letters.calls] == [(True, False)]


def test_what_was_done_is_said_when_the_command_fails(letters: FakeLetters) -> None:
    letters.failure = ProducerFenced("somebody else")
    result = run("redrive", "workers")
    assert result.exit_code != 0
    assert "redrove 5 dead letters before stopping; run the command again to continue" in result.output


def test_purging(letters: FakeLetters) -> None:
    assert "would purge 5 dead letters of workers: 4 from jobs" in run("purge", "workers", "--dry-run").output
    assert "purged 5 dead letters" in run("purge", "workers", "--yes").output
    assert [options["dry_run"] for _, _, options in letters.calls] == [True, False]


def test_a_filter_is_a_pair(letters: FakeLetters) -> None:
    assert run("redrive", "workers", "--where", "Timeout").exit_code == 2
    assert letters.calls == []


def test_a_redrive_that_lacks_a_permission_names_it(letters: FakeLetters) -> None:
    letters.left = {f"{DENIED} 'hidden'": 8}
    result = run("redrive", "workers", "--only-group")
    assert result.exit_code == 0 and "redrove 5 dead letters" in result.stdout
    assert "acl add USER --operation read --topic TOPIC" in " ".join(result.stderr.split())
    assert "--operation write" in run("redrive", "workers", "--dry-run").stderr
