"""Reading JSON never rounds a large integer silently."""

from dataclasses import dataclass
from typing import Any

import pydantic
import pytest

from logcluster.codecs import codec_for


@dataclass
class Sample:
    id: int
    values: list[float]
    note: Any = None


class Model(pydantic.BaseModel):
    id: int
    values: list[float]
    note: Any = None


@pytest.mark.parametrize("form", [Sample, Model])
def test_a_float_field_refuses_an_integer_that_it_would_round(form):
    with pytest.raises(ValueError, match=r"`values\.1` is -9007199254740993, but would be read as"):
        codec_for(form).decode(b'{"id":1,"values":[0.5,-9007199254740993]}')


@pytest.mark.parametrize(
    ("form", "data"), [(float, b"9007199254740993"), (Model, b'{"id":9007199254740993.0,"values":[]}')]
)
def test_other_ways_through_a_float_are_refused(form, data):
    with pytest.raises(ValueError, match="would be read as 9007199254740992"):
        codec_for(form).decode(data)


@pytest.mark.parametrize("form", [Sample, Model])
def test_large_floats_of_other_languages_and_unknown_fields_are_read(form):
    value = codec_for(form).decode(
        b'{"id":1152921504606846977,"note":18446744073709551615,"new":9007199254740993,'
        b'"values":[1152921504606846976,1152921504606847000,1.152921504606847E18]}'
    )
    assert value == form(id=2**60 + 1, note=2**64 - 1, values=[2.0**60] * 3)
