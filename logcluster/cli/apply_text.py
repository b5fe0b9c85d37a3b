"""The output of `logcluster apply`: mistakes, and the changes as a diff or as JSON."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from logcluster.apps.apply.changes import Change, Difference, Plan, Step, Subject
from logcluster.apps.apply.document import Problem
from logcluster.apps.apply.execution import Execution, Status
from logcluster.apps.apply.spec import Kind
from logcluster.cli.admin.acl_text import rule_json
from logcluster.cli.command import CommandFailed
from logcluster.cli.global_options import Settings
from logcluster.cli.output import note, print_json
from logcluster.cli.terminal import echo
from logcluster.core.rights.wording import rule_text
from logcluster.model.rights import ANY, Acl, QuotaKey
from logcluster.model.text import count_text

_NOUNS: Final = {
    Kind.TOPICS: "topic",
    Kind.USERS: "user",
    Kind.ACLS: "acl",
    Kind.QUOTAS: "quota",
    Kind.QUEUES: "queue",
    Kind.AMQP: "amqp",
}
_MARKS: Final = {"create": "+", "update": "~", "delete": "-"}
_REMARKS: Final = {"failed": "FAILED", "unknown": "OUTCOME UNKNOWN", "skipped": "NOT APPLIED"}


@dataclass(frozen=True, slots=True)
class Report:
    """Prints the result of one run."""

    settings: Settings
    file: str
    dry_run: bool
    prune: bool

    def refuse(self, problems: Iterable[Problem]) -> CommandFailed:
        """Print the problems in the order of their lines, and return the error with which the command ends."""
        found = sorted(dict.fromkeys(problems), key=lambda problem: problem.line or 0)
        if self.settings.is_json:
            self._print_json(problems=[problem._asdict() for problem in found])
        else:
            for line, message, hint in found:
                note(f"{self.file}{'' if line is None else f':{line}'}: {message}")
                if hint:
                    note(f"    {hint}")
        return CommandFailed(f"{self.file} has {count_text(len(found), 'problem')}; nothing was changed")

    def show(self, plan: Plan, execution: Execution) -> None:
        """Print the changes with their outcomes, and what the cluster has beyond the file."""
        if self.settings.is_json:
            self._print_json(
                changes=[_change_json(change, execution) for change in plan.changes],
                kept=[
                    {**_subject_json(extra.kind, extra.subject), "field": extra.field, "protection": extra.protection}
                    for extra in plan.kept
                ],
                warnings=plan.warnings,
            )
            return
        for change, status in execution.statuses.items():
            remark = f"  [{_REMARKS[status]}]" if status in _REMARKS else ""
            error = f" {execution.errors[change].message}" if change in execution.errors else ""
            echo(f"{_MARKS[change.action]} {_NOUNS[change.kind]} {_name(change.subject)}{remark}{error}")
            for key, difference in change.fields.items():
                echo(f"    {key}: {_difference_text(change, key, difference)}")
        echo(self._summary(execution.statuses))
        for line in self._notes(plan, execution):
            note(line)

    def _print_json(self, **parts: object) -> None:
        empty: dict[str, object] = {"problems": [], "changes": [], "kept": [], "warnings": []}
        print_json({"file": self.file, "dry_run": self.dry_run, "prune": self.prune, **empty, **parts})

    def _summary(self, statuses: dict[Change, Status]) -> str:
        if not statuses:
            return "no changes"
        counts = Counter(statuses.values())
        if counts.keys() & _REMARKS.keys():
            rest = (
                f"{counts[status]} {_REMARKS[status].lower()}" for status in sorted(counts.keys() & _REMARKS.keys())
            )
            return f"{counts['applied']} of {count_text(len(statuses), 'change')} applied, {', '.join(rest)}"
        actions: Counter[str] = Counter(action for _, _, action in {(c.kind, c.subject, c.action) for c in statuses})
        if self.dry_run:
            return f"dry run: {', '.join(f'{actions[action]} to {action}' for action in _MARKS)}"
        return ", ".join(f"{actions[action]} {action}d" for action in _MARKS)

    def _notes(self, plan: Plan, execution: Execution) -> Iterator[str]:
        yield from (f"warning: {warning}" for warning in plan.warnings)
        if any(c.step is Step.SET_REPLICATION_FACTOR and s == "applied" for c, s in execution.statuses.items()):
            yield "note: replicas are moving; `logcluster partition moves` shows the progress"
        if self.prune:
            for kind, subject, field, protection in plan.kept:
                yield f"note: kept {f'{field} of ' if field else ''}{_NOUNS[kind]} {_name(subject)}: {protection}"
            return
        nouns = _NOUNS | {Kind.AMQP: "AMQP definition"}
        counts = Counter("setting" if e.field else nouns[e.kind] for e in plan.kept if e.protection is None)
        if counts:
            listed = ", ".join(count_text(count, noun) for noun, count in counts.items())
            yield f"note: not in the file, and kept: {listed}; add `--prune --dry-run` to list them"


def _entity(key: QuotaKey) -> dict[str, str | None]:
    return {part: ANY if text == "" else text for part, text in key._asdict().items()}


def _name(subject: Subject) -> str:
    if isinstance(subject, Acl):
        return rule_text(subject)
    if isinstance(subject, QuotaKey):
        return " ".join(f"{part}={text}" for part, text in _entity(subject).items() if text is not None)
    return str(subject)


def _plain(value: object) -> object:
    return int(value) if isinstance(value, float) and value.is_integer() else value


def _difference_text(change: Change, key: str, difference: Difference) -> str:
    def text(value: object) -> str:
        if value is None:
            return "(default)" if change.kind in {Kind.TOPICS, Kind.QUEUES} else "(none)"
        if isinstance(value, dict):
            return json.dumps(value, ensure_ascii=False)
        if isinstance(value, tuple):
            return f"[{', '.join(value)}]"
        return str(value).lower() if isinstance(value, bool) else str(_plain(value)) or '""'

    if change.action != "update":
        return text(difference.after if change.action == "create" else difference.before)
    return "(changed)" if key == "password" else f"{text(difference.before)} -> {text(difference.after)}"


def _subject_json(kind: Kind, subject: Subject) -> dict[str, object]:
    return {
        "kind": _NOUNS[kind],
        "name": _name(subject),
        "acl": rule_json(subject) if isinstance(subject, Acl) else None,
        "entity": _entity(subject) if isinstance(subject, QuotaKey) else None,
    }


def _change_json(change: Change, execution: Execution) -> dict[str, object]:
    error = execution.errors.get(change)
    return {
        "action": change.action,
        **_subject_json(change.kind, change.subject),
        "line": change.line,
        "fields": {key: {"before": _plain(old), "after": _plain(new)} for key, (old, new) in change.fields.items()},
        "status": execution.statuses[change],
        "error": None if error is None else error.message,
    }
