"""The comparison notices every kind of difference, and reads the manual's table as written."""

from __future__ import annotations

import pytest
from differential_comparison import HEADING, Difference, add_differences, documented
from differential_session import Exchange

SUCCESS = {"topics": [{"error_code": 0, "offset": 3}]}


@pytest.mark.parametrize(
    ("response", "expected"),
    [
        (SUCCESS, None),
        ({"topics": [{"error_code": 0, "offset": 4}]}, Difference(fields={"offset"})),
        ({"topics": []}, Difference(fields={"topics"})),
        ({"topics": [{"error_code": 42}]}, Difference({0}, {42})),
        ({"disconnected": True}, Difference({0}, {"disconnects"})),
    ],
)
def test_a_difference_is_one_of_error_codes_or_of_fields(response, expected) -> None:
    found = {}
    add_differences(found, [Exchange("Fetch", "odd", 4, SUCCESS)], [Exchange("Fetch", "odd", 4, response)])
    assert found.get(("Fetch", "odd")) == expected


def test_a_row_stands_for_each_of_its_requests_and_situations() -> None:
    table = "| request |\n|---|\n| A, B | x; y, z | -1 | 47, 90 | | why |\n| C | x | | | `f`, `g` | why |\n"
    codes = Difference({-1}, {47, 90})
    assert documented(f"{HEADING}{table}\n## Next\n| not | this |") == {
        **{(api, situation): codes for api in "AB" for situation in ("x", "y, z")},
        ("C", "x"): Difference(fields={"f", "g"}),
    }
