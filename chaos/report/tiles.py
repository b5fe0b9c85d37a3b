"""The questions everybody asks first, answered in a few words each."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from chaos.report.analysis import Figures
from chaos.report.facts import done_by_kind
from chaos.report.gaps import UNEXPLAINED
from chaos.report.losses import WRITE, Losses, verdict_of
from chaos.report.reading import Record
from chaos.report.wording import count, milliseconds, percent
from logcluster.model.text import count_text
from logcluster_sim.check import message_checks, mqtt_checks, queue_checks, sqs_checks

QUEUE_RULES = tuple(name for check in queue_checks.CHECKS for name in check.rules)
MESSAGE_RULES = tuple(
    name for family in (message_checks, mqtt_checks, sqs_checks) for check in family.CHECKS for name in check.rules
)


@dataclass(frozen=True, slots=True)
class Tile:
    """A question, its answer in large, more lines in small; `mood` is fine, harm, doubt or empty."""

    asked: str
    answer: str
    lines: tuple[str, ...]
    mood: str


def tiles_of(
    record: Record,
    figures: Figures,
    losses: Losses,
    counts: Mapping[str, int],
    queues: Mapping[str, Mapping[str, int]],
    messages: Mapping[str, Mapping[str, int]],
) -> list[Tile]:
    """In the order in which they are asked.

    Args:
        queues: by group, what the checker counted.
        messages: by AMQP or SQS queue or MQTT reader, what the checker counted.
    """
    tiles = [_lost(losses, counts), _done(record, figures), _stopped(figures), _available(record, figures)]
    tiles += [_jobs(group, jobs, counts) for group, jobs in queues.items()]
    return [*tiles, _messages(messages, counts)] if messages else tiles


def _messages(messages: Mapping[str, Mapping[str, int]], counts: Mapping[str, int]) -> Tile:
    wrong = tuple(f"{name}: {count(counts[name])}" for name in MESSAGE_RULES if name in counts)
    lines = (
        f"{queue}: {count(seen['confirmed'])} confirmed, {count(seen['redelivered'])} redelivered"
        for queue, seen in messages.items()
    )
    mood = "harm" if wrong else "fine"
    return Tile("Were messages delivered correctly?", "No" if wrong else "Yes", (*wrong, *lines), mood)


def _jobs(group: str, jobs: Mapping[str, int], counts: Mapping[str, int]) -> Tile:
    wrong = tuple(f"{name}: {count(counts[name])}" for name in QUEUE_RULES if name in counts)
    lines = (
        f"{count(jobs['accepted'])} accepted, {count(jobs['given_up'])} given up",
        f"{count_text(jobs['jobs'], 'job')} in {count(jobs['deliveries'])} deliveries",
    )
    mood = "harm" if wrong else "fine"
    return Tile(f"Did each job of {group} have exactly one outcome?", "No" if wrong else "Yes", (*wrong, *lines), mood)


def _done(record: Record, figures: Figures) -> Tile:
    done = done_by_kind(record.faults)
    skipped = sum(fault.status == "skipped" for fault in record.faults)
    failed = sum(fault.status == "failed" for fault in record.faults)
    lines = [", ".join(f"{number} × {kind}" for kind, number in done.items()) or "no faults recorded"]
    if skipped or failed:
        lines.append(
            ", ".join(f"{number} {word}" for number, word in ((skipped, "skipped"), (failed, "failed")) if number)
        )
    lines.append(
        f"{count_text(figures.leader_changes, 'new leader')}, {count_text(sum(figures.writes_ok), 'acked write')}"
    )
    return Tile(
        "Which faults were injected?",
        count_text(sum(done.values()), "fault"),
        tuple(lines),
        "" if done and not failed else "doubt",
    )


def _lost(losses: Losses, counts: Mapping[str, int]) -> Tile:
    told = tuple(f"{name}: {count(number)}" for name, number in counts.items())
    asked = "Was acknowledged data lost?"
    if losses.lost:
        return Tile(asked, f"Yes: {count(losses.lost.total())}", ("or more", *told), "harm")
    is_broken = any(verdict_of(name) == "anomalies" for name in counts)
    if not losses.is_certain:
        return Tile(asked, "Unknown", (*told, "the check is incomplete"), "harm" if is_broken else "doubt")
    if is_broken:
        return Tile(asked, "No, but other anomalies", told, "harm")
    return Tile(asked, "No", (f"all {count(losses.promised[WRITE])} acknowledged writes accounted for",), "fine")


def _stopped(figures: Figures) -> Tile:
    asked = "How long did writes stop?"
    longest = figures.longest_gap
    if longest is None:
        return Tile(asked, "Never", ("no gap of 200 ms or longer",), "fine")
    why = "unexplained" if longest.kind == UNEXPLAINED else f"with {longest.kind}"
    lines = [f"longest: {longest.key}, {why}" + (", until the end" if longest.is_open else "")]
    lines += [
        f"{line.kind}: p99 {milliseconds(line.worst_p99_ms)}"
        + (f" (bound {milliseconds(line.bound_ms)})" if line.bound_ms else "")
        for line in figures.kinds
        if line.gaps and line.kind != UNEXPLAINED
    ][:4]
    judged = [line.is_met for line in figures.kinds if line.is_met is not None]
    return Tile(
        asked, milliseconds(longest.length_ms), tuple(lines), ("fine" if all(judged) else "harm") if judged else ""
    )


def _available(record: Record, figures: Figures) -> Tile:
    asked = "Write availability, worst partition"
    rates = figures.availabilities
    if not rates:
        return Tile(asked, "not probed", (), "doubt")
    bound = record.run.bounds.availability_min
    bad = sum(part.bad for part in figures.partitions.values())
    total = bad + sum(part.good for part in figures.partitions.values())
    lines = (
        f"mean {percent((total - bad) / total)}, {count(bad)} of {count(total)} seconds bad",
        "one probe per second, 1 s to respond" + (f"; bound {percent(bound)}" if bound is not None else ""),
    )
    return Tile(asked, percent(rates[0]), lines, "" if bound is None else "fine" if rates[0] >= bound else "harm")
