"""Rules that map a certificate's subject to a user name.

A rule is `PATTERN/NAME`, or has the syntax of Kafka's `ssl.principal.mapping.rules`: `RULE:PATTERN/NAME/[LU]` and
`DEFAULT`, separated by commas. The pattern is a regular expression for the whole subject, and the name may refer to
its groups: `$1`. The first rule that matches decides; if none does, the subject itself is the name.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from typing import Final, NamedTuple

from logcluster.model.errors import InvalidConfig
from logcluster.model.principals import java_spelling

KEY: Final = "security.principal_rules"
_GROUP: Final = re.compile(r"\$(?P<group>\d+)")
_GROUP_OR_ESCAPE: Final = re.compile(r"\$(?P<group>\d+)|\\(?P<escaped>.)")
_PART: Final = r"((?:\\.|[^\\/])+)"
_KAFKA_START: Final = re.compile(r"\s*(?:RULE:|DEFAULT\s*(?:,|\Z))")
_KAFKA_RULE: Final = re.compile(rf"\s*(?:DEFAULT|RULE:{_PART}/{_PART}(?:/([LU]?))?)\s*(?:,\s*|\Z)")
_WITHOUT_PREFIX: Final = re.compile(rf"{_PART}/{_PART}/[LU]?")
_JAVA_ONLY: Final = re.compile(r"&&|\[\^?\[")
"""Operations on character classes, which Python would read as plain characters."""
_CASES: Final[dict[str, Callable[[str], str]]] = {"L": str.lower, "U": str.upper, "": str}


class _Rule(NamedTuple):
    pattern: re.Pattern[str]
    name: str
    case: str = ""
    is_kafka: bool = False

    def apply(self, subject: str) -> str:
        """The name for a subject; empty if the rule does not match."""
        found = self.pattern.fullmatch(subject)
        if found is None and self.is_kafka:
            found = self.pattern.fullmatch(java_spelling(subject))
        if found is None:
            return ""
        name = (_GROUP_OR_ESCAPE if self.is_kafka else _GROUP).sub(
            lambda part: (found[int(part["group"])] or "") if part["group"] else part["escaped"], self.name
        )
        return _CASES[self.case](name)


_DEFAULT: Final = _Rule(re.compile(r".*", re.DOTALL), "$0")


class PrincipalRules:
    """The rules of one node.

    Raises:
        InvalidConfig: a rule is malformed; says which, and why.
    """

    def __init__(self, rules: Iterable[str] = ()) -> None:
        self._rules = tuple(rule for text in rules for rule in _parsed(text))

    def name_of(self, subject: str) -> str:
        """The user name of a certificate with this subject."""
        return next(filter(None, (rule.apply(subject) for rule in self._rules)), subject)


def _parsed(text: str) -> Iterable[_Rule]:
    if _KAFKA_START.match(text):
        return _kafka_rules(text, text)
    found = _WITHOUT_PREFIX.fullmatch(text)
    # As PATTERN/NAME these could never match, since nothing follows a `$` in a pattern.
    if found is not None and (found[1].endswith("$") or _GROUP.search(found[2])):
        return _kafka_rules(f"RULE:{text}", text)
    pattern, separator, name = text.rpartition("/")
    if not separator or not pattern or not name:
        raise InvalidConfig(f"{KEY}: {text!r} must have the form PATTERN/NAME", hint='for example "CN=([^,]+),.*/$1"')
    if re.search(r"/\$\d", pattern):
        raise _not_kafkas(text)
    return [_Rule(_compiled(pattern, name, text), name)]


def _kafka_rules(rules: str, text: str) -> Iterator[_Rule]:
    position = 0
    while position < len(rules):
        found = _KAFKA_RULE.match(rules, position)
        if found is None or re.search(r"\$\{|,\s*(?:RULE:|DEFAULT)", found[2] or ""):
            raise _not_kafkas(text)
        pattern, name, case = found.groups("")
        if _JAVA_ONLY.search(pattern):
            raise InvalidConfig(
                f"{KEY}: the pattern of {text!r} has nested character classes, which only Java supports",
                hint="combine them into one character class",
            )
        yield _Rule(_compiled(pattern, name, text), name, case, is_kafka=True) if pattern else _DEFAULT
        position = found.end()


def _not_kafkas(text: str) -> InvalidConfig:
    return InvalidConfig(
        f"{KEY}: {text!r} must have the form RULE:PATTERN/NAME/ with an optional L or U",
        hint=('refer to groups as $1, $2; escape a slash as \\/; in an environment variable, use a list: ["RULE:…"]'),
    )


def _compiled(pattern: str, name: str, text: str) -> re.Pattern[str]:
    try:
        compiled = re.compile(pattern)
    except re.error as error:
        raise InvalidConfig(
            f"{KEY}: the pattern of {text!r} is not a valid regular expression: {error}",
            hint="test it with Python's re.fullmatch",
        ) from error
    beyond = [group for group in map(int, _GROUP.findall(name)) if group > compiled.groups]
    if beyond:
        raise InvalidConfig(
            f"{KEY}: {text!r} refers to group ${beyond[0]}, but its pattern has only {compiled.groups}",
            hint="enclose each group in parentheses",
        )
    return compiled
