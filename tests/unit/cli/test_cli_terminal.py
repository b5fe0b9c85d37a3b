"""Users' text stays text in tables, messages, progress bars, JSON and console logs."""

from __future__ import annotations

import json
import logging

import pytest

from logcluster.cli import output
from logcluster.cli.command import CommandFailed, report_error
from logcluster.cli.global_options import Settings
from logcluster.cli.top.text import print_verdict
from logcluster.model.printable import printable
from logcluster.runtime.logs import formatter

TEXT = "a\x1b]0;title\x07\x9b2J\r\nFORGED\u2028\u202egnp.exe\ud83d[/red]"
SHOWN = r"a\x1b]0;title\x07\x9b2J\r\nFORGED\u2028\u202egnp.exe\ud83d[/red]"
PRINTERS = {
    "table": lambda: output.print_table(["name"], [{"name": TEXT}]),
    "list in a table": lambda: output.print_table(["names"], [{"names": [TEXT]}]),
    "mapping in a table": lambda: output.print_table(["counts"], [{"counts": {TEXT: 1}}]),
    "facts": lambda: output.print_facts(Settings(), {"name": TEXT}),
    "note": lambda: output.note(TEXT),
    "result": lambda: output.done(Settings(), {}, TEXT),
    "top": lambda: print_verdict(0, [TEXT]),
}


@pytest.mark.parametrize("printer", PRINTERS)
def test_controls_are_written_out(printer, capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "200")  # top wraps its lines
    PRINTERS[printer]()

    assert SHOWN in "".join(capsys.readouterr())


def test_columns_are_as_wide_as_the_escaped_text(capsys):
    output.print_table(["name", "state"], [{"name": TEXT, "state": "x"}, {"name": "b", "state": "y"}])

    assert [len(line) for line in capsys.readouterr().out.splitlines()[1:]] == [len(SHOWN) + 3] * 2


@pytest.mark.parametrize("text", ["Müller", "上海\u3000港", "می\u200cخواهم", "👩\u200d💻", r"C:\data"])
def test_ordinary_text_is_unchanged(text):
    assert printable(text) == text


def test_an_error_cannot_forge_a_line(capsys):
    report_error(Settings(), CommandFailed("one\nnext:  forged\x1b[2J", hint="two\nerror: forged"))

    assert capsys.readouterr().err.splitlines() == [
        "error: one",
        r"       next:  forged\x1b[2J",
        "next:  two",
        "       error: forged",
    ]


def test_json_has_the_same_value_without_raw_controls(capsys):
    output.print_json({"name": f"Müller {TEXT}"})

    printed = capsys.readouterr().out
    assert json.loads(printed) == {"name": f"Müller {TEXT}"}
    assert "Müller" in printed
    assert all(line.isprintable() for line in printed.split("\n"))


def test_a_progress_bar_does_not_interpret_markup(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "400")
    with output._rich_progress(TEXT, 2, "rec") as bar:
        bar.update(1, text=TEXT)

    assert capsys.readouterr().err.count(SHOWN) == 2


def test_the_console_log_writes_controls_out():
    record = logging.LogRecord("logcluster.groups", logging.INFO, "", 0, "a\x1b]0;title\x07\nFORGED", None, None)

    assert r"a\x1b]0;title\x07\nFORGED" in formatter(format_name="console", node_id=0).format(record)
