"""Arguments and headers as the lines of a form."""

import pytest

from logcluster.apps.routing.table_text import pairs_of, table_from_lines
from logcluster.model.errors import InvalidRequest


def test_a_table_survives_being_edited():
    table = {"number": 5, "text": "5", "lines": "a\n\u2028=b ", "bytes": b"\xff", "list": [True, None], "empty": ""}
    assert table_from_lines("\r\n".join(pairs_of(table))) == table


@pytest.mark.parametrize("text", ["a", "=1", "a=1\na=2", "{", 'a={"$bytes": "!"}'])
def test_malformed_lines_are_refused(text):
    with pytest.raises(InvalidRequest):
        table_from_lines(text)


@pytest.mark.parametrize("start", ['{"a":[', "a=["])
def test_a_long_text_is_not_parsed(start):
    with pytest.raises(InvalidRequest, match="the limit is 524,288"):
        table_from_lines(start + "[]," * 200_000)
