"""The pure parts that all pages share: fields, paging, formats and charts, and rules for templates and scripts."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from logcluster.apps import console
from logcluster.apps.console import formats
from logcluster.apps.console.charts import chart_of, ending_with
from logcluster.apps.console.fields import Fields, InvalidInput
from logcluster.apps.console.paging import listing
from logcluster.apps.console.templating import Templates

FOLDER = Path(console.__file__).parent


def fields(**values):
    return Fields(list(values.items()))


@pytest.mark.parametrize(("text", "number"), [("", None), (" 7 ", 7), ("1,234,567", 1234567), ("+3", 3)])
def test_integers_are_read_as_pages_show_them(text, number):
    assert fields(n=text).integer("n") == number


@pytest.mark.parametrize("text", ["1,5", "1.0", "-1", "1e3", "٣", "1_0", "9" * 19, "9" * 5000])
def test_other_text_is_no_integer(text):
    with pytest.raises(InvalidInput, match="whole number") as caught:
        fields(n=text).integer("n")
    assert caught.value.field == "n" and len(caught.value.message) < 200


def test_times_are_utc_unless_they_name_a_zone():
    texts = ("1970-01-01T01:00", "1970-01-01T01:00:00.000Z", "1970-01-01 10:00+09:00")
    assert {fields(t=text).time_ms("t") for text in texts} == {3_600_000}
    for text in ("yesterday", "1969-12-31", "0001-01-01T00:00+09:00"):
        with pytest.raises(InvalidInput):
            fields(t=text).time_ms("t")


def test_a_list_is_filtered_sorted_with_unknown_values_last_and_paged():
    rows = {"b": 1, "A": None, "ab": 5, **{f"x{number:03}": 0 for number in range(120)}}

    def page(**query):
        return listing(rows, fields(**query), text=str, columns={"name": str, "size": rows.get}, default_sort="name")

    assert page(q="a", sort="size").rows == page(q="a", sort="-size").rows == ["ab", "A"]
    assert page(sort="-size").rows[:3] == ["ab", "b", "x000"]
    assert (page(page="9").first, page(page="9").last, page(q="nothing").total) == (101, 123, 0)
    with pytest.raises(InvalidInput):
        page(sort="__class__")


def test_numbers_are_short_and_unknown_is_not_zero():
    values = (0, 0.254, 12.54, 99.96, 999.4, 999.6, 1234, 34_000_000, 5e12)
    assert " ".join(map(formats.compact, values)) == "0 0.25 12.5 100 999 1k 1.2k 34M 5,000B"
    assert {unit(None) for unit in formats.UNITS.values()} == {formats.UNKNOWN}


def test_controls_that_hide_or_reverse_text_are_spelled_out():
    assert formats.visible("a\u202eb\x1b\ud800\n\té") == "a\\u202eb\\x1b\\ud800\n\té"


def test_messages_become_sentences_and_stay_text():
    assert formats.prose("run `x <b>` on <i>") == "Run <code>x &lt;b&gt;</code> on &lt;i&gt;."
    assert formats.prose("retention.ms is too small") == "retention.ms is too small."


def test_a_time_beyond_the_calendar_is_shown_as_a_number():
    assert formats.time(2**62) == f"{2**62} ms"
    assert 'datetime="1970-01-01T00:00:01.500Z"' in formats.time(1500)


def test_a_chart_has_gaps_for_unknown_values_and_keeps_spikes():
    points = [(second * 1000, None if 1000 <= second < 2000 else 1.0) for second in range(3600)]
    points[77] = (77_000, 530.0)
    chart = chart_of({"in": points}, "rate")
    assert chart.lines[0].stroke.count("M") == 2 and (chart.top, chart.peak) == ("600/s", "530/s")
    readings = json.loads(chart.readings)
    assert len(readings) <= 180 and {"in": "530/s"} in [values for _, values in readings]
    assert chart_of({"in": [(0, None)], "out": []}) is None


def test_every_template_compiles():
    templates = Templates()
    assert "base.html" in templates.names()
    for name in templates.names():
        templates.compile(name)


def matches(folder, suffixes, pattern):
    return [
        f"{path.name}: {found[0]}"
        for path in (FOLDER / folder).rglob("*")
        if path.suffix in suffixes and "vendor" not in path.parts
        for found in re.finditer(pattern, path.read_text(encoding="utf-8"))
    ]


def test_templates_never_turn_escaping_off_or_bypass_the_base_path():
    assert matches("templates", {".html"}, r"\|\s*safe\b|autoescape|\sstyle=|\son[a-z]+=|(href|action|src)=\"/") == []


def test_nothing_is_loaded_from_other_hosts():
    assert matches(".", {".html", ".css", ".js"}, r"(src=|url\(|import |from )[\"']?(https?:)?//") == []


def test_the_caption_of_a_chart_follows_a_fresh_reading():
    for reading, caption in ((1, "1"), (0, "0"), (None, "137")):
        assert chart_of({"": ending_with([(1_000, 137)], 2_000, reading)}).lines[0].latest == caption
