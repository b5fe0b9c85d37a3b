"""Reads typed values from a query string or a form."""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final, Self
from urllib.parse import parse_qsl

from logcluster.model.abbreviation import abbreviated

FIELDS_MAX: Final = 20_000
INTEGER_MAX: Final = 2**63 - 1
_INTEGER: Final = re.compile(r"[+-]?[0-9]{1,19}")


class InvalidInput(Exception):
    """The request cannot be carried out as it is. It is shown like a `LogClusterError`.

    Args:
        message: What is wrong.
        hint: What to do instead.
        field: The form field to mark.
        status: The HTTP status of the error page, if the handler does not catch the error.
    """

    def __init__(self, message: str, *, hint: str = "", field: str = "", status: int = 400) -> None:
        super().__init__(message)
        self.message = message
        self.hint = hint
        self.field = field
        self.status = status


class Fields:
    """The fields of a query string or form. An empty field counts as missing."""

    def __init__(self, pairs: Sequence[tuple[str, str]] = ()) -> None:
        self._values: dict[str, list[str]] = {}
        for name, value in pairs:
            self._values.setdefault(name, []).append(value)

    @classmethod
    def parse(cls, encoded: bytes) -> Self:
        """Read URL-encoded fields.

        Raises:
            InvalidInput: They are not UTF-8, or there are too many.
        """
        try:
            return cls(parse_qsl(encoded.decode(), keep_blank_values=True, errors="strict", max_num_fields=FIELDS_MAX))
        except ValueError as error:
            raise InvalidInput(f"the request is not valid UTF-8, or has more than {FIELDS_MAX:,} fields") from error

    def __contains__(self, name: str) -> bool:
        return name in self._values

    def as_dict(self) -> dict[str, list[str]]:
        """All values by name."""
        return {name: list(values) for name, values in self._values.items()}

    def all(self, name: str) -> list[str]:
        """The values of a repeated field, exactly as sent."""
        return list(self._values.get(name, ()))

    def raw(self, name: str) -> str:
        """The last value of a field, exactly as sent, or an empty string."""
        return self._values.get(name, [""])[-1]

    def text(self, name: str, default: str = "") -> str:
        """The value without surrounding white space."""
        return self.raw(name).strip() or default

    def required(self, name: str) -> str:
        """The value without surrounding white space.

        Raises:
            InvalidInput: The field is missing.
        """
        if not (text := self.text(name)):
            raise InvalidInput(f"{_label(name)} is required", field=name)
        return text

    def flag(self, name: str) -> bool:
        """Whether a checkbox is set."""
        return self.text(name).lower() not in ("", "0", "false", "no", "off")

    def choice(self, name: str, choices: Sequence[str]) -> str:
        """One of the choices. The first is the default.

        Raises:
            InvalidInput: The value is something else.
        """
        text = self.text(name, choices[0])
        if text not in choices:
            raise self._invalid(name, f"one of {', '.join(choices)}")
        return text

    def integer(self, name: str, *, low: int = 0, high: int = INTEGER_MAX) -> int | None:
        """A whole number, or None if the field is missing. Pages group digits with commas, so these are accepted.

        Raises:
            InvalidInput: The value is not a whole number from `low` to `high`.
        """
        if not (text := self.text(name)):
            return None
        if re.fullmatch(r"[+-]?[0-9]{1,3}(,[0-9]{3})+", text):
            text = text.replace(",", "")
        if not _INTEGER.fullmatch(text) or not low <= int(text) <= high:
            bounds = f"from {low:,} to {high:,}" if high < INTEGER_MAX else f"of at least {low:,}"
            raise self._invalid(name, "a whole number" if low <= -INTEGER_MAX else f"a whole number {bounds}")
        return int(text)

    def required_integer(self, name: str, *, low: int = 0, high: int = INTEGER_MAX) -> int:
        """A whole number.

        Raises:
            InvalidInput: The field is missing, or not a whole number from `low` to `high`.
        """
        if (number := self.integer(name, low=low, high=high)) is None:
            raise InvalidInput(f"{_label(name)} is required", field=name)
        return number

    def time_ms(self, name: str) -> int | None:
        """An ISO 8601 time as milliseconds since 1970, or None if the field is missing. The default zone is UTC.

        Raises:
            InvalidInput: The value is not such a time, or is before 1970.
        """
        if not (text := self.text(name)):
            return None
        try:
            moment = datetime.fromisoformat(text)
            time_ms = round(moment.replace(tzinfo=moment.tzinfo or UTC).timestamp() * 1000)
        except ValueError, OverflowError:
            time_ms = -1
        if time_ms < 0:
            raise self._invalid(name, "a time after 1970, such as 2026-03-01T14:30:00Z")
        return time_ms

    def _invalid(self, name: str, expected: str) -> InvalidInput:
        return InvalidInput(f"{_label(name)} must be {expected}, not '{abbreviated(self.text(name), 60)}'", field=name)


def _label(name: str) -> str:
    return name.replace("_", " ").replace("-", " ")
