"""Turns the rows of a CSV file into records whose values are JSON objects of strings.

The standard library parses the fields. This module finds the delimiter, joins the lines of a row as they arrive, and
refuses input that could be read in more than one way.

Invariant: the records do not depend on how the input is cut into chunks.
"""

from __future__ import annotations

import csv
import json
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final

import typer

from logcluster.cli.data.input_records import Headers, InputRecord, excerpt
from logcluster.cli.data.lines import LINE_BYTES_MAX
from logcluster.cli.file_text import InputRefused
from logcluster.cli.values import unescape
from logcluster.model.limits import MIB
from logcluster.model.text import count_text

DELIMITERS: Final = ",;\t|"
"""The delimiters that are recognized without `--delimiter`."""
_SAMPLE_LENGTH_MAX: Final = MIB
_BLANK: Final = f"{DELIMITERS} \r\n"
_DECLARATION: Final = re.compile(r'("?)sep=([^"\r\n])\1[,;\t|]*\r*\n', re.IGNORECASE)
"""Excel's optional first line."""
_QUOTED: Final = re.compile(r'(?<![^,;\t|\n]) *+"((?:[^"]++|"")*+)"?')
_NUMBER: Final = re.compile(r"[-+]?[0-9]+([.,][0-9]+)?")
_OTHER_FILES: Final = {
    b"PK\x03\x04": "an Excel workbook or a ZIP archive",
    b"\xd0\xcf\x11\xe0": "an Excel workbook",
    b"\x1f\x8b": "compressed with gzip",
}
_QUOTING_HINT: Final = 'enclose the whole field in quotes, and write each quote within it as ""'
_TITLE_HINT: Final = "if the column names are further down, use --skip-lines"
_to_json: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode

Numbered = tuple[int, InputRecord]
"""A record, and the line on which its row starts."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CsvOptions:
    """The options of `produce --format csv`."""

    delimiter: str | None = None
    """If None, it is detected."""
    columns: tuple[str, ...] | None = None
    """The column names. If None, the first row has them."""
    has_header: bool = False
    """Whether the first row is the header even if it looks like data."""
    skipped_line_count: int = 0
    key_column: str | None = None
    key: bytes | None = None
    headers: Headers = field(default_factory=list)
    partition: int | None = None


def delimiter_option(text: str) -> str:
    """Parse `--delimiter`.

    Raises:
        typer.BadParameter: It is not one character that can separate fields.
    """
    delimiter = "\t" if text.lower() == "tab" else unescape(text).decode(errors="replace")
    if len(delimiter) != 1 or delimiter in '"\r\n\0\ufffd':
        raise typer.BadParameter(f"--delimiter must be one character, such as ';' or '\\t', not {text!r}")
    return delimiter


def columns_option(text: str) -> tuple[str, ...]:
    """Parse `--columns`.

    Raises:
        typer.BadParameter: A name is empty or repeated.
    """
    try:
        names = tuple(name.strip() for name in next(csv.reader([text], strict=True, skipinitialspace=True)))
        text.encode()
    except csv.Error, UnicodeEncodeError:
        names = ()
    if not names or not all(names) or len(set(names)) < len(names):
        raise typer.BadParameter(f"--columns must be distinct names with commas between them, not {text!r}")
    return names


class _RowContinues(Exception):
    """The text ends within a quoted field."""


class _RowParser:
    """Joins lines into rows. `csv.reader` pulls its input, so it is given one complete row at a time."""

    def __init__(self, delimiter: str, *, skips_spaces: bool) -> None:
        csv.field_size_limit(max(csv.field_size_limit(), LINE_BYTES_MAX + 1))
        self._text: str | None = None
        self._reader = csv.reader(self, delimiter=delimiter, skipinitialspace=skips_spaces, strict=True)
        self._held: list[str] = []
        self._held_length = 0
        self.first_line = 0
        """The line on which the current row starts."""

    def __iter__(self) -> _RowParser:
        return self

    def __next__(self) -> str:
        text, self._text = self._text, None
        if text is None:
            raise _RowContinues
        return text

    def feed(self, number: int, line: str) -> list[str] | None:
        """Return the fields of the row that ends with this line, or None if the row continues."""
        if not self._held:
            self.first_line = number
        try:
            # A line that continues a field is first parsed alone, so that a row of many lines takes linear time.
            self._text = f'"{line}' if self._held else line
            fields = next(self._reader)
            if self._held:
                self._text = "".join([*self._held, line])
                self._held, self._held_length = [], 0
                fields = next(self._reader)
        except _RowContinues:
            self._held.append(line)
            self._held_length += len(line)
            if self._held_length > LINE_BYTES_MAX:
                raise self._unclosed(f"within {LINE_BYTES_MAX:,} characters, the limit for a record") from None
            return None
        except csv.Error as error:
            raise self._malformed(number, line) from error
        return fields

    def finish(self) -> None:
        """Raises:
        InputRefused: The input has ended within a quoted field.
        """
        if self._held:
            raise self._unclosed("before the end of the input")

    def _unclosed(self, where: str) -> InputRefused:
        problem = f"a quote is not closed {where}: {_shown(self._held[0])}"
        return _refusal(self.first_line, problem, f"add the closing quote; or {_QUOTING_HINT}")

    def _malformed(self, number: int, line: str) -> InputRefused:
        if self._held:
            return self._unclosed(f"at the end of a field (the next quote is on line {number})")
        if "\r" in line.rstrip("\r\n"):
            return _refusal(number, f"a carriage return is outside of quotes: {_shown(line)}", _QUOTING_HINT)
        return _refusal(number, f"text follows a closing quote: {_shown(line)}", _QUOTING_HINT)


class CsvReader:
    """Reads the lines of one input. Its methods raise `InputRefused`, with the line, at the first invalid row."""

    def __init__(self, options: CsvOptions) -> None:
        self._options = options
        self._delimiter = options.delimiter
        """The delimiter that was given or detected. It stays None for a single column."""
        self._line_count = 0
        self._sample: list[tuple[int, str]] = []
        """The first lines, which wait until the delimiter is known."""
        self._parser: _RowParser | None = None
        self._names: list[str] = []
        self._names_line = 0
        self._unnamed: list[int] = []
        if options.columns is not None:
            self._take_names(0, list(options.columns))

    def feed(self, lines: Iterable[bytes]) -> Iterator[Numbered]:
        """Yield the records that end in these lines, which have no line feeds."""
        for line in lines:
            self._line_count += 1
            if self._line_count <= self._options.skipped_line_count:
                continue
            try:
                text = _decoded(self._line_count, line)
            except InputRefused:
                yield from self._start(is_final=False)
                raise
            if self._parser is not None:
                if (found := self._read(self._parser, self._line_count, text)) is not None:
                    yield found
            elif not self._sample and (declared := _DECLARATION.fullmatch(text)):
                self._delimiter = self._delimiter or declared[2]
            elif self._sample or text.strip(_BLANK):
                self._sample.append((self._line_count, text))
                # Doubling the interval keeps the cost linear if a quoted field has very many lines.
                if len(self._sample) & (len(self._sample) - 1) == 0:
                    yield from self._start(is_final=False)
        yield from self._start(is_final=False)

    def finish(self) -> Iterator[Numbered]:
        """Yield the records that waited for the end of the input."""
        yield from self._start(is_final=True)
        if self._parser is not None:
            self._parser.finish()

    def _start(self, *, is_final: bool) -> Iterator[Numbered]:
        """Choose the dialect if the sample is sufficient, and read the sample."""
        if not self._sample:
            return
        text = "".join(line for _, line in self._sample)
        is_final = is_final or len(text) > _SAMPLE_LENGTH_MAX
        # The outline of a row has a placeholder for each quoted field, so its delimiters can be counted.
        *outlines, rest = _QUOTED.sub(_placeholder, text[:_SAMPLE_LENGTH_MAX]).split("\n")
        rows = [row for row in ([*outlines, rest] if is_final else outlines) if row.strip(_BLANK)]
        if not rows and not is_final:
            return
        first = rows[0] if rows else ""
        if self._delimiter is None:
            candidates = [one for one in DELIMITERS if one in first]
            if len(candidates) > 1:
                if len(rows) < 2 and not is_final:
                    return
                candidates = [self._fitting(candidates, rows)]
            self._delimiter = candidates[0] if candidates else None
        delimiter = self._delimiter or ","
        is_spaced = 0 < first.count(delimiter) == first.count(f"{delimiter} ")
        self._parser = _RowParser(delimiter, skips_spaces=is_spaced)
        sample, self._sample = self._sample, []
        for number, line in sample:
            if (found := self._read(self._parser, number, line)) is not None:
                yield found

    def _fitting(self, candidates: list[str], rows: list[str]) -> str:
        """The only candidate that gives the first two rows the same number of fields."""
        fitting = [one for one in candidates if len({row.count(one) for row in rows[:2]}) == 1]
        if len(fitting) != 1:
            number, line = self._sample[0]
            raise _refusal(
                number,
                f"the delimiter could be {' or '.join(map(repr, fitting or candidates))}: {_shown(line)}",
                f"choose one, as in --delimiter {(fitting or candidates)[-1]!r}; {_TITLE_HINT}",
            )
        return fitting[0]

    def _read(self, parser: _RowParser, number: int, line: str) -> Numbered | None:
        fields = parser.feed(number, line)
        if fields is None or not "".join(fields).strip():
            return None
        number = parser.first_line
        if not self._names:
            self._take_names(number, [name.strip() for name in fields])
            return None
        self._check(number, fields, line)
        row = dict(zip(self._names, fields, strict=True))
        row.pop("", None)
        options = self._options
        key = options.key if options.key_column is None else row[options.key_column].encode() or None
        return number, InputRecord(_to_json(row).encode(), key, options.headers, options.partition)

    def _take_names(self, number: int, names: list[str]) -> None:
        for name, count in Counter(names).items():
            if name and count > 1:
                raise _refusal(number, f"{count} columns are named {excerpt(name)}", _renaming_hint(number))
        key_column = self._options.key_column
        if key_column is not None and (not key_column or key_column not in names):
            raise _refusal(
                number,
                f"--key-column {key_column!r} is not one of the columns: {excerpt(names, length_max=500)}",
                "column names are case-sensitive" + (f"; {_TITLE_HINT}" if number else ""),
            )
        is_header = self._options.has_header or key_column is not None
        if number and not is_header and (numeric := next(filter(_NUMBER.fullmatch, names), None)):
            raise _refusal(
                number,
                f"the row would be taken as the column names, but {excerpt(numeric)} is a number",
                "for input without a header, use --columns; if this row is the header, use --has-header",
            )
        self._names, self._names_line = names, number
        self._unnamed = [index for index, name in enumerate(names) if not name]

    def _check(self, number: int, fields: list[str], line: str) -> None:
        names = self._names
        source = f"the header on line {self._names_line}" if self._names_line else "--columns"
        if self._delimiter is None and len(names) == 1 and (len(fields) > 1 or _has_bare_delimiter(fields[0], line)):
            raise _refusal(
                number,
                f"the row seems to have several fields, but {source} has one: {_shown(line)}",
                f"{_TITLE_HINT}; if there is only one column, pass a --delimiter that does not occur in it",
            )
        if len(fields) != len(names):
            fix = (
                f"enclose values that contain {self._delimiter!r} in quotes"
                if len(fields) > len(names)
                else "add the missing fields, even if they are empty, and enclose values with line breaks in quotes"
            )
            raise _refusal(
                number,
                f"the row has {count_text(len(fields), 'field')}, but {source} has {len(names)}: {_shown(line)}",
                f"{fix}; for another delimiter, use --delimiter; {_TITLE_HINT}",
            )
        for index in self._unnamed:
            if fields[index].strip():
                raise _refusal(
                    number,
                    f"column {index + 1} has the value {excerpt(fields[index])}, but no name in {source}",
                    f"{_renaming_hint(self._names_line)}; {_TITLE_HINT}",
                )
        if self._names_line and fields[0].strip("\ufeff ") == names[0] and _repeats(fields, names):
            raise _refusal(
                number,
                f"the row repeats {source}",
                "produce concatenated files one at a time; if the row is data, use --columns with "
                f"--skip-lines {self._names_line}",
            )


def _decoded(number: int, line: bytes) -> str:
    if number == 1:
        for start, kind in _OTHER_FILES.items():
            if line.startswith(start):
                raise InputRefused(f"the input is not CSV, but {kind}", hint="unpack it, or save it as CSV")
    if b"\0" in line:
        raise _refusal(
            number,
            "the text contains a null byte",
            "for UTF-16 without a byte order mark, use --encoding utf-16-le or --encoding utf-16-be",
        )
    try:
        return f"{line.decode()}\n"
    except UnicodeDecodeError as error:
        raise _refusal(
            number,
            f"byte {error.start + 1} is not UTF-8: {excerpt(line)}",
            "name the file's encoding, as in --encoding cp1252 (Excel in Western Europe and the Americas), or save "
            "the file as CSV UTF-8",
        ) from error


def _placeholder(quoted: re.Match[str]) -> str:
    return " " * quoted[0].startswith(" ") + "q" * bool(quoted[1])


def _has_bare_delimiter(value: str, line: str) -> bool:
    """Whether the only field of a row is unquoted and contains one of the usual delimiters."""
    return value == line.rstrip("\r\n") and any(one in value for one in DELIMITERS)


def _repeats(fields: list[str], names: list[str]) -> bool:
    return len(names) > 1 and [one.strip() for one in fields[1:]] == names[1:]


def _renaming_hint(number: int) -> str:
    return f"give each column its own name, in the file or with --columns NAME,NAME,... and --skip-lines {number}"


def _shown(line: str) -> str:
    return excerpt(line.rstrip("\r\n").encode())


def _refusal(number: int, problem: str, hint: str) -> InputRefused:
    if not number:
        return InputRefused(problem, hint=hint)
    return InputRefused(f"line {number}: {problem}", hint=hint, line=number)
